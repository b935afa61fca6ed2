//! HSET, HMSET, HSETNX and HDEL.

use super::{FIELD, FIELDS, KEY, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{STORES_FAST, WRITES_FAST};
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

const VALUE: Arg = Arg::required("value", ArgKind::String);
pub(super) const PAIRS: Arg = Arg::several("data", ArgKind::Block(&[FIELD, VALUE]));

pub(super) const HSET: Command<DataHandler> = Command::new(
    Spec {
        name: "hset",
        arity: -4,
        flags: STORES_FAST,
        summary: "Sets hash fields, creating the hash if needed.",
        complexity: "O(1) for each field",
        args: &[KEY, PAIRS],
        ..about(&[KeySpec::one(1, Access::Update)])
    },
    |call| {
        let new = set_pairs(call, "hset")?;
        call.out.integer(new);
        Ok(())
    },
);

pub(super) const HMSET: Command<DataHandler> = Command::new(
    Spec { name: "hmset", summary: "Like HSET, but replies OK.", ..HSET.spec },
    |call| {
        set_pairs(call, "hmset")?;
        call.out.ok();
        Ok(())
    },
);

/// Sets each field to its value, and returns the number of fields that were added.
fn set_pairs(call: &mut Call<'_, '_>, name: &'static str) -> Result<i64, CommandError> {
    if !call.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity(name));
    }
    let key = call.key(1);
    let mut hash = call.txn.edit_hash(&key)?;
    let mut new = 0;
    for at in (2..call.args.len()).step_by(2) {
        new += i64::from(hash.set(call.args.get(at), call.args.get(at + 1)));
    }
    Ok(new)
}

pub(super) const HSETNX: Command<DataHandler> = Command::new(
    Spec {
        name: "hsetnx",
        arity: 4,
        flags: STORES_FAST,
        summary: "Sets a hash field unless it exists.",
        args: &[KEY, FIELD, VALUE],
        conditional: Conditional::Always,
        ..about(&[KeySpec::one(1, Access::Extend)])
    },
    hsetnx,
);

fn hsetnx(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, name, value) = (call.key(1), call.arg(2), call.arg(3));
    let mut hash = call.txn.edit_hash(&key)?;
    let is_free = hash.view().get(name).is_none();
    if is_free {
        hash.set(name, value);
        hash.note_granted(name, value);
    }
    call.out.integer(i64::from(is_free));
    Ok(())
}

pub(super) const HDEL: Command<DataHandler> = Command::new(
    Spec {
        name: "hdel",
        event: "hdel",
        arity: -3,
        flags: WRITES_FAST,
        summary: "Deletes hash fields, and the key once it is empty.",
        complexity: "O(N) in the number of fields to delete",
        args: &[KEY, FIELDS],
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    hdel,
);

fn hdel(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let mut hash = call.txn.edit_hash(&key)?;
    let gone = call.args.skip(2).into_iter().filter(|name| hash.remove(name)).count();
    call.out.integer(gone as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn the_first_field_creates_the_key_and_removing_the_last_deletes_it() {
        let mut server = Server::new();
        server.check(&[
            ("HSET h a 1 b", "-ERR wrong number of arguments for 'hset' command"),
            ("HMSET h a", "-ERR wrong number of arguments for 'hmset' command"),
            ("HSET h a 1 b 2 a 3", ":2"),
            ("HGET h a", "$1 3"),
            ("HMSET h a 4 c 5", "+OK"),
            ("HSETNX h a 9", ":0"),
            ("HSETNX h d 9", ":1"),
            ("HLEN h", ":4"),
            ("HDEL h a x b", ":2"),
            ("HDEL none a", ":0"),
            ("EXISTS none", ":0"),
            ("HDEL h c d", ":2"),
            ("EXISTS h", ":0"),
            ("SET s v", "+OK"),
            ("HSET s a 1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn a_hash_keeps_its_deadline() {
        let mut server = Server::new();
        server.check(&[
            ("HSET h a 1", ":1"),
            ("EXPIRE h 100", ":1"),
            ("HSET h b 2", ":1"),
            ("TTL h", ":100"),
            ("HDEL h a b", ":2"),
            ("HSET h a 1", ":1"),
            ("TTL h", ":-1"),
        ]);
    }
}
