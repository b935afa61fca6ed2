//! Generates random write commands. A key's name gives its type, as in `list:3`.

use trefoil_commands::types::spec_of;
use trefoil_store::Kind;

use crate::rng::Rng;

/// The number of distinct element, field and member names. It is small, so that commands often
/// touch the same ones.
const ELEMENTS: u64 = 12;
/// The number of keys of each type that [`draw_line`] uses.
const KEYS_OF_KIND: u64 = 5;
/// A deadline beyond the end of every run.
const FAR_MS: u64 = 1 << 41;

/// How long values may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lengths {
    /// Values are short, so collections keep their packed encoding.
    Short,
    /// Some values are long enough that collections become trees and strings are shared with
    /// snapshots.
    Any,
}

/// The keys on which clients run random commands.
pub(crate) fn typed_keys() -> impl Iterator<Item = (Kind, &'static str)> {
    Kind::all().map(|kind| (kind, if kind == Kind::SortedSet { "sorted" } else { kind.name() }))
}

/// A random command, mostly on one key.
pub(crate) fn draw_line(now_ms: u64, rng: &mut Rng) -> String {
    let kinds: Vec<_> = typed_keys().collect();
    let (kind, name) = kinds[rng.below(kinds.len() as u64) as usize];
    let (a, b) = (rng.below(KEYS_OF_KIND), rng.below(KEYS_OF_KIND));
    if !rng.one_in(8) {
        return draw(kind, &format!("{name}:{a}"), now_ms, Lengths::Any, rng);
    }
    match (kind, rng.below(4)) {
        (_, 0) => format!("RENAME {name}:{a} {name}:{b}"),
        (_, 1) => format!("COPY {name}:{a} {name}:{b} REPLACE"),
        (Kind::List, _) => format!("LMOVE list:{a} list:{b} RIGHT LEFT"),
        (Kind::Set, 2) => format!("SMOVE set:{a} set:{b} {}", rng.below(6)),
        (Kind::Set, _) => format!("SUNIONSTORE set:{a} set:{a} set:{b}"),
        (Kind::SortedSet, 2) => format!("ZUNIONSTORE sorted:{a} 2 set:{b} sorted:{b}"),
        (Kind::SortedSet, _) => format!("ZRANGESTORE sorted:{a} sorted:{b} 0 3"),
        (Kind::String | Kind::Hash | Kind::Other(_), _) => {
            format!("MSET string:{a} {b} string:{b} {a}")
        }
    }
}

/// A command on a key of this kind, or a script that runs several.
pub(crate) fn draw(kind: Kind, key: &str, now_ms: u64, lengths: Lengths, rng: &mut Rng) -> String {
    if !rng.one_in(8) {
        return command(kind, key, now_ms, lengths, rng);
    }
    let commands: Vec<_> =
        (0..2 + rng.below(3)).map(|_| command(kind, key, now_ms, lengths, rng)).collect();
    format!("EVAL {key} {} ;", commands.join(" ; "))
}

fn command(kind: Kind, key: &str, now_ms: u64, lengths: Lengths, rng: &mut Rng) -> String {
    if rng.one_in(10) {
        return of_any_kind(key, now_ms, rng);
    }
    let mut value = || match (lengths, rng.below(40)) {
        (Lengths::Any, 0) => format!("{}{}", name(rng), "x".repeat(17 << 10)),
        (Lengths::Any, 1..=8) => format!("{}{}", name(rng), "y".repeat(100)),
        _ => name(rng),
    };
    let (a, b) = (value(), value());
    match kind {
        Kind::String => of_string(key, &a, now_ms, rng),
        Kind::List => of_list(key, (&a, &b), rng),
        Kind::Hash => of_hash(key, (&a, &b), now_ms, rng),
        Kind::Set => of_set(key, (&a, &b), rng),
        Kind::SortedSet => of_sorted_set(key, (&a, &b), rng),
        Kind::Other(other) => spec_of(other).sample(key, &a, &mut |bound| rng.below(bound)),
    }
}

/// A random element name: an integer or a word.
fn name(rng: &mut Rng) -> String {
    let number = rng.below(ELEMENTS);
    if number < ELEMENTS / 2 { number.to_string() } else { format!("e{number}") }
}

fn deadline(now_ms: u64, rng: &mut Rng) -> u64 {
    if rng.one_in(2) { FAR_MS } else { now_ms + 1 + rng.below(1_000) }
}

fn of_any_kind(key: &str, now_ms: u64, rng: &mut Rng) -> String {
    match rng.below(4) {
        0 => format!("DEL {key}"),
        1 => format!("PERSIST {key}"),
        _ => format!("PEXPIREAT {key} {}", deadline(now_ms, rng)),
    }
}

