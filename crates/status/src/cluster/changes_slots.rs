//! The slots of the changes feed across the cluster, and their alerts.
//!
//! Only leaders count, because a follower that has joined recently may lack older log. The
//! exception is a failing consumer, which only the node that it reads from can see.

use trefoil_clock::SortedMap;
use trefoil_replica::feed::change_slots::{SlotState, SlotStatus};
use trefoil_wire::refusal::Code;

use super::alerts::{Found, Health, Kind};
use super::group::Group;
use super::incidents::Part;
use crate::answer::Answer;
use crate::report::ChangesSlot;
use crate::text::{bytes, span};

/// The errors that stall a slot while other nodes are away.
const OUTAGE_ERRORS: [Code; 5] =
    [Code::TryAgain, Code::MasterDown, Code::NoQuorum, Code::NoReplicas, Code::Unknown];

impl ChangesSlot {
    /// `None` if the state is unknown, or has a name from a later release.
    fn known_state(&self) -> Option<SlotState> {
        SlotState::ALL.into_iter().find(|state| state.name() == self.state)
    }

    fn has_failing_consumer(&self) -> bool {
        self.error.as_deref() == Some(SlotStatus::UNACKNOWLEDGED)
    }

    /// Combines two leaders' views of one slot.
    fn worst(self, other: ChangesSlot) -> ChangesSlot {
        let (lag_bytes, lag_ms) =
            (self.lag_bytes.max(other.lag_bytes), self.lag_ms.max(other.lag_ms));
        // The appending node knows the cause. The others only see that the slot does not advance.
        let has_cause = |it: &ChangesSlot| it.error.iter().any(|it| !Code::TryAgain.begins(it));
        let rank = |it: &ChangesSlot| (it.known_state(), has_cause(it), it.lag_bytes);
        let worse = if rank(&other) > rank(&self) { other } else { self };
        ChangesSlot { lag_bytes, lag_ms, ..worse }
    }
}

/// Each slot with its worst state and lag on the leaders that have answered.
pub(super) fn changes_slots(groups: &[Group], answers: &[&Answer]) -> Vec<ChangesSlot> {
    let leaders = Vec::from_iter(groups.iter().filter_map(|group| {
        let is_leader = |it: &&&Answer| it.trouble.is_none() && it.node() == group.leader;
        Some((group, answers.iter().find(is_leader).filter(|it| it.is_master())?))
    }));
    let mut found: SortedMap<&str, ChangesSlot> = SortedMap::new();
    for (group, leader) in &leaders {
        for row in &leader.report.changes_slots {
            let view = ChangesSlot { group: Some(group.title().into()), ..row.clone() };
            let slot = match found.remove(row.name.as_str()) {
                Some(earlier) => earlier.worst(view),
                None => view,
            };
            found.insert(&row.name, slot);
        }
    }
    let reachable = answers.iter().filter(|answer| answer.trouble.is_none());
    for row in reachable.flat_map(|answer| &answer.report.changes_slots) {
        if let Some(slot) = found.get_mut(row.name.as_str())
            && row.has_failing_consumer()
            && slot.known_state() < row.known_state()
        {
            (slot.state, slot.error) = (row.state.clone(), row.error.clone());
        }
    }
    if leaders.is_empty() {
        for row in answers.iter().flat_map(|answer| &answer.report.changes_slots) {
            let state = "unknown".into();
            let slot = ChangesSlot { state, lag_bytes: None, lag_ms: None, ..row.clone() };
            found.insert(&row.name, slot);
        }
    }
    found.into_values().collect()
}

