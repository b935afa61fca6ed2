//! XDELEX and XACKDEL, and the options that say how a deletion treats the consumer groups.

use trefoil_store::stream::StreamId;
use trefoil_store::txn::StreamEditor;

use super::ids::{self, COUNTED_IDS};
use super::{GROUP, KEY, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::WRITES_FAST;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const OPTION: Arg = Arg::optional(
    "condition",
    "",
    ArgKind::OneOf(&[
        Arg::word("keepref", "KEEPREF"),
        Arg::word("delref", "DELREF"),
        Arg::word("acked", "ACKED"),
    ]),
);

/// How a deletion treats an entry that a group has pending or has yet to read.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum References {
    /// KEEPREF: the entry is deleted, and its id stays pending.
    #[default]
    Keep,
    /// DELREF: the entry is deleted, and acknowledged in all groups.
    Delete,
    /// ACKED: the entry stays.
    Respect,
}

impl References {
    /// The option that the argument at `at` names.
    pub(super) fn parse(call: &Call<'_, '_>, at: usize) -> Option<References> {
        match () {
            () if call.is(at, "KEEPREF") => Some(References::Keep),
            () if call.is(at, "DELREF") => Some(References::Delete),
            () if call.is(at, "ACKED") => Some(References::Respect),
            () => None,
        }
    }
}

/// The reply for one id.
#[derive(Clone, Copy)]
enum Outcome {
    NotFound = -1,
    Deleted = 1,
    Referenced = 2,
}

