//! Decides which blocks of an update a document takes, and in what order.
//!
//! Invariant: yrs gets a block once, after everything that the block refers to. It therefore never
//! holds pending blocks, and a document's state vector describes its content exactly.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::DEPTH_MAX;
use crate::update::{Block, Content, Id, Parent, Update};

/// What admission knows about the blocks of a document.
#[derive(Default)]
pub(crate) struct Outline {
    /// The state vector.
    pub(crate) clocks: BTreeMap<u64, u32>,
    /// Runs of units within nested types: their end, and an upper bound for their depth.
    depths: BTreeMap<Id, (u32, u8)>,
    /// The units that are shared types.
    types: BTreeSet<Id>,
}

/// The part of an update that is new and has its dependencies.
pub(crate) struct Plan {
    /// Indexes of blocks, in causal order. Each run has one client.
    pub(crate) runs: Vec<Range<usize>>,
    /// The same blocks, as one range for each client.
    pub(crate) sections: Vec<Range<usize>>,
    /// Nothing was left out for a missing dependency.
    pub(crate) is_complete: bool,
    /// A block was nested too deeply, and has lost its content.
    pub(crate) is_too_deep: bool,
    added: Outline,
}

impl Outline {
    pub(crate) fn clock(&self, client: u64) -> u32 {
        self.clocks.get(&client).copied().unwrap_or(0)
    }

    pub(crate) fn memory(&self) -> usize {
        160 * self.clocks.len() + 40 * self.depths.len() + 24 * self.types.len()
    }

    /// Plans an update, and cuts its blocks and deletions to fit.
    pub(crate) fn plan(&self, update: &mut Update<'_>) -> Plan {
        let mut planner = Planner { known: self, added: Outline::default(), is_too_deep: false };
        let mut sections: Vec<_> =
            update.sections.iter().map(|it| self.skip_known(&mut update.blocks, it)).collect();
        let mut runs = Vec::new();
        let mut ready: Vec<usize> = (0..sections.len()).collect();
        // Sections, by the unit that their next block needs.
        let mut waiting = BTreeSet::<(Id, usize)>::new();
        while let Some(at) = ready.pop() {
            let (start, end) = (sections[at].end, update.sections[at].end);
            let (count, needed) = planner.admit(&mut update.blocks[start..end]);
            waiting.extend(needed.map(|id| (id, at)));
            if count > 0 {
                sections[at].end += count;
                runs.push(start..start + count);
                let client = update.blocks[start].id.client;
                let reached = |clock| (Id { client, clock }, 0);
                let woken =
                    waiting.extract_if(reached(0)..reached(planner.clock(client)), |_| true);
                ready.extend(woken.map(|(_, at)| at));
            }
        }
        let mut is_complete = sections.iter().zip(&update.sections).all(|(a, b)| a.end == b.end);
        update.deletions.retain_mut(|(client, clocks)| {
            is_complete &= clocks.end <= planner.clock(*client);
            clocks.end = clocks.end.min(planner.clock(*client));
            clocks.start < clocks.end
        });
        sections.retain(|section| !section.is_empty());
        Plan { runs, sections, is_complete, is_too_deep: planner.is_too_deep, added: planner.added }
    }

    /// Records that the blocks of a plan were applied.
    pub(crate) fn extend(&mut self, plan: Plan) {
        self.clocks.extend(plan.added.clocks);
        self.types.extend(plan.added.types);
        for (id, (end, depth)) in plan.added.depths {
            self.add_depth(id, end, depth);
        }
    }

    /// Returns an empty range at the section's first new block, which it cuts if it is known in
    /// part.
    fn skip_known(&self, blocks: &mut [Block<'_>], section: &Range<usize>) -> Range<usize> {
        let blocks = &mut blocks[section.clone()];
        let clock = self.clock(blocks[0].id.client);
        let known = blocks.partition_point(|block| block.end() <= clock);
        if let Some(block) = blocks.get_mut(known).filter(|block| block.id.clock < clock) {
            block.skip(clock - block.id.clock);
        }
        section.start + known..section.start + known
    }

    fn depth(&self, id: Id) -> u8 {
        let run = self.depths.range(..=id).next_back();
        let run = run.filter(|(start, (end, _))| start.client == id.client && id.clock < *end);
        run.map_or(0, |(_, (_, depth))| *depth)
    }

    fn add_depth(&mut self, id: Id, end: u32, depth: u8) {
        match self.depths.range_mut(..id).next_back() {
            Some((start, run)) if start.client == id.client && *run == (id.clock, depth) => {
                run.0 = end;
            }
            _ => _ = self.depths.insert(id, (end, depth)),
        }
    }
}

/// A document with the blocks that have been admitted so far.
struct Planner<'o> {
    known: &'o Outline,
    added: Outline,
    is_too_deep: bool,
}

impl Planner<'_> {
    fn clock(&self, client: u64) -> u32 {
        self.known.clock(client).max(self.added.clock(client))
    }

    /// Admits blocks of one client from the front. Returns their number, and the unit that the next
    /// one needs.
    fn admit(&mut self, blocks: &mut [Block<'_>]) -> (usize, Option<Id>) {
        for (count, block) in blocks.iter_mut().enumerate() {
            if block.id.clock != self.clock(block.id.client) {
                return (count, None);
            }
            if let Some(id) = block.dependencies().find(|id| id.clock >= self.clock(id.client)) {
                return (count, Some(id));
            }
            self.add(block);
        }
        (blocks.len(), None)
    }

    fn add(&mut self, block: &mut Block<'_>) {
        let depth_of = |id| self.known.depth(id).max(self.added.depth(id));
        let mut depth = block.dependencies().map(depth_of).max().unwrap_or(0);
        if let Parent::Nested(id) = block.parent {
            depth += 1;
            // Yjs does the same with a block whose parent is not a shared type, or no longer one.
            if !self.known.types.contains(&id) && !self.added.types.contains(&id) {
                block.collect();
            }
        }
        if depth > DEPTH_MAX {
            self.is_too_deep = true;
            block.collect();
        }
        self.added.clocks.insert(block.id.client, block.end());
        if matches!(block.content, Content::Type(..)) {
            self.added.types.insert(block.id);
        }
        if depth > 0 && !matches!(block.content, Content::Collected) {
            self.added.add_depth(block.id, block.end(), depth);
        }
    }
}