fn of_string(key: &str, value: &str, now_ms: u64, rng: &mut Rng) -> String {
    match rng.below(6) {
        0 => format!("APPEND {key} {value}"),
        1 => format!("SETRANGE {key} {} {value}", rng.below(50)),
        2 => format!("INCRBY {key} {}", rng.below(9)),
        3 => format!("SET {key} {value} PXAT {}", deadline(now_ms, rng)),
        _ => format!("SET {key} {value}"),
    }
}

fn of_list(key: &str, (a, b): (&str, &str), rng: &mut Rng) -> String {
    match rng.below(12) {
        0..=2 => format!("RPUSH {key} {a} {b} {}", name(rng)),
        3 | 4 => format!("LPUSH {key} {a} {b}"),
        5 => format!("LPOP {key}"),
        6 => format!("RPOP {key} {}", 1 + rng.below(3)),
        7 => format!("LTRIM {key} {} {}", rng.below(3), 2 + rng.below(9)),
        8 => format!("LSET {key} {} {a}", rng.below(4)),
        9 => format!("LREM {key} 1 {}", name(rng)),
        10 => format!("LMOVE {key} {key} LEFT RIGHT"),
        _ => format!("LINSERT {key} BEFORE {} {a}", name(rng)),
    }
}

fn of_hash(key: &str, (a, b): (&str, &str), now_ms: u64, rng: &mut Rng) -> String {
    let field = name(rng);
    match rng.below(10) {
        0..=3 => format!("HSET {key} {field} {a} {} {b}", name(rng)),
        4 => format!("HDEL {key} {field} {}", name(rng)),
        5 => format!("HINCRBY {key} {field} 3"),
        6 => format!("HPERSIST {key} FIELDS 1 {field}"),
        7 => format!("HSETEX {key} PXAT {} FIELDS 1 {field} {a}", deadline(now_ms, rng)),
        _ => format!("HPEXPIREAT {key} {} FIELDS 1 {field}", deadline(now_ms, rng)),
    }
}

fn of_set(key: &str, (a, b): (&str, &str), rng: &mut Rng) -> String {
    match rng.below(7) {
        0..=3 => format!("SADD {key} {a} {b} {}", name(rng)),
        4 => format!("SPOP {key} {}", 1 + rng.below(2)),
        _ => format!("SREM {key} {} {}", name(rng), name(rng)),
    }
}

fn of_sorted_set(key: &str, (a, b): (&str, &str), rng: &mut Rng) -> String {
    let score = rng.below(20);
    match rng.below(10) {
        0..=3 => format!("ZADD {key} {score} {a} {} {b}", rng.below(20)),
        4 | 5 => format!("ZINCRBY {key} 1.5 {a}"),
        6 => format!("ZREM {key} {} {}", name(rng), name(rng)),
        7 => format!("ZPOPMIN {key}"),
        8 => format!("ZPOPMAX {key} 2"),
        _ => format!("ZREMRANGEBYSCORE {key} {score} {}", score + 2),
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, Lsn};
    use trefoil_store::txn::{Txn, Writer};
    use trefoil_store::{KeyHasher, Keyspace, Sequencer};

    use super::*;
    use crate::data::{Line, Shown};

    #[test]
    fn keys_of_each_type_come_go_and_change_all_the_time() {
        let sequencer = Sequencer::starting_after(Lsn(0), Hlc(0));
        let keyspace = Keyspace::new(KeyHasher::new(1), sequencer, 1);
        let (mut writer, mut rng) = (Writer::new(0, 1), Rng::new(1));
        for kind in Kind::all() {
            let (mut gone, mut changed, mut before) = (0, 0, None);
            for now_ms in 1..1_000 {
                writer.now_ms = now_ms;
                let line = Line::new(draw(kind, "key", now_ms, Lengths::Any, &mut rng));
                let mut txn = Txn::exclusive(&keyspace, &mut writer, 0);
                line.run(&mut txn, 0);
                txn.commit();
                let after = Shown::of(&keyspace, 0, b"key");
                changed += usize::from(after != before);
                gone += usize::from(after.is_none() && before.is_some());
                before = after;
            }
            assert!(changed > 400 && gone > 10, "{kind:?}: {changed} changes, gone {gone} times");
            let mut txn = Txn::exclusive(&keyspace, &mut writer, 0);
            Line::new("DEL key".to_owned()).run(&mut txn, 0);
            txn.commit();
        }
    }
}
