//! FAILOVER, with the extensions PLAN and NOW. Any member accepts it.
//!
//! The leader pauses writes, waits for its successor to catch up and releases its lease, so clients
//! see a delay but no errors.

mod begin;
mod now;
mod plan;

use trefoil_clock::NodeId;
use trefoil_cluster::control::{ControlView, Force};
use trefoil_commands::{
    Arg, ArgKind, Command, CommandError, Flags, Group, Spec, Traits, parse_i64,
};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::control_request;

pub(super) use begin::begin;
pub(super) use plan::describe_stage;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command::new(
    Spec {
        name: "failover",
        arity: -1,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE),
        group: Group::Server,
        since: "6.2.0",
        summary: "Transfers leadership. PLAN previews the failover and NOW waits for its result.",
        args: &[
            Arg::optional(
                "target",
                "TO",
                ArgKind::Block(&[
                    Arg::required("host", ArgKind::String),
                    Arg::required("port", ArgKind::Integer),
                    Arg::optional("force", "FORCE", ArgKind::PureToken),
                ]),
            ),
            Arg::optional("abort", "ABORT", ArgKind::PureToken),
            Arg::optional("milliseconds", "TIMEOUT", ArgKind::Integer),
            Arg::optional("keyspace", "PLAN", ArgKind::String),
            Arg::optional(
                "now",
                "NOW",
                ArgKind::Block(&[
                    Arg::optional("node", "NODE", ArgKind::String),
                    Arg::optional("force", "FORCE", ArgKind::PureToken),
                ]),
            ),
        ],
        traits: Traits::NEEDS_PERSISTENCE,
        ..Spec::BASE
    },
    failover,
)];

fn failover(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    match call.args.len() {
        1 => {}
        _ if is(call, 1, "PLAN") => return plan::plan(call),
        _ if is(call, 1, "NOW") => return now::now(call),
        _ => {}
    }
    let words = Words::read(call)?;
    if call.session.waiting.is_none() {
        words.check()?;
    }
    if words.aborts {
        return begin::abort(call);
    }
    let to = match words.to {
        Some((host, port)) => {
            let view = control_request::view_of_cluster(call)?;
            Some(by_address(&view, host, port)?)
        }
        None => None,
    };
    begin(call, to, words.force, words.timeout_ms)
}

fn is(call: &NodeCall<'_>, at: usize, word: &str) -> bool {
    at < call.args.len() && call.args.get(at).eq_ignore_ascii_case(word.as_bytes())
}

/// The arguments of Redis's form of the command.
struct Words<'c> {
    to: Option<(&'c [u8], u16)>,
    force: Force,
    aborts: bool,
    timeout_ms: Option<u64>,
}

impl<'c> Words<'c> {
    fn read(call: &NodeCall<'c>) -> Result<Words<'c>, CommandError> {
        let mut words = Words { to: None, force: Force::No, aborts: false, timeout_ms: None };
        let (len, mut at) = (call.args.len(), 1);
        while at < len {
            if is(call, at, "TIMEOUT") && at + 1 < len && words.timeout_ms.is_none() {
                let timeout = parse_i64(call.args.get(at + 1)).ok_or(CommandError::NotInteger)?;
                let timeout = u64::try_from(timeout).ok().filter(|&ms| ms > 0);
                words.timeout_ms =
                    Some(timeout.ok_or(CommandError::Other(
                        "ERR FAILOVER timeout must be greater than 0",
                    ))?);
                at += 2;
            } else if is(call, at, "ABORT") && !words.aborts {
                words.aborts = true;
                at += 1;
            } else if is(call, at, "TO") && at + 2 < len && words.to.is_none() {
                let port = parse_i64(call.args.get(at + 2)).ok_or(CommandError::NotInteger)?;
                words.to = Some((call.args.get(at + 1), u16::try_from(port).unwrap_or_default()));
                at += 3;
            } else if is(call, at, "FORCE") && words.force == Force::No {
                words.force = Force::Yes;
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(words)
    }

    /// Rejects invalid combinations with Redis's errors.
    fn check(&self) -> Result<(), CommandError> {
        if self.aborts
            && (self.to.is_some() || self.force == Force::Yes || self.timeout_ms.is_some())
        {
            return Err(CommandError::Other("ERR FAILOVER with abort option can't be combined"));
        }
        if self.force == Force::Yes && (self.to.is_none() || self.timeout_ms.is_none()) {
            return Err(CommandError::Other(
                "ERR FAILOVER with force option requires both a timeout and target HOST and PORT.",
            ));
        }
        Ok(())
    }
}

fn by_address(view: &ControlView, host: &[u8], port: u16) -> Result<NodeId, CommandError> {
    let member = view.state.members.values().find(|member| {
        let addresses = &member.addresses;
        [addresses.client_port, addresses.port_for_tls_clients()].contains(&port)
            && host == addresses.client_host.as_bytes()
    });
    member
        .map(|member| member.node)
        .ok_or(CommandError::Other("ERR FAILOVER target HOST and PORT is not a replica."))
}

#[cfg(test)]
mod tests;
