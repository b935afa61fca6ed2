//! A connection to one of several nodes, which moves on to the next after a temporary failure.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use trefoil_replica::feed::change_slots::Slot;
use trefoil_server::terminal::print_error;
use trefoil_status::text::split_address;
use trefoil_wire::refusal::{Code, Refusal};
use trefoil_wire::resp::client::{Value, encode_command};

use crate::connection::{AskError, Connection, Connector};
use crate::target::{Target, quoted_reply};

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after all nodes have failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The codes of the errors that time or another node can cure.
const TEMPORARY: [Code; 10] = [
    Code::TryAgain,
    Code::Loading,
    Code::MasterDown,
    Code::ClusterDown,
    Code::NoQuorum,
    Code::NoReplicas,
    Code::ReadOnly,
    Code::Unknown,
    Code::Unblocked,
    Code::Busy,
];

/// What to do after a temporary failure.
#[derive(Clone, Copy)]
pub(super) enum Retry<'s> {
    /// Return no reply.
    Never,
    /// Try the other nodes, and then fail.
    EachNode,
    /// Try until the flag is set, and then return no reply. If no node has ever been reachable,
    /// the addresses are probably wrong, and this is like `EachNode`.
    Until(&'s AtomicBool),
}

/// The nodes that the user named, and the connection to the current one.
pub(super) struct Nodes {
    connector: Connector,
    targets: Vec<Target>,
    current: usize,
    connection: Option<Connection>,
    has_reached_any: bool,
    /// A failure was reported, possibly by an earlier call, and nothing has succeeded since.
    is_retrying: bool,
}

/// Parses one address of `--cluster`.
pub(super) fn parse_address(address: &str) -> Result<(String, u16), &'static str> {
    let (host, port) = split_address(address).ok_or("expected HOST:PORT")?;
    Ok((host.to_owned(), port))
}

/// Whether time or another node can cure an error reply.
pub(crate) fn is_temporary(error: &str) -> bool {
    use Refusal::{BeingRemoved, LevelRising, Removed, TooManyClients};
    TEMPORARY.iter().any(|code| code.begins(error))
        || matches!(
            Refusal::parse(error),
            Some(BeingRemoved | LevelRising | Removed | TooManyClients)
        )
}

/// Whether a call has failed because the data has moved to another cluster.
pub(super) fn is_migrated(error: &anyhow::Error) -> bool {
    quoted_reply(error).is_some_and(|reply| Code::Migrated.begins(&reply))
}

/// Whether a call has failed because a proxy has followed the slot to another cluster.
pub(super) fn has_slot_moved(error: &anyhow::Error) -> bool {
    quoted_reply(error).is_some_and(|reply| reply == Slot::MOVED)
}

impl Nodes {
    /// Uses the credentials of `target`, and its address if `addresses` is empty.
    pub(super) fn new(target: &Target, addresses: &[(String, u16)]) -> Result<Nodes> {
        let mut targets = vec![target.clone(); addresses.len().max(1)];
        for (target, address) in targets.iter_mut().zip(addresses) {
            (target.host, target.port) = address.clone();
        }
        let connector = target.connector()?;
        Ok(Nodes {
            connector,
            targets,
            current: 0,
            connection: None,
            has_reached_any: false,
            is_retrying: false,
        })
    }

    /// Runs a command that is safe to repeat. Returns `None` if `retry` gives up without an error.
    pub(super) fn call(&mut self, words: &[&[u8]], retry: Retry<'_>) -> Result<Option<Value>> {
        let mut failures = 0_usize;
        loop {
            let error = match self.attempt(words) {
                Ok(reply) => {
                    if std::mem::take(&mut self.is_retrying) {
                        print_error(&format!("continuing on {}", self.target().address()));
                    }
                    return Ok(Some(reply));
                }
                Err(error) => error,
            };
            failures += 1;
            let (AskError::Refused(reason) | AskError::Unreachable(reason)) = &error;
            let is_refusal = matches!(error, AskError::Refused(_));
            self.has_reached_any |= is_refusal;
            let is_permanent = is_refusal && !is_temporary(reason);
            let has_tried_all = failures >= self.targets.len();
            let gives_up = match retry {
                Retry::Never => false,
                Retry::EachNode => has_tried_all,
                Retry::Until(_) => has_tried_all && !self.has_reached_any,
            };
            if is_permanent || gives_up {
                return Err(self.explain(error));
            }
            if failures <= self.targets.len() {
                print_error(&format!("{}: {reason}; retrying", self.target().address()));
            }
            self.is_retrying = true;
            self.connection = None;
            self.current = (self.current + 1) % self.targets.len();
            match retry {
                Retry::Never => return Ok(None),
                Retry::Until(stop) if stop.load(Ordering::Relaxed) => return Ok(None),
                _ if failures.is_multiple_of(self.targets.len()) => std::thread::sleep(RETRY_PAUSE),
                _ => {}
            }
        }
    }

    fn target(&self) -> &Target {
        &self.targets[self.current]
    }

    fn attempt(&mut self, words: &[&[u8]]) -> Result<Value, AskError> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                // The password and certificate files may have been renewed.
                if let Ok(renewed) = self.target().connector() {
                    self.connector = renewed;
                }
                self.connector.open(&self.target().host, self.target().port)?
            }
        };
        self.has_reached_any = true;
        let connection = self.connection.insert(connection);
        let mut request = Vec::new();
        encode_command(&mut request, words);
        connection.send(REPLY_TIMEOUT, &request)?;
        connection.next_reply(REPLY_TIMEOUT)
    }

    fn explain(&self, error: AskError) -> anyhow::Error {
        let advice = match &error {
            AskError::Refused(it) if Code::Gap.begins(it) || Code::LostBranch.begins(it) => {
                "\nDiscard what was built from this feed, and start again with --snapshot. With \
                 --slot, drop the slot and create it with SNAPSHOT."
            }
            AskError::Refused(it) if Code::Migrated.begins(it) => {
                "\nContinue at the new address: with the same --slot if the cutover has moved it, \
                 and otherwise from a snapshot."
            }
            AskError::Refused(it) if it.ends_with("SNAPSHOT") => "\nPass --snapshot or --follow.",
            _ => "",
        };
        anyhow!("{}{advice}", self.target().explain(error))
    }
}
