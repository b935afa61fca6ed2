//! Defects that are built in, to see that the checkers find them. They stand where regions talk to
//! each other.

use trefoil_clock::{Dot, Hlc, Shards, VersionVector, defect};
use trefoil_store::crdt::{clock_of_bytes, clock_to_bytes};
use trefoil_store::record::{Effect, Note, Scope};

use super::link::Told;
use super::region::Region;

/// A deliberate defect in replication between regions, which the checkers must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Defect {
    /// None.
    #[default]
    None,
    /// Only stamps decide: who writes over something, or removes it, is not known to have seen it.
    SeesNothing,
    /// Who removes something is taken to have seen all that the hearer has.
    SeesAll,
    /// A record is merged before those that its writer had seen.
    Overtakes,
    /// An addition is told twice, as if made twice.
    CountsTwice,
    /// A link goes on one record too late.
    ResumesTooLate,
    /// Who has taken over a state takes it for as new as its last stripe.
    HoldsTheEnd,
    /// A region that has lost records goes on to number them as before.
    OriginReused,
    /// A question is answered before all was told that was held.
    AnswersUnasked,
    /// A region says that it holds what it has not merged.
    HoldsUnheard,
    /// The same of what is not on its disk.
    HoldsInMemory,
    /// Who writes does not ask what is there.
    WritesBlindly,
    /// Who reads does not ask: the first answer is taken, also that there is nothing.
    ReadsBlindly,
    /// What others keep for a replica that is away counts as if it had it.
    HintsCount,
    /// A region that has lost its disk comes back as itself.
    IdentityReused,
    /// While a shard moves as many replicas are asked as when it lies still, not more than half of
    /// the old and the new ones together.
    CountsOneSet,
    /// Who asks relies on answers to last that nobody has promised to.
    LeasesUnpromised,
    /// Replies show merged records without waiting for the holders of read leases to have them.
    MergedUnowed,
    /// An expiry is replicated as a plain delete, which no renewal reverses.
    ExpiryIsFinal,
    /// Edits that were concurrent with the delete of their document stay visible.
    OrphansKept,
}

impl Defect {
    /// All that are defects.
    pub const ALL: [Defect; 19] = [
        Defect::SeesNothing,
        Defect::SeesAll,
        Defect::Overtakes,
        Defect::CountsTwice,
        Defect::ResumesTooLate,
        Defect::HoldsTheEnd,
        Defect::OriginReused,
        Defect::AnswersUnasked,
        Defect::HoldsUnheard,
        Defect::HoldsInMemory,
        Defect::WritesBlindly,
        Defect::ReadsBlindly,
        Defect::HintsCount,
        Defect::IdentityReused,
        Defect::CountsOneSet,
        Defect::LeasesUnpromised,
        Defect::MergedUnowed,
        Defect::ExpiryIsFinal,
        Defect::OrphansKept,
    ];

    /// Whether clients edit documents. They would only slow down the search for the other defects.
    pub(super) fn has_editors(self) -> bool {
        matches!(self, Defect::None | Defect::OrphansKept)
    }

    /// Sets this thread's defect in the production code.
    pub(super) fn plant(self) {
        defect::plant((self == Defect::OrphansKept).then_some(defect::Defect::OrphansKept));
    }

    /// Whether only clients notice that need several replicas.
    pub(super) fn is_of_quorums(self) -> bool {
        use Defect::{AnswersUnasked, HoldsInMemory, HoldsUnheard, ReadsBlindly, WritesBlindly};
        matches!(self, AnswersUnasked | HoldsUnheard | HoldsInMemory | WritesBlindly | ReadsBlindly)
            || matches!(self, Defect::HintsCount | Defect::CountsOneSet)
            || self.is_of_leases()
    }

    /// Whether only clients notice that rely on what others have promised.
    pub(super) fn is_of_leases(self) -> bool {
        matches!(self, Defect::LeasesUnpromised | Defect::MergedUnowed)
    }
}

