//! The slots of the changes feed.

use trefoil_replica::feed::change_slots::{SlotState, SlotStatus};

use super::metric::{Metric, Seen, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge(
        "trefoil_changes_slot_state",
        "1 for the slot's current state: ok, at-risk, stalled or lost.",
        |seen, out| {
            let all = SlotState::ALL.map(SlotState::name);
            slots(seen).try_for_each(|it| out.put_state(&[&it.slot.name], &all, it.state.name()))
        },
    )
    .labels(&["slot", "state"]),
    gauge(
        "trefoil_changes_slot_lag",
        "Estimated size of the retained log after the slot's position.",
        |seen, out| slots(seen).try_for_each(|it| out.put_for(&[&it.slot.name], it.lag_bytes)),
    )
    .bytes()
    .labels(&["slot"]),
    gauge(
        "trefoil_changes_slot_lag",
        "Time from the slot's position to the newest record.",
        |seen, out| {
            slots(seen).try_for_each(|it| out.put_for(&[&it.slot.name], seconds(it.lag_ms)))
        },
    )
    .seconds()
    .labels(&["slot"]),
];

/// A follower reports only failing consumers, because it may lack older log that its leader has.
fn slots<'a>(seen: &'a Seen<'_>) -> impl Iterator<Item = &'a SlotStatus> {
    let is_master = seen.status.is_master;
    seen.changes_slots
        .iter()
        .filter(move |it| is_master || it.error.as_deref() == Some(SlotStatus::UNACKNOWLEDGED))
}
