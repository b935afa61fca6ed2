//! The cluster name in a hello, which keeps apart clusters that share a secret or a CA.
//!
//! It guards against mistakes such as a reused address. It is no credential, so no proof covers it.

use super::input::Input;

/// The cluster that one end of a link is meant for.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ClusterName {
    /// The parameter `cluster-name`: up to 255 bytes of printable ASCII, or empty.
    pub name: String,
    /// The node has yet to join a cluster.
    pub is_joining: bool,
}

impl ClusterName {
    /// Whether two nodes may link. Members with and without a name may, so that a cluster can get
    /// its name in a rolling restart.
    pub(super) fn admits(&self, other: &ClusterName) -> bool {
        let is_unnamed = self.name.is_empty() || other.name.is_empty();
        self.name == other.name || (is_unnamed && !self.is_joining && !other.is_joining)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let len = u8::try_from(self.name.len()).unwrap_or(u8::MAX);
        out.extend([self.is_joining.into(), len]);
        out.extend(self.name.bytes().take(len.into()));
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Option<ClusterName> {
        if input.is_empty() {
            return Some(ClusterName::default());
        }
        let (is_joining, len) = (input.flag()?, input.u8()?);
        // The name is logged, so it must not hold control characters.
        let name = (0..len).map(|_| input.u8().filter(u8::is_ascii_graphic).map(char::from));
        Some(ClusterName { name: name.collect::<Option<_>>()?, is_joining })
    }
}

/// A name as it appears in an error.
pub(super) fn describe(name: &str) -> String {
    if name.is_empty() { "no cluster-name".into() } else { format!("cluster-name \"{name}\"") }
}
