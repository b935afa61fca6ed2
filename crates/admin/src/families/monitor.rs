//! MONITOR: streams every command that the node runs to a connection.

use trefoil_commands::{Command, CommandError, Flags, Group, Spec};
use trefoil_node::clients::Mark;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command::new(
    Spec {
        name: "monitor",
        arity: 1,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE),
        group: Group::Server,
        summary: "Streams every command that the node runs, until RESET.",
        ..Spec::BASE
    },
    monitor,
)];

/// A second MONITOR gets no reply, as in Redis.
fn monitor(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.worker.is_in_exec() {
        return Err(CommandError::Other("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    let record = &call.session.record;
    if record.is_marked(Mark::MONITOR) {
        return Ok(Flow::Continue);
    }
    record.mark(Mark::MONITOR);
    let node = &call.worker.node;
    node.monitors.add(record.address);
    node.replica.decide_notice();
    call.reply().ok();
    Ok(Flow::Continue)
}

#[cfg(test)]
mod tests {
    use trefoil_node::mail::Mail;
    use trefoil_node::testing::TestNode;

    use crate::test_node;

    /// The lines that were sent to monitors, without their timestamps.
    fn shown(node: &TestNode) -> Vec<(u64, String)> {
        let mut shown = Vec::new();
        for (_, mail) in node.mail() {
            let Mail::Monitored(lines) = mail else { panic!("only lines were expected") };
            let id = lines.address().id;
            let text = String::from_utf8_lossy(&lines.take()).into_owned();
            for line in text.lines() {
                assert!(line.starts_with('+'), "{line}");
                let (_, command) = line.split_once(' ').expect("a time");
                shown.push((id, command.to_owned()));
            }
        }
        shown
    }

    #[test]
    fn monitors_see_commands_of_all_workers_until_they_reset() {
        let mut node = test_node(2);
        let (mut monitor, mut there) = (node.client(), node.client_on(1));
        node.check(&mut there, &[("SET k a", "+OK")]);
        assert_eq!(shown(&node), []);
        node.check(&mut monitor, &[("MONITOR", "+OK"), ("MONITOR", "")]);
        assert!(node.run(&mut monitor, "CLIENT INFO").contains(" flags=O "));
        let _own = shown(&node);
        node.check(&mut there, &[("SELECT 3", "+OK"), ("SET k \\\u{e9}\n", "+OK")]);
        let from = "127.0.0.1:40001]";
        let expected = [
            (1, format!("[3 {from} \"SELECT\" \"3\"")),
            (1, format!("[3 {from} \"SET\" \"k\" \"\\\\\\xc3\\xa9\\n\"")),
        ];
        assert_eq!(shown(&node), expected);
        node.check(&mut monitor, &[("RESET", "+RESET")]);
        node.check(&mut there, &[("GET nothing", "$-1")]);
        assert_eq!(shown(&node), []);
        assert!(
            node.node.replica.timing.report_threshold_ns() > 0,
            "commands are no longer reported"
        );
    }

    #[test]
    fn secrets_and_admin_commands_are_not_shown() {
        let mut node = test_node(1);
        let (mut monitor, mut client) = (node.client(), node.client());
        node.check(&mut monitor, &[("MONITOR", "+OK")]);
        for line in [
            "AUTH default secret",
            "HELLO 2 AUTH default secret",
            "CONFIG GET port",
            "CLIENT LIST",
            "GET",
            "MULTI",
            "GET k",
            "EXEC",
        ] {
            node.run(&mut client, line);
        }
        let commands: Vec<String> = shown(&node)
            .into_iter()
            .filter_map(|(_, line)| Some(line.split_once("] ")?.1.to_owned()))
            .collect();
        let expected = [
            "\"AUTH\" \"(redacted)\" \"(redacted)\"",
            "\"HELLO\" \"2\" \"AUTH\" \"(redacted)\" \"(redacted)\"",
            "\"MULTI\"",
            "\"GET\" \"k\"",
            "\"EXEC\"",
        ];
        assert_eq!(commands, expected);
        assert!(!node.node.monitors.is_empty());
        node.workers[0].close(&mut monitor.session);
        assert!(node.node.monitors.is_empty());
    }
}
