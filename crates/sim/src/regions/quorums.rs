//! Quorum clients. A read returns the last write that was acknowledged before it began, or a later
//! one (P14).
//!
//! They all write and read one string. Both first wait until a majority has told what it held; a
//! write is acknowledged once a majority holds it.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, Lsn};
use trefoil_replica::WriteQuorum;

use super::region::{Region, steady_ms};
use super::sabotage::Defect;
use crate::data::{Line, Shown};
use crate::rng::Rng;

const DB: u8 = 0;
pub(super) const REGISTER: &str = "register";

/// The quorum reads and writes of one register, and the history needed to check them.
#[derive(Default, Debug)]
pub(super) struct Quorums {
    waiting: Vec<Waiting>,
    written: Vec<Written>,
    /// The latest write that was acknowledged.
    acknowledged: Option<Dot>,
    /// The node that has just acknowledged a write.
    pub(super) acknowledged_by: Option<usize>,
    /// Of all writes.
    dots: BTreeMap<Vec<u8>, Dot>,
    /// Reads that were compared with what was acknowledged.
    pub(super) reads: u64,
    /// Commands that did not have to ask.
    pub(super) leased: u64,
    /// A read may miss a write, but none is lost.
    is_sloppy: bool,
    /// Clients write nearly always there, so that the others promise it to show nothing that it
    /// lacks.
    writer: Option<usize>,
    defect: Defect,
}

/// Somebody has asked a replica, which asks others.
#[derive(Debug)]
struct Waiting {
    region: usize,
    question: u64,
    writes: bool,
    /// What was acknowledged when he came.
    least: Option<Dot>,
}

/// A write that is not acknowledged, or one that was read, and the reply waits.
#[derive(Debug)]
struct Written {
    region: usize,
    lsn: Lsn,
    dot: Dot,
}

impl Quorums {
    pub(super) fn new(is_sloppy: bool, writer: Option<usize>, defect: Defect) -> Quorums {
        let is_sloppy = is_sloppy && defect != Defect::HintsCount;
        Quorums { is_sloppy, writer, defect, ..Quorums::default() }
    }

    /// So many replicas take part, this one included, besides those that a shard has too many while
    /// it moves.
    fn needed(&self, region: &Region) -> usize {
        let needed = usize::from(region.majority());
        match self.defect {
            Defect::CountsOneSet => {
                let shard = region.shard_of(REGISTER).iter().next().expect("it has one");
                needed - region.regions().quorum.surplus(shard).min(needed - 2)
            }
            _ => needed,
        }
    }

    /// A client comes to a replica.
    pub(super) fn begin(&mut self, at: usize, region: &Region, rng: &mut Rng) {
        // Who has come since is to be noticed by those who rely on the others.
        let is_writer = self.writer.is_none_or(|writer| writer == at) || region.place.joins;
        let writes = rng.one_in(if is_writer { 2 } else { 30 });
        let shard = region.shard_of(REGISTER);
        let (question, _) = region.regions().quorum.request_barrier(region.majority(), shard);
        let is_blind = match self.defect {
            Defect::WritesBlindly => writes,
            Defect::ReadsBlindly => !writes,
            _ => false,
        };
        let question = if is_blind { 0 } else { question };
        self.waiting.push(Waiting { region: at, question, writes, least: self.acknowledged });
    }

    /// A replica is gone, and with it whoever waited there.
    pub(super) fn on_crash(&mut self, region: usize) {
        self.waiting.retain(|waiting| waiting.region != region);
        self.written.retain(|written| written.region != region);
    }

    /// Serves who has waited for long enough.
    pub(super) fn go_on(&mut self, regions: &mut [Region], rng: &mut Rng) -> Result<(), String> {
        for waiting in std::mem::take(&mut self.waiting) {
            let region = &mut regions[waiting.region];
            if !region.has(REGISTER) {
                // It is sent to somebody who has it.
                continue;
            }
            let (needed, shard) = (self.needed(region), region.shard_of(REGISTER));
            let quorum = &region.regions().quorum;
            let is_answered = quorum.answered(needed, shard) >= waiting.question;
            let is_leased = !is_answered && quorum.is_leased(needed, shard, steady_ms());
            self.leased += u64::from(is_leased);
            if !is_answered && !is_leased {
                self.waiting.push(waiting);
            } else if waiting.writes {
                self.write(&waiting, region, rng)?;
            } else {
                self.read(&waiting, region)?;
            }
        }
        for written in std::mem::take(&mut self.written) {
            if !self.is_held(&written, &regions[written.region]) {
                self.written.push(written);
            } else if !self.is_sloppy && Some(written.dot) > self.acknowledged {
                self.acknowledged = Some(written.dot);
                self.acknowledged_by = Some(written.region);
            }
        }
        Ok(())
    }

    fn is_held(&self, written: &Written, region: &Region) -> bool {
        let shards = region.shard_of(REGISTER);
        let held = match self.defect {
            Defect::CountsOneSet => region.regions().quorum.held(self.needed(region), shards),
            _ => region.node().replica.released_by(Some(WriteQuorum {
                word: None,
                shards: Some(shards),
                term: None,
            })),
        };
        held >= written.lsn
    }

    fn write(
        &mut self,
        waiting: &Waiting,
        region: &mut Region,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let (now_ms, name) = (region.now_ms(), format!("value-{}", self.dots.len()));
        if region.life().refuses() {
            return Ok(());
        }
        region.regions().quorum.on_write(region.shard_of(REGISTER), steady_ms());
        let line = Line::new(format!("SET {REGISTER} {name}"));
        let Some(lsn) = region.life().run(now_ms, DB, &[line], rng) else { return Ok(()) };
        let keyspace = &region.node().replica.keyspace;
        let origin = keyspace.standing().expect("a region").origin;
        let dot = Dot { stamp: keyspace.sequencer().last().hlc, origin };
        self.dots.insert(name.into_bytes(), dot);
        self.written.push(Written { region: waiting.region, lsn, dot });
        match Some(dot) < waiting.least {
            true => Err(format!("{dot:?} is to replace {:?}, and is older", waiting.least)),
            false => Ok(()),
        }
    }

    fn read(&mut self, waiting: &Waiting, region: &Region) -> Result<(), String> {
        let shown = Shown::of(&region.node().replica.keyspace, DB, REGISTER.as_bytes());
        let seen = shown.and_then(|shown| self.dots.get(&shown.names()[0]).copied());
        self.reads += u64::from(waiting.least.is_some());
        if let Some(dot) = seen {
            // Once the reply has left everybody is to see that, or something later.
            let lsn = region.node().replica.keyspace.sequencer().last_lsn();
            self.written.push(Written { region: waiting.region, lsn, dot });
        }
        match seen < waiting.least {
            true => Err(format!("P14: {seen:?} is read, {:?} was acknowledged", waiting.least)),
            false => Ok(()),
        }
    }

    /// Whether everybody has his answer.
    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.written.is_empty()
    }
}
