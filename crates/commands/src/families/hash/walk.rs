//! HSCAN and HRANDFIELD.

use trefoil_store::Kind;
use trefoil_wire::resp::Protocol;

use super::read::len;
use super::{KEY, READ};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::READS;
use crate::sampling::{SampleSize, Sampler};
use crate::scan::{Step, reply_step, scan_args_with};
use crate::spec::{Arg, ArgKind, Command, Spec};

pub(super) const HSCAN: Command<DataHandler> = Command::new(
    Spec {
        name: "hscan",
        arity: -3,
        flags: READS,
        since: "2.8.0",
        summary: "Returns a batch of hash fields and the next cursor.",
        complexity: "O(1) for a step, O(N) for all fields",
        args: &scan_args_with("novalues", "NOVALUES"),
        tips: &["nondeterministic_output"],
        ..READ
    },
    hscan,
);

fn hscan(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let Some(step) = Step::parse(call, Kind::Hash)? else { return Ok(()) };
    let key = call.key(1);
    let (mut words, budget) = (Vec::new(), call.txn.part_budget(&key));
    let hash = call.txn.hash(&key)?;
    let len = hash.map_or(0, |hash| hash.len_with_expired());
    call.hold.reads(step.count.min(len))?;
    budget.check(step.count, len)?;
    let next = hash.map_or(0, |hash| {
        hash.scan(step.cursor, step.count, |field| {
            if step.wants(field.name) {
                words.push(field.name.to_vec());
                if !step.names_only {
                    words.push(field.value.to_vec());
                }
            }
        })
    });
    reply_step(call, next, &words);
    Ok(())
}

pub(super) const HRANDFIELD: Command<DataHandler> = Command::new(
    Spec {
        name: "hrandfield",
        arity: -2,
        flags: READS,
        since: "6.2.0",
        summary: "Returns random fields of a hash.",
        complexity: "O(N) in the number of fields returned",
        args: &[
            KEY,
            Arg::optional(
                "options",
                "",
                ArgKind::Block(&[
                    Arg::required("count", ArgKind::Integer),
                    Arg::optional("withvalues", "WITHVALUES", ArgKind::PureToken),
                ]),
            ),
        ],
        tips: &["nondeterministic_output"],
        ..READ
    },
    hrandfield,
);

/// The minimum batch size when HRANDFIELD looks up sampled fields.
const DRAWN_MIN: usize = 1_000;

fn hrandfield(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, mut sampler) = (call.key(1), Sampler::new(call.txn));
    if call.len() == 2 {
        let hash = call.txn.hash(&key)?;
        let len = len(call.hold, hash)?;
        let field = hash.and_then(|hash| hash.nth(sampler.index(len)));
        match field {
            Some(name) => name.with_bytes(|name| call.out.bulk(name)),
            None => call.out.null(),
        }
        return Ok(());
    }
    let (size, with_values) = SampleSize::parse(call, "WITHVALUES")?;
    let hash = call.txn.hash(&key)?;
    let len = len(call.hold, hash)?;
    let Some(hash) = hash.filter(|_| len > 0) else {
        call.out.empty_array();
        return Ok(());
    };
    call.hold.reads(size.count(len))?;
    let mut indexes = size.indexes(&mut sampler, len);
    let nests = with_values && call.out.protocol == Protocol::Resp3;
    let words = if with_values && !nests { 2 } else { 1 };
    call.out.array(indexes.count_left().saturating_mul(words));
    // A client may request more fields than fit in memory, so look them up in batches. A batch is
    // at least as large as the hash, which amortizes a lookup that has to scan all fields.
    let at_a_time = usize::try_from(len).unwrap_or(usize::MAX).max(DRAWN_MIN);
    while indexes.count_left() > 0 {
        let drawn: Vec<u64> = indexes.by_ref().take(at_a_time).collect();
        for (name, value) in hash.all_at(&drawn) {
            if nests {
                call.out.array(2);
            }
            name.with_bytes(|name| call.out.bulk(name));
            if with_values {
                call.out.bulk(value);
            }
        }
        call.out.buf.check_len()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn small_hashes_are_scanned_at_once() {
        let mut server = Server::new();
        server.check(&[
            ("HSET h a 1 b 2", ":2"),
            ("HSCAN h 0", "*2 $1 0 *4 $1 a $1 1 $1 b $1 2"),
            ("HSCAN h 0 MATCH b", "*2 $1 0 *2 $1 b $1 2"),
            ("HSCAN h 0 NOVALUES COUNT 1", "*2 $1 0 *2 $1 a $1 b"),
            ("HSCAN none 0", "*2 $1 0 *0"),
            ("HSCAN h x", "-ERR invalid cursor"),
            ("HSCAN h 0 COUNT 0", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn hrandfield_returns_random_fields() {
        let mut server = Server::new();
        server.check(&[
            ("HRANDFIELD none", "$-1"),
            ("HRANDFIELD none 3", "*0"),
            ("HSET h a 1", ":1"),
            ("HRANDFIELD h", "$1 a"),
            ("HRANDFIELD h 0", "*0"),
            ("HRANDFIELD h 5 WITHVALUES", "*2 $1 a $1 1"),
            ("HRANDFIELD h -2", "*2 $1 a $1 a"),
            ("HRANDFIELD h 1 VALUES", "-ERR syntax error"),
        ]);
        server.speak_resp3();
        server.check(&[
            ("HRANDFIELD h 5 WITHVALUES", "*1 *2 $1 a $1 1"),
            ("HPEXPIRE h 10 FIELDS 1 a", "*1 :1"),
        ]);
        server.pass_ms(10);
        server.check(&[("HRANDFIELD h -2", "*0"), ("HRANDFIELD h 2", "*0")]);
    }

    #[test]
    fn fields_are_sampled_in_one_pass_if_one_has_expired() {
        let mut server = Server::new();
        server.write(|txn| {
            let key = txn.key(b"h");
            let mut hash = txn.edit_hash(&key).expect("nothing yet");
            for number in 0..20_000 {
                hash.set(format!("{number}").as_bytes(), b"v");
            }
        });
        server.check(&[("HPEXPIRE h 10 FIELDS 1 7", "*1 :1")]);
        server.pass_ms(10);
        for (line, shown) in [("HRANDFIELD h -200", "*200 $"), ("HRANDFIELD h 200", "*200 $")] {
            server.keyspace.take_most_rows();
            assert!(server.run(line).starts_with(shown));
            let rows = server.keyspace.take_most_rows();
            assert!(rows < 300, "{line} looked at {rows} rows");
        }
    }
}
