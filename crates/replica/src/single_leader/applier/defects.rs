//! The [planted defects](trefoil_clock::defect) that make a follower apply the wrong effects.

use trefoil_clock::defect::Defect;
use trefoil_store::Kind;
use trefoil_store::apply::Record;
use trefoil_store::record::{Edit, Effect};

/// The effects of each record, as the defect changes them.
pub(super) fn spoil(defect: Defect, records: &[Record<'_>]) -> Vec<Vec<u8>> {
    let spoil_one = |record: &Record<'_>| {
        let (mut rest, mut spoiled) = (record.effects, Vec::new());
        loop {
            let before = rest;
            let Ok(effect) = Effect::decode(&mut rest) else { return spoiled };
            spoiled.extend(before[..before.len() - rest.len()].repeat(times(defect, &effect)));
        }
    };
    records.iter().map(spoil_one).collect()
}

fn times(defect: Defect, effect: &Effect<'_>) -> usize {
    let Effect::Edit { edits, creates: false, .. } = effect else { return 1 };
    let has = |is_it: fn(&Edit<'_>) -> bool| edits.iter().any(|edit| is_it(&edit));
    let is_set = edits.kind() == Kind::Set;
    let removes = has(|edit| matches!(edit, Edit::RemoveRange(..)));
    match defect {
        Defect::ListRemovalTwice if removes => 2,
        Defect::ListRemovalLost if removes => 0,
        Defect::FieldDeadlineLost if has(|edit| matches!(edit, Edit::SetUntil(..))) => 0,
        Defect::SetRemovalLost if is_set && has(|edit| matches!(edit, Edit::Remove(_))) => 0,
        Defect::ScoreLost if has(|edit| matches!(edit, Edit::Score(..))) => 0,
        _ => 1,
    }
}
