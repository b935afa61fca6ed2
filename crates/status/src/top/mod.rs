//! What uses a cluster's memory and time, for `trefoil top` and the console (ADR 93). The caller
//! does the I/O.

mod activity;
mod heavy_hitters;
mod memory;
mod prefixes;

use serde::Serialize;
use trefoil_wire::resp::client::Value;

use crate::cluster::Node;
pub use crate::key::Request;
use crate::key::{Excerpt, escape, unescape};
pub use activity::{Activity, BusyClient, BusyKey, Rates};
pub use heavy_hitters::{Cost, HeavyHitters, Metric};
pub use memory::{LargeKey, Memory};
pub use prefixes::Prefix;

/// The longest prefix that can be asked for, and the most bytes that are shown of a name.
pub const NAME_BYTES_MAX: usize = 1_024;

/// Sends the commands at once, and returns each one's reply or error in the same order. A
/// node takes about a second to answer.
pub type Ask<'a> = &'a mut dyn FnMut(&[Request<'_>]) -> Vec<Result<Value, String>>;

/// The answer of `/api/top` and `trefoil top --json`.
#[derive(Debug, Serialize)]
pub struct Top<'a> {
    /// Escaped. Only keys that start with it are counted.
    pub prefix: String,
    pub memory: &'a Memory,
    pub activity: &'a Activity,
}

impl<'a> Top<'a> {
    /// Joins the two parts, of which the user may be allowed only one.
    ///
    /// # Errors
    /// No node has answered either part. The error of a node keeps its code.
    pub fn new(
        prefix: &[u8],
        memory: &'a Memory,
        activity: &'a Activity,
    ) -> Result<Top<'a>, String> {
        match (&memory.error, &activity.keys_error, &activity.clients_error) {
            (Some(error), Some(_), Some(_)) => Err(error.clone()),
            _ => Ok(Top { prefix: escape(prefix), memory, activity }),
        }
    }
}

/// A figure that may come from a sample.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize)]
pub struct Estimate {
    pub value: u64,
    /// How far the true value may be from it. It is 0 for an exact figure.
    pub error: u64,
}

/// The nodes that were asked and have not answered, with their errors.
type Failures<'a> = Vec<(&'a Node, String)>;

/// The error of a part that no node has answered.
fn first_error(failures: &Failures<'_>) -> String {
    failures.first().map_or("no data node can be reached", |(_, error)| error).into()
}

/// The bytes of a prefix that an operator has typed.
///
/// # Errors
/// It is too long.
pub fn parse_prefix(text: &str) -> Result<Vec<u8>, String> {
    let prefix = Some(unescape(text)).filter(|it| it.len() <= NAME_BYTES_MAX);
    prefix.ok_or_else(|| format!("A prefix may have at most {NAME_BYTES_MAX} bytes."))
}

fn excerpt(name: &[u8]) -> Excerpt {
    let text = escape(&name[..name.len().min(NAME_BYTES_MAX)]);
    Excerpt { text, cut: name.len() > NAME_BYTES_MAX }
}

const MALFORMED: &str = "its reply is malformed";
