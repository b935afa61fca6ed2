//! Checks one group's history against the order in its final log.

use super::{End, Group, State, Transaction, TransactionId};

/// `order` is the group's final log, and `last` its final state. Returns the first contradiction.
pub(super) fn check(
    group: Group,
    all: &[Transaction],
    order: &[TransactionId],
    last: &State,
) -> Result<(), String> {
    let states = replay(group, all, order)?;
    // State n has rank 2n, and the change that follows it has rank 2n + 1.
    let mut ranks: Vec<_> = order.iter().enumerate().map(|(at, id)| (*id, 2 * at + 1)).collect();
    for (id, transaction) in all.iter().enumerate().filter(|(_, it)| it.group == group) {
        let End::Returned { seen, is_applied, .. } = &transaction.end else { continue };
        let expected = states.get(seen.version);
        let is_true = transaction.change.is_some_and(|it| group.apply(seen, id, it).is_some());
        let fault = if expected != Some(seen) {
            format!("saw a state outside the order, which has {expected:?}")
        } else if *is_applied != is_true {
            "misjudged its condition".to_owned()
        } else if *is_applied && order.get(seen.version) != Some(&id) {
            format!("was acknowledged, but {:?} has its place", order.get(seen.version))
        } else {
            ranks.extend((!is_applied).then_some((id, 2 * seen.version)));
            continue;
        };
        return Err(format!("{} {fault}", describe(all, id)));
    }
    check_real_time(all, &ranks)?;
    match &states[order.len()] {
        expected if expected == last => Ok(()),
        expected => Err(format!("the data ends as {last:?}, but the order gives {expected:?}")),
    }
}

/// The states before, between and after the transactions that have taken effect.
fn replay(
    group: Group,
    all: &[Transaction],
    order: &[TransactionId],
) -> Result<Vec<State>, String> {
    let mut states = vec![group.initial_state()];
    for (at, &id) in order.iter().enumerate() {
        let (transaction, before) = (&all[id], &states[at]);
        let after = transaction.change.and_then(|change| group.apply(before, id, change));
        let fault = match (&transaction.end, after) {
            _ if order[..at].contains(&id) => "took effect twice",
            (End::Refused | End::Returned { is_applied: false, .. }, _) => {
                "took effect despite its reply"
            }
            (_, None) => "took effect without its condition",
            (_, Some(after)) => {
                states.push(after);
                continue;
            }
        };
        return Err(format!("{} {fault}, after {before:?}", describe(all, id)));
    }
    Ok(states)
}

/// A transaction in doubt never ends, so it may take effect at any time after it was sent.
fn check_real_time(all: &[Transaction], ranks: &[(TransactionId, usize)]) -> Result<(), String> {
    for &(first, rank) in ranks {
        let End::Returned { at, .. } = all[first].end else { continue };
        if let Some(&(second, _)) = ranks.iter().find(|it| all[it.0].sent_at > at && it.1 < rank) {
            let [first, second] = [first, second].map(|id| describe(all, id));
            return Err(format!("{second} is ordered before {first}, which had already ended"));
        }
    }
    Ok(())
}

fn describe(all: &[Transaction], id: TransactionId) -> String {
    let Transaction { change, host, sent_at, end, .. } = &all[id];
    let action = change.map_or("a read".to_owned(), |change| format!("{change:?}"));
    format!("transaction {id} ({action}, sent to n{host} at {sent_at} µs, {end:?})")
}
