//! Turns the matches of a path into edits of the stored document.

use trefoil_json::{Kind, Location, Path, Step, Text, Value};
use trefoil_store::Key;
use trefoil_store::txn::Txn;
use trefoil_store::types::json::{Change, JsonEdit, Node, Plan};

use super::work::{NO_KEY, Outcome, PARSED_PER_UNIT, Work};
use crate::call::Call;
use crate::error::CommandError;

/// The work units for one edit, in addition to those for its bytes.
const UNITS_PER_EDIT: usize = 8;

/// A change that may own its value.
pub(super) enum Edit<'t> {
    Change(Change<'t>),
    Set(Text),
}

/// Edits in the order in which they apply.
pub(super) type Edits<'t> = Vec<(Location, Edit<'t>)>;

/// The form in which the store takes edits.
pub(super) fn borrowed<'e>(edits: &'e Edits<'_>) -> Vec<JsonEdit<'e>> {
    let borrow = |(path, edit): &'e (Location, Edit<'_>)| match edit {
        Edit::Change(change) => JsonEdit { path, change: change.clone() },
        Edit::Set(text) => JsonEdit { path, change: Change::Set(text) },
    };
    edits.iter().map(borrow).collect()
}

/// Checks edits and declares their work.
pub(super) fn plan(
    txn: &mut Txn<'_>,
    key: &Key<'_>,
    edits: &[JsonEdit<'_>],
    work: &mut Work,
) -> Outcome<Plan> {
    work.declare(edits.len() * UNITS_PER_EDIT)?;
    let plan = work.plan(txn, key, edits)?;
    work.declare(plan.work() / PARSED_PER_UNIT)?;
    Ok(plan)
}

/// Applies all edits to the first key of the call, or none.
pub(super) fn apply(call: &mut Call<'_, '_>, edits: &Edits<'_>, work: &mut Work) -> Outcome {
    if !edits.is_empty() {
        let (key, edits) = (call.key(1), borrowed(edits));
        let plan = plan(call.txn, &key, &edits, work)?;
        call.txn.edit_json(&key, &edits, plan);
    }
    Ok(())
}

/// Removes duplicates, and orders the rest so that no edit moves the target of a later one.
pub(super) fn innermost_first<T>(targets: &mut Vec<(Location, T)>) {
    targets.sort_unstable_by(|one, other| other.0.cmp(&one.0));
    targets.dedup_by(|one, other| one.0 == other.0);
}

/// Like [`innermost_first`], and also removes the targets that are inside another one.
pub(super) fn outermost<T>(targets: &mut Vec<(Location, T)>) {
    targets.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    targets.dedup_by(|next, kept| next.0.starts_with(&kept.0));
    targets.reverse();
}

/// Edits each match of type `kind`, and returns a result for each match that has this type. A value
/// that is matched twice is edited once. `no_match` gives the error for a legacy path without
/// results.
pub(super) fn update<'t, R>(
    call: &mut Call<'_, '_>,
    (path, kind): (&Path<'_>, Kind),
    work: &mut Work,
    no_match: impl FnOnce() -> Option<CommandError>,
    mut edit: impl FnMut(&[Step<'static>], Node<'_>, &mut Work) -> Outcome<(R, Vec<Edit<'t>>)>,
) -> Outcome<Vec<Option<R>>> {
    let key = call.key(1);
    let root = work.peek(call.txn, &key)?.ok_or(NO_KEY)?;
    let (mut results, mut targets) = (Vec::new(), Vec::new());
    for (location, value) in path.locate(root, &mut work.budget)? {
        if value.kind() != kind {
            results.push(None);
            continue;
        }
        work.budget.keep(size_of::<R>() + 2 * size_of::<(Location, Edit<'_>)>())?;
        let (result, edits) = edit(&location, value, work)?;
        results.push(Some(result));
        targets.push((location, edits));
    }
    if targets.is_empty() && path.is_legacy() {
        return no_match().map_or(Ok(results), Err);
    }
    let matches = targets.len();
    innermost_first(&mut targets);
    if targets.len() < matches && call.txn.replays_redis() {
        return Err(CommandError::Other(
            "ERR the path matches a value twice, which Redis edits twice and Trefoil once",
        ));
    }
    let edits = targets
        .into_iter()
        .flat_map(|(location, edits)| std::iter::repeat_n(location, edits.len()).zip(edits));
    apply(call, &edits.collect(), work)?;
    Ok(results)
}
