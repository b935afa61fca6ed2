//! Tries this node's new credentials on the other members.
//!
//! Open links survive a reload, so a member that lacks the new CA or secret would otherwise show
//! that only when a link next breaks. Such a reload is not undone, because the others may follow.

use std::collections::BTreeMap;

use trefoil_cluster::state::PeerAddress;

use crate::{Connector, LinkError, LinkKind, locate, reload};

/// The members that have not accepted a new connection since the credentials changed.
pub struct Probe {
    connector: Connector,
    /// The number of reloads and the peer secrets at the last round.
    tried: (u64, Vec<Vec<u8>>),
    /// Their peer addresses, each with its last refusal.
    pending: BTreeMap<String, Option<String>>,
}

impl Probe {
    /// The credentials of the start need no probe, because all links are opened with them.
    #[must_use]
    pub fn new(connector: Connector) -> Probe {
        let tried = (reload::count(), connector.secrets());
        Probe { connector, tried, pending: BTreeMap::new() }
    }

    /// Dials the members that are pending, and describes one that refuses. `members` lists the peer
    /// addresses of all. Blocks.
    pub fn run(&mut self, members: impl FnOnce() -> Vec<String>) -> Option<String> {
        let current = (reload::count(), self.connector.secrets());
        let has_changed = std::mem::replace(&mut self.tried, current) != self.tried;
        if !has_changed && self.pending.is_empty() {
            return None;
        }
        let mut before = std::mem::take(&mut self.pending);
        for address in members() {
            let Some(last) = before.remove(&address).or(has_changed.then_some(None)) else {
                continue;
            };
            match self.dial(&address) {
                Ok(()) | Err(LinkError::SameNode) => {}
                Err(LinkError::Refused(why) | LinkError::TooOld { text: why, .. }) => {
                    _ = self.pending.insert(address, Some(why));
                }
                Err(LinkError::Unreachable(_)) => _ = self.pending.insert(address, last),
            }
        }
        self.pending.iter().find_map(|(address, why)| {
            Some(format!("new connections to the peer at {address} fail: {}", why.as_ref()?))
        })
    }

    fn dial(&self, address: &str) -> Result<(), LinkError> {
        let mut result = Err(LinkError::Unreachable("the address does not resolve".into()));
        let Ok(address) = address.parse::<PeerAddress>() else { return result };
        for endpoint in locate(&address.host(), address.port()).unwrap_or_default() {
            if matches!(result, Err(LinkError::Unreachable(_))) {
                result = self.connector.dial(&address.host(), endpoint, LinkKind::Status).map(drop);
            }
        }
        result
    }
}