pub(super) fn about_changes_slots(slots: &[ChangesSlot], groups: &[Group], found: &mut Found) {
    for slot in slots {
        let Some(group) = groups.iter().find(|it| Some(it.title()) == slot.group.as_deref()) else {
            continue;
        };
        let name = &slot.name;
        let place = if groups.len() > 1 { format!(" in {}", group.name) } else { String::new() };
        let cause = slot.error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
        let (kind, text, advice) = match slot.known_state() {
            Some(SlotState::AtRisk) => (
                Kind::ChangesSlotAtRisk,
                format!(
                    "changes slot {name} lags by {} ({}){place}, more than half of changes-max-retained-log",
                    bytes(slot.lag_bytes.unwrap_or(0)),
                    span(slot.lag_ms.unwrap_or(0)),
                ),
                format!(
                    "{}, raise changes-max-retained-log, or if it is unused: CHANGES SLOT DROP {name}",
                    match slot.into {
                        Some(_) => "check that its stream can be written",
                        None => "make its consumer read and acknowledge",
                    }
                ),
            ),
            Some(SlotState::Stalled) => (
                Kind::ChangesSlotStalled,
                format!("changes slot {name} cannot deliver{place}{cause}"),
                format!(
                    "{} before it lags by changes-max-retained-log, or if it is unused: CHANGES SLOT DROP {name}",
                    match slot.has_failing_consumer() {
                        true => "fix the error in its consumer's log",
                        false => "remove the cause",
                    }
                ),
            ),
            Some(SlotState::Lost) => (
                Kind::ChangesSlotLost,
                format!(
                    "changes slot {name} is lost: the log{place} no longer continues from its position{cause}"
                ),
                format!(
                    "run CHANGES SLOT DROP {name}; to resume, discard the consumer's copy and create the slot again with SNAPSHOT"
                ),
            ),
            Some(SlotState::Ok) | None => continue,
        };
        found.at(&group.address).add_verbatim(kind, Health::Degraded, text, advice);
        let error = slot.error.as_deref().unwrap_or_default();
        if kind == Kind::ChangesSlotStalled && OUTAGE_ERRORS.iter().any(|it| it.is_cause_of(error))
        {
            found.counts_as(Part::Symptom);
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_wire::resp::client::Value;

    use super::*;
    use crate::answer::Contact;

    fn id(node: u8) -> String {
        format!("{node:032x}")
    }

    /// The report of a node with one slot, given as its name, state, lag in bytes and lag in time.
    fn answer(node: u8, role: &str, slot: Option<[&str; 4]>) -> Answer {
        let info = format!("role:{role}\r\ntrefoil_node:{}\r\n", id(node));
        let mut reply = vec![Value::bulk("info"), Value::bulk(info.as_str())];
        if let Some([name, state, size, ms]) = slot {
            let words = ["name", name, "state", state, "lag-bytes", size, "lag-ms", ms, "new", "x"];
            let row = Value::Array(words.map(Value::bulk).into());
            reply.extend([Value::bulk("changes-slots"), Value::Array(vec![row])]);
        }
        Answer::new(Contact::default(), &Value::Array(reply))
    }

    /// The slots and alerts of a cluster in which nodes 1 and 2 lead a group each.
    fn combine(answers: &[Answer]) -> (Vec<ChangesSlot>, Found) {
        let groups = [("eu", 1), ("us", 2)].map(|(name, leader)| Group {
            name: name.into(),
            leader: Some(id(leader)),
            address: format!("{name}:1"),
            ..Group::default()
        });
        let (slots, mut found) =
            (changes_slots(&groups, &Vec::from_iter(answers)), Found::default());
        about_changes_slots(&slots, &groups, &mut found);
        (slots, found)
    }

    #[test]
    fn a_slots_alert_does_not_stand_in_for_that_of_an_outage() {
        for state in ["at-risk", "stalled", "lost"] {
            let (_, mut found) = combine(&[answer(1, "master", Some(["s", state, "1", "1"]))]);
            let mut alert = found.alerts.remove(0);
            assert!(!alert.admits_outage());
            (alert.kind, alert.health) = (Kind::NoLeader, Health::Down);
            assert!(alert.admits_outage());
        }
    }

    #[test]
    fn the_worst_leader_counts_and_followers_do_not() {
        let (slots, found) = combine(&[
            answer(3, "slave", Some(["s", "lost", "9000", "9000"])),
            answer(1, "master", Some(["s", "ok", "10", "700"])),
            answer(2, "master", Some(["s", "at-risk", "2000", "5"])),
        ]);
        let expected = ChangesSlot {
            name: "s".into(),
            state: "at-risk".into(),
            lag_bytes: Some(2_000),
            lag_ms: Some(700),
            group: Some("us".into()),
            ..ChangesSlot::default()
        };
        assert_eq!(slots, [expected]);
        let [alert] = &found.alerts[..] else { panic!("{:?}", found.alerts) };
        assert_eq!((alert.kind, alert.health), (Kind::ChangesSlotAtRisk, Health::Degraded));
        assert!(alert.text.contains("slot s lags by 2.0 KiB (700 ms) in us"), "{}", alert.text);
        assert_eq!(alert.command, "redis-cli -h us -p 1 CHANGES SLOT LIST");
    }

    #[test]
    fn a_lost_slot_is_named_in_full_although_another_leader_reports_no_slots() {
        let name = id(0xab);
        let lost = answer(1, "master", Some([&name, "lost", "0", "0"]));
        let (_, found) = combine(&[lost, answer(2, "master", None)]);
        let [alert] = &found.alerts[..] else { panic!("{:?}", found.alerts) };
        assert_eq!(alert.kind, Kind::ChangesSlotLost);
        assert!(alert.text.contains(&name) && alert.advice.contains(&format!("DROP {name}")));
    }

    #[test]
    fn a_followers_slot_is_listed_only_while_no_leader_answers() {
        let follower = answer(3, "slave", Some(["s", "lost", "1", "1"]));
        let (slots, found) = combine(std::slice::from_ref(&follower));
        let unknown =
            ChangesSlot { name: "s".into(), state: "unknown".into(), ..ChangesSlot::default() };
        assert_eq!((slots, found.alerts), (vec![unknown], Vec::new()));
        assert_eq!(combine(&[follower, answer(1, "master", None)]).0, []);
    }
}
