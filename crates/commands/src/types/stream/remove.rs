//! XDEL and XTRIM.

use super::trim::{TRIM, Trim};
use super::{IDS, KEY, NONDETERMINISTIC, about, ids, references};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::{WRITES, WRITES_FAST};
use crate::spec::{Access, Command, Events, KeySpec, Spec};

pub(super) const XTRIM: Command<DataHandler> = Command::new(
    Spec {
        name: "xtrim",
        events: Some(|_| Events::removing("xtrim")),
        arity: -4,
        flags: WRITES,
        summary: "Removes the oldest entries of a stream.",
        complexity: "O(N) in the number of entries removed",
        args: &[KEY, TRIM, references::OPTION],
        tips: NONDETERMINISTIC,
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    xtrim,
);

fn xtrim(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (mut trim, mut at) = (Trim::default(), 2);
    while at < call.len() {
        at = trim.parse_option(call, at)?.ok_or(CommandError::Syntax)?;
    }
    trim.require_threshold()?;
    trim.validate()?;
    let key = call.key(1);
    let mut stream = call.txn.edit_stream(&key)?;
    let plan = trim.plan(&stream, None, call.hold)?;
    call.out.integer(plan.apply(&mut stream) as i64);
    Ok(())
}

pub(super) const XDEL: Command<DataHandler> = Command::new(
    Spec {
        name: "xdel",
        arity: -3,
        flags: WRITES_FAST,
        summary: "Deletes entries from a stream.",
        complexity: "O(log(N)) for each id",
        args: &[KEY, IDS],
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    xdel,
);

fn xdel(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    call.txn.check_stream_room(2 * call.len() as u64, 0)?;
    let mut stream = call.txn.edit_stream(&key)?;
    let ids = if stream.exists() { ids::all(call.args.skip(2))? } else { Vec::new() };
    call.out.integer(ids.into_iter().filter(|&id| stream.delete(id)).count() as i64);
    Ok(())
}
