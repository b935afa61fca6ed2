//! CLIENT KILL. Connections leave the registry immediately, and their workers close them
//! asynchronously. The caller's own connection closes after the reply.

use trefoil_clock::SortedMap;
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::clients::Mark;
use trefoil_node::mail::{Address, Mail};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::filter::{Filter, OPTIONS};
use super::{ADMIN, SUBCOMMAND};

pub(super) const KILL: Command<NodeHandler> = Command::new(
    Spec {
        name: "kill",
        arity: -3,
        flags: ADMIN,
        since: "2.4.0",
        summary: "Closes connections.",
        complexity: "O(N) where N is the number of client connections",
        args: &[Arg::required(
            "filter",
            ArgKind::OneOf(&[
                Arg::required("old-format", ArgKind::String),
                Arg { multiple: true, ..Arg::required("new-format", ArgKind::OneOf(OPTIONS)) },
            ]),
        )],
        ..SUBCOMMAND
    },
    kill,
);

fn kill(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    crate::families::redis_sentinel::check_kill(call)?;
    if call.args.len() == 3 {
        let filter = Filter::from_peer(call.args.get(2));
        let (killed, flow) = kill_matching(call, &filter);
        if killed == 0 {
            return Err(CommandError::Other("ERR No such client"));
        }
        call.reply().ok();
        return Ok(flow);
    }
    let filter = Filter::of_others().with(&call.worker.node, call.args.skip(2))?;
    let (killed, flow) = kill_matching(call, &filter);
    call.reply().integer(killed);
    Ok(flow)
}

/// Returns the number of killed connections, and whether the caller's own must close.
fn kill_matching(call: &mut NodeCall<'_>, filter: &Filter<'_>) -> (i64, Flow) {
    let (own, now_ms) = (call.session.address, call.worker.now_ms());
    let node = &call.worker.node;
    let mut mail: SortedMap<u32, Vec<Address>> = SortedMap::new();
    let (mut killed, mut flow) = (0, Flow::Continue);
    for record in node.clients.all() {
        if !filter.fits(&record, own, now_ms) {
            continue;
        }
        if record.address == own {
            record.mark(Mark::CLOSING);
            flow = Flow::Close;
        } else if node.unregister(&record) {
            mail.entry(record.address.worker).or_default().push(record.address);
        } else {
            // Another client has already killed it.
            continue;
        }
        killed += 1;
    }
    for (worker, addresses) in mail {
        node.post.post(worker, Mail::Kill(addresses));
    }
    (killed, flow)
}

#[cfg(test)]
mod tests {
    use trefoil_node::testing::TestNode;

    use super::*;
    use crate::test_node;

    fn killed(node: &TestNode) -> Vec<(u32, Vec<u64>)> {
        let mail = node.mail().into_iter().map(|(worker, mail)| match mail {
            Mail::Kill(addresses) => (worker, addresses.iter().map(|to| to.id).collect()),
            _ => panic!("only kills were expected"),
        });
        mail.collect()
    }

    #[test]
    fn a_connection_is_killed_by_its_address() {
        let mut node = test_node(2);
        let mut here = node.client();
        let _there = node.client_on(1);
        node.check(
            &mut here,
            &[
                ("CLIENT KILL 127.0.0.1:40001", "+OK"),
                ("CLIENT KILL 127.0.0.1:40001", "-ERR No such client"),
            ],
        );
        assert_eq!(killed(&node), [(1, vec![2])]);
        node.check(&mut here, &[("CLIENT KILL 127.0.0.1:40000", "+OK")]);
        assert_eq!(here.flow, Flow::Close, "the connection closes after the reply");
        assert_eq!(killed(&node), []);
    }

    #[test]
    fn all_filters_must_match_and_the_caller_is_skipped() {
        let mut node = test_node(2);
        let _old = node.client_on(1);
        node.pass_ms(10_000);
        let mut caller = node.client();
        let (_a, _b) = (node.client(), node.client_on(1));
        node.check(
            &mut caller,
            &[
                ("CLIENT KILL ID 2", ":0"),
                ("CLIENT KILL ID 3 ADDR 127.0.0.1:1", ":0"),
                ("CLIENT KILL TYPE pubsub", ":0"),
                ("CLIENT KILL MAXAGE 10", ":1"),
                ("CLIENT KILL TYPE normal USER default LADDR 127.0.0.1:6379", ":2"),
            ],
        );
        assert_eq!(killed(&node), [(1, vec![1]), (0, vec![3]), (1, vec![4])]);
        node.check(&mut caller, &[("CLIENT KILL ID 2 SKIPME no", ":1")]);
        assert_eq!(caller.flow, Flow::Close);
    }

    #[test]
    fn an_unknown_address_is_an_error() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("CLIENT KILL ID", "-ERR No such client")]);
    }
}