/// What is told with this defect.
pub(super) fn spoil(
    defect: Defect,
    effects: Vec<u8>,
    told: &mut Told,
    (from, to): (&Region, &Region),
) -> Vec<u8> {
    if defect.has_editors() || defect.is_of_quorums() {
        return effects;
    }
    let (mut rest, mut out) = (&effects[..], Vec::new());
    while !rest.is_empty() {
        let Ok(Effect::Note(note)) = Effect::decode(&mut rest) else {
            unreachable!("only notes are told")
        };
        match note {
            Note::Progress { clock, .. } if told.clock.is_none() => {
                told.clock = clock_of_bytes(clock).ok();
                note.encode(&mut out);
            }
            Note::Holds { .. } if defect == Defect::HoldsTheEnd => {
                Note::Holds { clock: &clock_to_bytes(&from.clock()) }.encode(&mut out);
            }
            Note::Merged { dot, clock: [], effects } => {
                let clock = told.clock.get_or_insert_default();
                clock.advance(dot);
                if !effects.is_empty() {
                    told.records += 1;
                    tell(defect, (dot, effects), (told, to), &mut out);
                } else {
                    note.encode(&mut out);
                }
            }
            _ => note.encode(&mut out),
        }
    }
    out
}

/// Tells a record of who speaks.
fn tell(
    defect: Defect,
    (dot, effects): (Dot, &[u8]),
    (told, to): (&Told, &Region),
    out: &mut Vec<u8>,
) {
    let theirs = told.clock.clone().unwrap_or_default();
    let mut tell = |dot, clock: Option<VersionVector>, effects: &[u8]| {
        let clock = clock.map(|clock| clock_to_bytes(&clock)).unwrap_or_default();
        Note::Merged { dot, clock: &clock, effects }.encode(out);
    };
    let with = |mut clock: VersionVector| {
        clock.advance(dot);
        Some(clock)
    };
    match defect {
        Defect::SeesNothing => {
            tell(dot, with(to.node().replica.keyspace.held_by_all(Shards::ALL)), effects);
        }
        Defect::SeesAll => {
            let mut clock = to.clock();
            clock.join(&theirs);
            tell(dot, with(clock), effects);
        }
        Defect::Overtakes => {
            let mut clock = theirs;
            clock.meet(&to.clock(), Shards::ALL);
            tell(dot, with(clock), effects);
        }
        Defect::ResumesTooLate if told.records == 1 => {}
        Defect::ExpiryIsFinal => tell(dot, None, &without_expiry_notes(effects)),
        Defect::CountsTwice => {
            tell(dot, None, effects);
            if let Some(again) = counted_again(effects) {
                tell(Dot { stamp: Hlc(dot.stamp.0 + 1), ..dot }, None, &again);
            }
        }
        _ => tell(dot, None, effects),
    }
}

fn without_expiry_notes(mut effects: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    while let Ok(effect) = Effect::decode(&mut effects) {
        if !matches!(effect, Effect::Note(Note::Detail { scope: Scope::Expiry, .. })) {
            effect.encode(&mut out);
        }
    }
    out
}

/// The same additions, as if they were others. None: there are none.
fn counted_again(mut effects: &[u8]) -> Option<Vec<u8>> {
    let (mut out, mut has_sums) = (Vec::new(), false);
    while !effects.is_empty() {
        let effect = Effect::decode(&mut effects).ok()?;
        match effect {
            Effect::Note(Note::Detail { table, key, place, scope, sums }) if !sums.is_empty() => {
                let mut sums = sums.to_vec();
                // Behind the origin stands when the first one was made.
                let stamp = sums.iter().position(|byte| *byte < 0x80)? + 1;
                sums[stamp] ^= 1;
                has_sums = true;
                Note::Detail { table, key, place, scope, sums: &sums }.encode(&mut out);
            }
            _ => effect.encode(&mut out),
        }
    }
    has_sums.then_some(out)
}
