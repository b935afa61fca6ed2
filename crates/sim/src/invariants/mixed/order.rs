//! The search for a serial order of one key's writes.
//!
//! The order must give each ordered write its reply, and end with the key's final value. It must
//! keep the real-time order among the ordered writes, and among the writes of each region. A plain
//! write may otherwise take any place, since other regions learn of it late.

use std::collections::BTreeSet;

use trefoil_check::{Action, End, Reply};

use super::{Write, amount_of};

/// A set of writes, with one bit for each index.
type Set = u32;

impl Write {
    fn is_ordered(&self) -> bool {
        matches!(self.operation.action, Action::Add(_))
    }

    /// The value that an ordered write has returned.
    fn result(&self) -> Option<i64> {
        match self.operation.reply()? {
            Reply::Number(sum) => Some(*sum),
            _ => None,
        }
    }

    /// Whether it has to take effect before a write that was sent after it.
    fn precedes(&self, later: &Write) -> bool {
        let (own, other) = (&self.operation, &later.operation);
        let Some(returned_us) = own.returned_us() else { return false };
        if own.client == other.client && own.invoked_us == other.invoked_us {
            return true;
        }
        let is_seen = self.region == later.region || (self.is_ordered() && later.is_ordered());
        is_seen && returned_us < other.invoked_us
    }
}

/// Whether a plain and an ordered write have succeeded, and neither has to precede the other.
pub(super) fn has_race(writes: &[Write]) -> bool {
    let answered = Vec::from_iter(writes.iter().filter(|it| it.operation.reply().is_some()));
    answered.iter().enumerate().any(|(index, later)| {
        let mut earlier = answered[..index].iter();
        earlier.any(|it| it.is_ordered() != later.is_ordered() && !it.precedes(later))
    })
}

/// Whether the writes, which are in the order of their requests, have a serial order.
pub(super) fn exists(writes: &[Write], final_value: i64) -> bool {
    let set_of = |is_member: &dyn Fn(usize) -> bool| -> Set {
        (0..writes.len()).filter(|index| is_member(*index)).map(|index| 1 << index).sum()
    };
    let shown = writes.iter().filter_map(Write::result).fold(final_value, |all, it| all | it);
    let required = set_of(&|index| writes[index].operation.reply().is_some());
    // Without a reply, a write that no value shows explains nothing, unless it is a delete.
    let optional = set_of(&|index| {
        let operation = &writes[index].operation;
        operation.end == End::Unknown
            && (operation.action == Action::Delete || shown & amount_of(index) != 0)
    });
    let predecessors_of =
        |later: usize| set_of(&|index| index < later && writes[index].precedes(&writes[later]));
    let predecessors = Vec::from_iter((0..writes.len()).map(predecessors_of));

    let mut visited = BTreeSet::<(Set, i64)>::new();
    let mut unexplored = vec![(0, 0)];
    while let Some((done, value)) = unexplored.pop() {
        if required & !done == 0 && value == final_value {
            return true;
        }
        let candidates = (required | optional) & !done;
        for (index, write) in writes.iter().enumerate() {
            if candidates & (1 << index) == 0 || predecessors[index] & !done != 0 {
                continue;
            }
            let new_value = match write.operation.action {
                Action::Delete => 0,
                Action::Add(amount) => value + amount,
                _ => amount_of(index),
            };
            let state = (done | 1 << index, new_value);
            if write.result().is_none_or(|result| result == new_value) && visited.insert(state) {
                unexplored.push(state);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use trefoil_clock::ShardId;

    use super::super::MixedHistory;
    use super::*;

    /// Each word is a write that ends before the next: its region, then `s` for SET, `d` for DEL,
    /// or `+` and the reply of an increment. `?` stands for no reply, and `!` for a refusal.
    fn has_order(words: &str, final_value: i64) -> bool {
        let mut history = MixedHistory::default();
        for (index, word) in words.split(' ').enumerate() {
            let (now, region) = (2 * index as u64, ShardId(word.as_bytes()[0].into()));
            let action = match &word[1..2] {
                "s" => Action::Set(amount_of(index).to_string()),
                "d" => Action::Delete,
                _ => Action::Add(amount_of(index)),
            };
            let reply = word[2..].parse().map_or(Reply::Done, Reply::Number);
            let end = match &word[2..] {
                "?" => End::Unknown,
                "!" => End::Refused,
                _ => End::Returned { at_us: now + 1, reply },
            };
            history.begin(now, index, (0, region), "key", action);
            history.end("key", index, end);
        }
        exists(&history.writes["key"], final_value)
    }

    #[test]
    fn only_a_serial_order_explains_the_replies_and_the_final_value() {
        for (words, valid, invalid) in [
            // A SET wins over the increment that has not seen it, and is not added to it.
            ("as b+4", &[1][..], &[0, 4, 5][..]),
            // The increment has seen it.
            ("as b+5", &[5], &[1]),
            // A delete removes its region's SET, and so the increment that was built on that.
            ("as ad b+17", &[0], &[17]),
            ("as ad b+16", &[0, 16], &[1]),
            // An ordered write sees the earlier ordered ones, and the plain ones of its region.
            ("a+1 b+4", &[], &[1, 4, 5]),
            ("as a+4", &[], &[1, 4]),
            ("a+1 ad", &[0], &[1]),
            ("a+? a+!", &[0, 1], &[2, 4, 5]),
            ("as ad?", &[0, 1], &[]),
        ] {
            assert!(valid.iter().all(|value| has_order(words, *value)), "{words}");
            assert!(!invalid.iter().any(|value| has_order(words, *value)), "{words}");
        }
    }
}
