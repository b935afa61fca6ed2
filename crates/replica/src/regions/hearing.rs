//! A link as its listener knows it: what he has asked for, what he was told so far, and what becomes of that.

use trefoil_clock::{Dot, Hlc, Origin, RegionId, Shards, VersionVector};

/// What is asked of the leader of another region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// Who leads here.
    pub origin: Origin,
    /// Regions whose records are to be told as well, a bit for each.
    pub relays: u64,
    /// What is to be told of.
    pub shards: Shards,
    /// What of that lies here.
    pub serves: Shards,
    /// What of that is yet on its way here.
    pub takes: Shards,
    /// So often something had gone that lay here.
    pub(super) departures: u64,
}

impl Wanted {
    /// Whether this is all that is wanted now, and perhaps records of more regions than are.
    #[must_use]
    pub fn includes(self, now: Wanted) -> bool {
        now.relays & !self.relays == 0 && self == Wanted { relays: self.relays, ..now }
    }
}

/// What another region's leader has told so far over a link.
pub struct Hearing {
    pub(super) region: RegionId,
    /// What is told of.
    pub(super) shards: Shards,
    /// What of that is yet on its way here.
    pub(super) takes: Shards,
    /// Nothing counts that is told once more has gone from here.
    pub(super) departures: u64,
    /// What he held with his last record. None: he has not said yet how he stands.
    pub(super) clock: Option<VersionVector>,
    /// Where the clock of each record is put together.
    pub(super) with: VersionVector,
    /// A record that it had and that is not here.
    pub(super) lacks: Option<Lacks>,
}

/// What another region had and is not here.
#[derive(Clone, Copy)]
pub(super) struct Lacks {
    pub(super) record: Dot,
    /// The last record of the same writer that is.
    pub(super) held: Hlc,
    /// Since when that is so, Unix milliseconds.
    pub(super) since_ms: u64,
}

impl Hearing {
    /// Of this region, nothing yet.
    #[must_use]
    pub fn new(region: RegionId, asked: Wanted) -> Hearing {
        let Wanted { shards, takes, departures, .. } = asked;
        Hearing {
            region,
            shards,
            takes,
            departures,
            clock: None,
            with: VersionVector::default(),
            lacks: None,
        }
    }
}

/// What became of what was heard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Heard {
    /// All is merged.
    All,
    /// A part is: go on at once.
    More,
    /// The next record has to wait: for another region's, for a gate, or for the log.
    NotYet,
    /// The time of the next record is yet to come, or writes are held up: by CLIENT PAUSE, or because another node is about to
    /// lead, or may already.
    Paused,
    /// This node does not lead its region.
    NotLeading,
    /// The region has lost records that it had told others it holds. Who wrote them is forgotten, so what it writes can't be
    /// merged any more.
    Lost,
}