pub(super) const XDELEX: Command<DataHandler> = Command::new(
    Spec {
        name: "xdelex",
        arity: -5,
        flags: WRITES_FAST,
        since: "8.2.0",
        summary: "Deletes entries from a stream, with a choice of how to treat consumer groups.",
        complexity: "O(log(N)) for each id, and with DELREF or ACKED for each group",
        args: &[KEY, OPTION, COUNTED_IDS],
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    |call| delete(call, None),
);

pub(super) const XACKDEL: Command<DataHandler> = Command::new(
    Spec {
        name: "xackdel",
        arity: -6,
        flags: WRITES_FAST,
        since: "8.2.0",
        summary: "Acknowledges pending entries of a consumer group and deletes them.",
        complexity: "O(log(N)) for each id, and with DELREF or ACKED for each group",
        args: &[KEY, GROUP, OPTION, COUNTED_IDS],
        // Of two groups that acknowledge an entry at once, one has to see that it is the last.
        conditional: Conditional::WithOptions { first: 3, options: &["acked"] },
        ..about(&[KeySpec::one(1, Access::UpdateRemove)])
    },
    |call| delete(call, Some(call.arg(2))),
);

/// Parses the options from `at` on. Returns the indexes of the ids too.
fn parse(
    call: &Call<'_, '_>,
    mut at: usize,
) -> Result<(References, std::ops::Range<usize>), CommandError> {
    let (mut references, mut listed) = (None, None);
    while at < call.len() {
        if let (None, Some(option)) = (references, References::parse(call, at)) {
            references = Some(option);
            at += 1;
        } else if call.is(at, "IDS") && at + 1 < call.len() {
            let range = ids::counted(
                call,
                at + 1,
                "ERR Number of IDs must be a positive integer",
                "ERR The `numids` parameter must match the number of arguments",
            )?;
            at = range.end;
            listed = Some(range);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let listed = listed.ok_or(CommandError::Other("ERR IDS option is required"))?;
    Ok((references.unwrap_or_default(), listed))
}

/// XDELEX, or XACKDEL if there is a `group`.
fn delete(call: &mut Call<'_, '_>, group: Option<&[u8]>) -> Result<(), CommandError> {
    let key = call.key(1);
    let stream = call.txn.peek_stream(&key)?;
    let exists = stream.is_some_and(|it| group.is_none_or(|group| it.group(group).is_some()));
    let (references, listed) = parse(call, 2 + usize::from(group.is_some()))?;
    if !exists {
        call.out.array(listed.len());
        listed.for_each(|_| call.out.integer(Outcome::NotFound as i64));
        return Ok(());
    }
    let ids = listed.map(|at| ids::exact(call.arg(at))).collect::<Result<Vec<_>, _>>()?;
    let mut stream = call.txn.edit_stream(&key)?;
    let groups: Vec<Box<[u8]>> = match references {
        References::Keep => Vec::new(),
        _ => stream.view().groups().map(|(name, _)| name.into()).collect(),
    };
    call.hold.reads(ids.len() as u64 * groups.len() as u64)?;
    let cleared = if references == References::Delete { &groups[..] } else { &[] };
    let names = cleared.iter().map(|name| &**name).chain(group);
    stream.check_deletion_room(ids.len() as u64, names.map(|name| (name, ids.len() as u64)))?;
    call.out.array(ids.len());
    for id in ids {
        call.out.integer(delete_one(&mut stream, id, group, references, cleared) as i64);
    }
    Ok(())
}

/// Deletes an entry, and acknowledges it in the groups named in `cleared`.
fn delete_one(
    stream: &mut StreamEditor<'_, '_>,
    id: StreamId,
    group: Option<&[u8]>,
    references: References,
    cleared: &[Box<[u8]>],
) -> Outcome {
    if group.is_some_and(|group| stream.acknowledge(group, &[id]) == 0) {
        return Outcome::NotFound;
    }
    if references == References::Respect && stream.view().is_referenced(id) {
        return Outcome::Referenced;
    }
    for name in cleared {
        stream.acknowledge(name, &[id]);
    }
    // XACKDEL also reports success for a pending id whose entry was deleted before.
    if stream.delete(id) || group.is_some() { Outcome::Deleted } else { Outcome::NotFound }
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    /// Entries 1 to 5. Group `a` has 1 to 4 pending. Group `b` has read as far, and only 2 is
    /// pending.
    fn server() -> Server {
        let mut server = Server::new();
        for id in 1..=5 {
            server.run(&format!("XADD s {id} f v"));
        }
        for group in ["a", "b"] {
            server.run(&format!("XGROUP CREATE s {group} 0"));
            server.run(&format!("XREADGROUP GROUP {group} c COUNT 4 STREAMS s >"));
        }
        server.check(&[("XACK s b 1 3 4", ":3")]);
        server
    }

    #[test]
    fn acked_deletes_only_what_no_group_needs() {
        server().check(&[
            ("XDELEX s ACKED IDS 2 1 5", "*2 :2 :2"),
            ("XACKDEL s a ACKED IDS 4 1 2 2 5", "*4 :1 :2 :-1 :-1"),
            ("XACK s a 4", ":1"),
            ("XTRIM s MAXLEN 0 ACKED", ":1"),
            ("XDELEX s IDS 4 1 2 3 4", "*4 :-1 :1 :1 :-1"),
            ("XACK s b 2", ":1"),
        ]);
    }

    #[test]
    fn delref_clears_the_pending_lists() {
        server().check(&[
            ("XDEL s 1", ":1"),
            ("XADD s DELREF MAXLEN 3 6 f v", "$3 6-0"),
            ("XACK s b 2", ":0"),
            ("XDELEX s DELREF IDS 1 4", "*1 :1"),
            ("XPENDING s a", "*4 :1 $3 1-0 $3 1-0 *1 *2 $1 c $1 1"),
        ]);
    }

    #[test]
    fn a_deletion_that_does_not_fit_in_a_record_changes_nothing() {
        let mut server = server();
        server.limit_records(100);
        for line in ["XACKDEL s a DELREF IDS 2 1 2", "XADD s DELREF MAXLEN 0 6 f v"] {
            assert!(server.run(line).starts_with("-ERR"), "{line}");
        }
        server.check(&[("XLEN s", ":5"), ("XPENDING s b", "*4 :1 $3 2-0 $3 2-0 *1 *2 $1 c $1 1")]);
    }
}
