//! HGET and the other commands that read hash fields, by name or all at once.

use trefoil_store::collection::{Field, TableView};

use super::{FIELD, FIELDS, INSPECT, KEY, READ};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, READS_FAST};
use crate::hold::Hold;
use crate::spec::{Command, Spec};

pub(super) const HGET: Command<DataHandler> = Command::new(
    Spec {
        name: "hget",
        arity: 3,
        flags: READS_FAST,
        summary: "Returns the value of a field.",
        args: &[KEY, FIELD],
        ..READ
    },
    hget,
);

fn hget(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, name) = (call.key(1), call.arg(2));
    match call.txn.hash(&key)?.and_then(|hash| hash.get(name)) {
        Some(field) => call.out.bulk(field.value),
        None => call.out.null(),
    }
    Ok(())
}

pub(super) const HMGET: Command<DataHandler> = Command::new(
    Spec {
        name: "hmget",
        arity: -3,
        flags: READS_FAST,
        summary: "Returns the values of several fields.",
        complexity: "O(N) in the number of fields asked for",
        args: &[KEY, FIELDS],
        ..READ
    },
    hmget,
);

fn hmget(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let hash = call.txn.hash(&key)?;
    call.out.array(call.args.len() - 2);
    for name in call.args.skip(2) {
        match hash.and_then(|hash| hash.get(name)) {
            Some(field) => call.out.bulk(field.value),
            None => call.out.null(),
        }
        // A request may repeat a large field many times, so check the reply's size each time.
        call.out.buf.check_len()?;
    }
    Ok(())
}

pub(super) const HEXISTS: Command<DataHandler> = Command::new(
    Spec {
        name: "hexists",
        arity: 3,
        flags: READS_FAST,
        summary: "Checks whether a hash has a field.",
        args: &[KEY, FIELD],
        ..INSPECT
    },
    hexists,
);

fn hexists(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, name) = (call.key(1), call.arg(2));
    let is_there = call.txn.hash(&key)?.and_then(|hash| hash.get(name)).is_some();
    call.out.integer(i64::from(is_there));
    Ok(())
}

pub(super) const HLEN: Command<DataHandler> = Command::new(
    Spec {
        name: "hlen",
        arity: 2,
        flags: READS_FAST,
        summary: "Counts the fields of a hash.",
        args: &[KEY],
        ..INSPECT
    },
    hlen,
);

fn hlen(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let hash = call.txn.hash(&key)?;
    call.out.integer(len(call.hold, hash)? as i64);
    Ok(())
}

/// Counts the fields of a hash, which is 0 if it is missing, and declares the cost of counting.
pub(super) fn len(hold: Hold, hash: Option<TableView<'_>>) -> Result<u64, CommandError> {
    let Some(hash) = hash else { return Ok(0) };
    hold.reads(hash.len_cost())?;
    Ok(hash.len())
}

pub(super) const HSTRLEN: Command<DataHandler> = Command::new(
    Spec {
        name: "hstrlen",
        arity: 3,
        flags: READS_FAST,
        since: "3.2.0",
        summary: "Returns the length in bytes of a field's value.",
        args: &[KEY, FIELD],
        ..INSPECT
    },
    hstrlen,
);

fn hstrlen(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, name) = (call.key(1), call.arg(2));
    let field = call.txn.hash(&key)?.and_then(|hash| hash.get(name));
    call.out.integer(field.map_or(0, |field| field.value.len()) as i64);
    Ok(())
}

/// The base declaration of the commands that return all fields, in no defined order.
const ALL: Spec = Spec {
    arity: 2,
    flags: READS,
    complexity: "O(N) in the number of fields",
    args: &[KEY],
    tips: &["nondeterministic_output_order"],
    ..READ
};

pub(super) const HGETALL: Command<DataHandler> = Command::new(
    Spec { name: "hgetall", summary: "Returns all fields with their values.", ..ALL },
    hgetall,
);

fn hgetall(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let hash = call.txn.hash(&key)?;
    let len = len(call.hold, hash)?;
    call.hold.reads(len)?;
    call.out.map(len as usize);
    if let Some(hash) = hash {
        hash.for_each(|field| {
            call.out.bulk(field.name);
            call.out.bulk(field.value);
        });
    }
    Ok(())
}

pub(super) const HKEYS: Command<DataHandler> = Command::new(
    Spec { name: "hkeys", summary: "Returns the names of all fields.", ..ALL },
    |call| show_all(call, |field| field.name),
);

pub(super) const HVALS: Command<DataHandler> = Command::new(
    Spec { name: "hvals", summary: "Returns the values of all fields.", ..ALL },
    |call| show_all(call, |field| field.value),
);

fn show_all(
    call: &mut Call<'_, '_>,
    part: for<'f> fn(&Field<'f>) -> &'f [u8],
) -> Result<(), CommandError> {
    let key = call.key(1);
    let hash = call.txn.hash(&key)?;
    let len = len(call.hold, hash)?;
    call.hold.reads(len)?;
    call.out.array(len as usize);
    if let Some(hash) = hash {
        hash.for_each(|field| call.out.bulk(part(&field)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn fields_are_read() {
        let mut server = Server::new();
        server.check(&[
            ("HSET h a 1 b 22", ":2"),
            ("HGET h b", "$2 22"),
            ("HGET h c", "$-1"),
            ("HGET none a", "$-1"),
            ("HMGET h a c b", "*3 $1 1 $-1 $2 22"),
            ("HMGET none a b", "*2 $-1 $-1"),
            ("HEXISTS h a", ":1"),
            ("HEXISTS h c", ":0"),
            ("HLEN h", ":2"),
            ("HLEN none", ":0"),
            ("HSTRLEN h b", ":2"),
            ("HSTRLEN h c", ":0"),
            ("HGETALL h", "*4 $1 a $1 1 $1 b $2 22"),
            ("HGETALL none", "*0"),
            ("HKEYS h", "*2 $1 a $1 b"),
            ("HVALS h", "*2 $1 1 $2 22"),
            ("TYPE h", "+hash"),
            ("SET s v", "+OK"),
            ("HGET s a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("GET h", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
        server.speak_resp3();
        server.check(&[("HGETALL h", "%2 $1 a $1 1 $1 b $2 22"), ("HGETALL none", "%0")]);
    }
}
