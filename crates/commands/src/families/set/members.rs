//! SADD, SREM, SMOVE and the commands that read the members of one set.

use trefoil_store::Kind;

use super::{INSPECT, IntsetOrder, KEY, MEMBER, MEMBERS, READ, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, READS_FAST, STORES_FAST, WRITES_FAST};
use crate::properties::Conditional;
use crate::scan::{SCAN_ARGS, Step, reply_step};
use crate::spec::{Access, Arg, ArgKind, Command, Events, KeySpec, Spec};

pub(super) const SADD: Command<DataHandler> = Command::new(
    Spec {
        name: "sadd",
        arity: -3,
        flags: STORES_FAST,
        summary: "Adds members to a set, creating it if needed.",
        complexity: "O(1) for each member",
        args: &[KEY, MEMBERS],
        ..about(&[KeySpec::one(1, Access::Extend)])
    },
    sadd,
);

fn sadd(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let mut set = call.txn.edit_set(&key)?;
    let new = call.args.skip(2).into_iter().filter(|member| set.add(member)).count();
    call.out.integer(new as i64);
    Ok(())
}

pub(super) const SREM: Command<DataHandler> = Command::new(
    Spec {
        name: "srem",
        event: "srem",
        arity: -3,
        flags: WRITES_FAST,
        summary: "Removes set members, and the key once it is empty.",
        complexity: "O(N) in the number of members to remove",
        args: &[KEY, MEMBERS],
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    srem,
);

fn srem(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let mut set = call.txn.edit_set(&key)?;
    let gone = call.args.skip(2).into_iter().filter(|member| set.remove(member)).count();
    call.out.integer(gone as i64);
    Ok(())
}

pub(super) const SMOVE: Command<DataHandler> = Command::new(
    Spec {
        name: "smove",
        events: Some(|_| Events::removing("srem")),
        arity: 4,
        flags: WRITES_FAST,
        keys: &[KeySpec::one(1, Access::ReadDelete), KeySpec::one(2, Access::Extend)],
        summary: "Moves a member between sets.",
        args: &[
            Arg::required("source", ArgKind::Key(0)),
            Arg::required("destination", ArgKind::Key(1)),
            MEMBER,
        ],
        conditional: Conditional::Always,
        ..READ
    },
    smove,
);

fn smove(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (source, destination, member) = (call.key(1), call.key(2), call.arg(3));
    let Some(set) = call.txn.set(&source)? else {
        call.out.integer(0);
        return Ok(());
    };
    let is_there = set.get(member).is_some();
    // A destination of another type is an error, even if there is no member to move.
    call.txn.set(&destination)?;
    if is_there && source.bytes() != destination.bytes() {
        call.txn.edit_set(&source)?.take(member);
        call.txn.edit_set(&destination)?.add(member);
    }
    call.out.integer(i64::from(is_there));
    Ok(())
}

pub(super) const SCARD: Command<DataHandler> = Command::new(
    Spec {
        name: "scard",
        arity: 2,
        flags: READS_FAST,
        summary: "Counts the members of a set.",
        args: &[KEY],
        ..INSPECT
    },
    scard,
);

fn scard(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let len = call.txn.set(&key)?.map_or(0, |set| set.len());
    call.out.integer(len as i64);
    Ok(())
}

pub(super) const SISMEMBER: Command<DataHandler> = Command::new(
    Spec {
        name: "sismember",
        arity: 3,
        flags: READS_FAST,
        summary: "Checks whether a set contains a member.",
        args: &[KEY, MEMBER],
        ..INSPECT
    },
    sismember,
);

fn sismember(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, member) = (call.key(1), call.arg(2));
    let is_there = call.txn.set(&key)?.is_some_and(|set| set.get(member).is_some());
    call.out.integer(i64::from(is_there));
    Ok(())
}

pub(super) const SMISMEMBER: Command<DataHandler> = Command::new(
    Spec {
        name: "smismember",
        arity: -3,
        flags: READS_FAST,
        since: "6.2.0",
        summary: "Checks whether a set contains each of several members.",
        complexity: "O(N) in the number of members asked for",
        args: &[KEY, MEMBERS],
        ..READ
    },
    smismember,
);

fn smismember(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let set = call.txn.set(&key)?;
    call.out.array(call.args.len() - 2);
    for member in call.args.skip(2) {
        let is_there = set.is_some_and(|set| set.get(member).is_some());
        call.out.integer(i64::from(is_there));
    }
    Ok(())
}

pub(super) const SMEMBERS: Command<DataHandler> = Command::new(
    Spec {
        name: "smembers",
        arity: 2,
        flags: READS,
        summary: "Returns all members.",
        complexity: "O(N) in the number of members",
        args: &[KEY],
        tips: &["nondeterministic_output_order"],
        ..READ
    },
    smembers,
);

fn smembers(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, order) = (call.key(1), IntsetOrder::new(call.txn));
    let set = call.txn.set(&key)?;
    let len = set.map_or(0, |set| set.len());
    call.hold.reads(len)?;
    call.out.set(len as usize);
    if let Some(set) = set {
        order.for_each(set, |member| call.out.bulk(member));
    }
    Ok(())
}

pub(super) const SSCAN: Command<DataHandler> = Command::new(
    Spec {
        name: "sscan",
        arity: -3,
        flags: READS,
        since: "2.8.0",
        summary: "Returns a batch of set members and the next cursor.",
        complexity: "O(1) for a step, O(N) for all members",
        args: SCAN_ARGS,
        tips: &["nondeterministic_output"],
        ..READ
    },
    sscan,
);

fn sscan(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let Some(step) = Step::parse(call, Kind::Set)? else { return Ok(()) };
    let (key, order) = (call.key(1), IntsetOrder::new(call.txn));
    let (mut words, budget) = (Vec::new(), call.txn.part_budget(&key));
    let set = call.txn.set(&key)?;
    let len = set.map_or(0, |set| set.len());
    call.hold.reads(step.count.min(len))?;
    budget.check(step.count, len)?;
    let next = set.map_or(0, |set| {
        if let Some(members) = order.ascending(set) {
            let members = members.iter().map(|member| member.to_string().into_bytes());
            words.extend(members.filter(|member| step.wants(member)));
            return 0;
        }
        set.scan(step.cursor, step.count, |member| {
            if step.wants(member.name) {
                words.push(member.name.to_vec());
            }
        })
    });
    reply_step(call, next, &words);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn members_are_added_removed_and_moved() {
        let mut server = Server::new();
        server.check(&[
            ("SADD s a b a", ":2"),
            ("SADD s a", ":0"),
            ("SCARD s", ":2"),
            ("SISMEMBER s a", ":1"),
            ("SMISMEMBER s a x b", "*3 :1 :0 :1"),
            ("SMISMEMBER none a", "*1 :0"),
            ("SMEMBERS s", "*2 $1 a $1 b"),
            ("SSCAN s 0 MATCH a*", "*2 $1 0 *1 $1 a"),
            ("SSCAN s 0 NOVALUES", "-ERR NOVALUES option can only be used in HSCAN"),
            ("SMOVE s t a", ":1"),
            ("SMOVE s t a", ":0"),
            ("SMOVE s s b", ":1"),
            ("SMOVE none t b", ":0"),
            ("SMEMBERS t", "*1 $1 a"),
            ("SREM s b x", ":1"),
            ("EXISTS s", ":0"),
            ("SET k v", "+OK"),
            ("SMOVE t k a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("SADD k a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
        server.speak_resp3();
        server.check(&[("SMEMBERS t", "~1 $1 a")]);
    }
}
