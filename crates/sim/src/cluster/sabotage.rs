//! Defects that are built into the world around the cores, to see that the checkers find them.

use std::sync::Arc;

use trefoil_store::Kind;
use trefoil_store::record::{Edit, Effect};

use super::record::Record;

/// A defect. The cores are never changed: messages, actions and answers are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Defect {
    /// None.
    None,
    /// Followers say that they synced what they only received.
    AckBeforeFlush,
    /// Leaders answer reads without waiting until what they show is committed.
    ReadPassesGate,
    /// Leaders under `async` answer writes without waiting for their own log.
    ReplyBeforeWrite,
    /// Old links stay open, and what comes over them is taken as if of the present epoch.
    OldEpochAccepted,
    /// The record before the first one of an Append is not compared.
    PreviousNotChecked,
    /// A dirty leader goes on in its old epoch.
    OldEpochContinued,
    /// A snapshot counts as valid, and frees the log, before the log is flushed to its end.
    SnapshotBeforeFlush,
    /// What a session saw is forgotten when it reconnects.
    SessionForgotten,
    /// Acknowledgements of followers count that are no members by what is written down.
    NonMemberCounts,
    /// Followers serve reads before they know that what they replayed is committed.
    ServesBeforeReady,
    /// Diverged tails are cut without being archived.
    CutWithoutArchive,
    /// Followers pass over what takes values out of lists.
    ListRemovalLost,
    /// Followers take values out of lists twice.
    ListRemovalTwice,
    /// Followers pass over fields of hashes that are to expire.
    FieldDeadlineLost,
    /// Followers pass over what takes members out of sets.
    SetRemovalLost,
    /// Followers pass over new scores of members that are there.
    ScoreLost,
    /// Leaders do not look at their lease before replies leave.
    LeaseNotChecked,
    /// A node that can't lead in the epoch that it was granted begins the next one by itself.
    EpochMinted,
    /// A change of the electable set, or of the rule, counts before it is agreed upon.
    ElectableEarly,
    /// The next epoch is granted without waiting until the old lease is over.
    GrantWithoutWait,
    /// A new leader writes no record of its epoch, and commits without one.
    NoBarrier,
    /// What consensus must not forget counts as synced before it is.
    VoteNotSynced,
    /// It is never agreed upon who has what of the control log, so old copies of disks are taken for new.
    OldCopyTrusted,
    /// A leader that waits for nobody goes on however far its followers are behind.
    LossUnbounded,
}

impl Defect {
    /// Those that show where nodes agree on the leader.
    pub const HEALING: [Defect; 8] = [
        Defect::LeaseNotChecked,
        Defect::EpochMinted,
        Defect::ElectableEarly,
        Defect::GrantWithoutWait,
        Defect::NoBarrier,
        Defect::VoteNotSynced,
        Defect::OldCopyTrusted,
        Defect::LossUnbounded,
    ];

    /// All but none of those that show where a person sets the leader.
    pub const ALL: [Defect; 16] = [
        Defect::AckBeforeFlush,
        Defect::ReadPassesGate,
        Defect::ReplyBeforeWrite,
        Defect::OldEpochAccepted,
        Defect::PreviousNotChecked,
        Defect::OldEpochContinued,
        Defect::SnapshotBeforeFlush,
        Defect::SessionForgotten,
        Defect::NonMemberCounts,
        Defect::ServesBeforeReady,
        Defect::CutWithoutArchive,
        Defect::ListRemovalLost,
        Defect::ListRemovalTwice,
        Defect::FieldDeadlineLost,
        Defect::SetRemovalLost,
        Defect::ScoreLost,
    ];

    /// What a follower makes of a record.
    pub(crate) fn spoil(self, record: &mut Record) {
        let (effects, mut rest) = (Arc::clone(&record.effects), &*record.effects);
        let mut spoilt = Vec::new();
        while !rest.is_empty() {
            let start = effects.len() - rest.len();
            let effect = Effect::decode(&mut rest).expect("the store wrote it");
            let bytes = &effects[start..effects.len() - rest.len()];
            spoilt.extend(std::iter::repeat_n(bytes, self.times(&effect)).flatten());
        }
        if spoilt != *effects {
            record.effects = spoilt.into();
        }
    }

    /// How often a follower applies an effect.
    fn times(self, effect: &Effect<'_>) -> usize {
        let Effect::Edit { edits, creates: false, .. } = effect else { return 1 };
        let has = |is_it: fn(&Edit<'_>) -> bool| edits.iter().any(|edit| is_it(&edit));
        let is_set = edits.kind() == Kind::Set;
        let removes = has(|edit| matches!(edit, Edit::RemoveRange(..)));
        match self {
            Defect::ListRemovalTwice if removes => 2,
            Defect::ListRemovalLost if removes => 0,
            Defect::FieldDeadlineLost if has(|edit| matches!(edit, Edit::SetUntil(..))) => 0,
            Defect::SetRemovalLost if is_set && has(|edit| matches!(edit, Edit::Remove(_))) => 0,
            Defect::ScoreLost if has(|edit| matches!(edit, Edit::Score(..))) => 0,
            _ => 1,
        }
    }
}
