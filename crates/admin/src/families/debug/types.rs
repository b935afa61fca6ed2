//! Shows the registry of data types to the conformance suite
//! (`tests/clients/commands/test_type_conformance.py`).

use trefoil_commands::types::spec_of;
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_store::types::Registered;

use super::TESTS_ONLY;

const SAMPLES_MAX: u64 = 10_000;
/// Stands for the key while a sample is split at its spaces.
const PLACEHOLDER: &str = "<key>";

pub(super) const TYPES: Command<NodeHandler> = Command::new(
    Spec {
        name: "types",
        arity: 2,
        summary: "Returns each registered data type with the class of its keyspace events.",
        ..TESTS_ONLY
    },
    |call| {
        let mut reply = call.reply();
        reply.map(Registered::ALL.len());
        for data_type in Registered::ALL {
            reply.bulk(data_type.name().as_bytes());
            reply.bulk(&[data_type.event_class()]);
        }
        Ok(Flow::Continue)
    },
);

pub(super) const TYPE_SAMPLE: Command<NodeHandler> = Command::new(
    Spec {
        name: "type-sample",
        arity: 6,
        summary: "Returns random write commands for a registered data type, without running them.",
        complexity: "O(N) in the count",
        args: &[
            Arg::required("type", ArgKind::String),
            Arg::required("key", ArgKind::String),
            Arg::required("seed", ArgKind::Integer),
            Arg::required("count", ArgKind::Integer),
        ],
        ..TESTS_ONLY
    },
    sample,
);

fn sample(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (name, key) = (call.args.get(2), call.args.get(3).to_vec());
    let data_type = Registered::ALL.iter().find(|it| it.name().as_bytes() == name);
    let data_type = *data_type.ok_or(CommandError::Other("ERR no such type; see DEBUG TYPES"))?;
    let number = |at| str::from_utf8(call.args.get(at)).ok()?.parse::<u64>().ok();
    let mut state = number(4).ok_or(CommandError::OutOfRange)?;
    let count = number(5).filter(|count| *count <= SAMPLES_MAX).ok_or(CommandError::OutOfRange)?;
    // Knuth's linear congruential generator. Only its high bits are random enough.
    let mut draw = |bound: u64| {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (state >> 33) % bound.max(1)
    };
    let mut reply = call.reply();
    reply.array(count as usize);
    for _ in 0..count {
        let value = format!("w{}", draw(1_000));
        let line = spec_of(data_type).sample(PLACEHOLDER, &value, &mut draw);
        reply.array(line.split(' ').count());
        for word in line.split(' ') {
            reply.bulk(if word == PLACEHOLDER { &key } else { word.as_bytes() });
        }
    }
    Ok(Flow::Continue)
}

#[cfg(test)]
mod tests {
    use crate::test_node;

    #[test]
    fn samples_depend_only_on_their_arguments() {
        let mut node = test_node(1);
        let mut client = node.client();
        assert!(node.run(&mut client, "DEBUG TYPES").contains("$6 stream $1 t"));
        let [first, again, other] = [1, 1, 2].map(|seed| {
            node.run(&mut client, &format!("DEBUG TYPE-SAMPLE stream events {seed} 20"))
        });
        assert!(first.starts_with("*20 ") && first.contains("$6 events"), "{first}");
        assert!(first == again && first != other);
        node.check(
            &mut client,
            &[
                ("DBSIZE", ":0"),
                ("DEBUG TYPE-SAMPLE list k 1 1", "-ERR no such type; see DEBUG TYPES"),
                ("DEBUG TYPE-SAMPLE stream k 1 10001", "-ERR value is out of range"),
            ],
        );
    }
}
