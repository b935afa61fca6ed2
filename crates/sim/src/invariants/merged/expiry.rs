//! P18: a set whose deadline was extended or removed in time is whole. Any other lasts until its
//! deadline, whatever the system clocks show, and no longer. A rate limiter never loses its
//! deadline.

use trefoil_node::node::Node;
use trefoil_wire::resp::client::Value;

use super::{Act, Operation, Violation, value_of};
use crate::world::{Coverage, START_MS};

/// The members of each expiring set.
pub(crate) const SET_MEMBERS: [&str; 2] = ["first", "second"];
/// The deadline of a renewal.
pub(crate) const RENEWED_MS: u64 = 2 * START_MS;
/// No run lasts until this time.
const END_MS_MAX: u64 = START_MS + 900_000;

pub(super) fn check(
    node: &Node,
    operations: &[Operation],
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let value = value_of(node, &operations[0].key);
    let is_whole = value.as_ref().is_some_and(|it| it.names() == SET_MEMBERS.map(str::as_bytes));
    let mut may_last = false;
    for operation in operations.iter().filter(|it| it.has_survived) {
        match (operation.act, &operation.reply) {
            (Act::Create { deadline_ms }, _) if deadline_ms > END_MS_MAX && !is_whole => {
                return Err(("time", format!("it is {value:?} before its deadline")));
            }
            (Act::Create { deadline_ms }, _) => may_last |= deadline_ms > END_MS_MAX,
            (_, None) => may_last = true,
            (_, Some((_, Value::Integer(1)))) => {
                may_last = true;
                coverage.note("renewals: checked");
                if !is_whole && operation.is_record_kept {
                    return Err((
                        "P18",
                        format!("write {} renewed it, but it is {value:?}", operation.id),
                    ));
                } else if !is_whole {
                    coverage.note("renewals: excused, the renewing replica lost its record");
                }
            }
            _ => {}
        }
    }
    match value {
        Some(value) if !may_last => Err(("P18", format!("it was never renewed, and is {value:?}"))),
        _ => Ok(()),
    }
}

/// Whichever increments have survived the deletes, they expire.
pub(super) fn check_limiter(
    node: &Node,
    operations: &[Operation],
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let Some(value) = value_of(node, &operations[0].key) else { return Ok(()) };
    if value.soonest().is_none() {
        return Err(("P18", format!("the rate limiter never resets: {value:?}")));
    }
    coverage.note("rate limiters: checked");
    Ok(())
}
