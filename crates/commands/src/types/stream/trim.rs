//! The trimming options of XADD and XTRIM, and the entries that they select.

use trefoil_store::stream::{Stream, StreamId};
use trefoil_store::txn::StreamEditor;

use super::references::References;
use super::{ids, unsigned_or};
use crate::call::Call;
use crate::error::CommandError;
use crate::hold::Hold;
use crate::spec::{Arg, ArgKind};

/// Trimming drops whole blocks, so this many entries cost about as much as reading one.
const TRIMMED_PER_READ: u64 = 32;

pub(super) const TRIM: Arg = Arg::required(
    "trim",
    ArgKind::Block(&[
        Arg::required(
            "strategy",
            ArgKind::OneOf(&[Arg::word("maxlen", "MAXLEN"), Arg::word("minid", "MINID")]),
        ),
        Arg::optional(
            "operator",
            "",
            ArgKind::OneOf(&[Arg::word("equal", "="), Arg::word("approximately", "~")]),
        ),
        Arg::required("threshold", ArgKind::String),
        Arg::optional("count", "LIMIT", ArgKind::Integer),
    ]),
);

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(u64),
    MinId(StreamId),
}

/// The trimming options of a call.
#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    /// With `~` and KEEPREF, entries are removed in multiples of this number.
    batch: Option<u64>,
    limit: Option<u64>,
    references: Option<References>,
}

impl Trim {
    /// Parses the trimming option at `at`, if there is one, and returns the index after it.
    pub(super) fn parse_option(
        &mut self,
        call: &Call<'_, '_>,
        at: usize,
    ) -> Result<Option<usize>, CommandError> {
        if let (None, Some(references)) = (self.references, References::parse(call, at)) {
            self.references = Some(references);
            return Ok(Some(at + 1));
        }
        let is = |option| at + 1 < call.len() && call.is(at, option);
        if is("LIMIT") {
            self.limit = Some(unsigned_or(call, at + 1, "ERR The LIMIT argument must be >= 0.")?);
            return Ok(Some(at + 2));
        }
        if !is("MAXLEN") && !is("MINID") {
            return Ok(None);
        }
        if self.threshold.is_some() {
            return Err(CommandError::Other(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let has_operator = at + 2 < call.len() && matches!(call.arg(at + 1), b"~" | b"=");
        if has_operator && call.is(at + 1, "~") {
            self.batch = Some(call.txn.keyspace().encodings().stream_trim_batch());
        }
        let value = at + 1 + usize::from(has_operator);
        self.threshold = Some(if is("MAXLEN") {
            Threshold::MaxLen(unsigned_or(call, value, "ERR The MAXLEN argument must be >= 0.")?)
        } else {
            Threshold::MinId(ids::exact(call.arg(value))?)
        });
        Ok(Some(value + 1))
    }

    /// Refuses an XTRIM without MAXLEN or MINID. With a positive LIMIT, [`Self::validate`] has the
    /// message.
    pub(super) fn require_threshold(&self) -> Result<(), CommandError> {
        if self.threshold.is_none() && self.limit.unwrap_or(0) == 0 {
            return Err(CommandError::Other(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        Ok(())
    }

    pub(super) fn validate(&self) -> Result<(), CommandError> {
        match self.limit {
            Some(1..) if self.threshold.is_none() => Err(CommandError::Other(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            Some(_) if self.batch.is_none() => Err(CommandError::Other(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            )),
            _ => Ok(()),
        }
    }

    /// Selects the entries to remove, as if the entry `added` had been appended already. It changes
    /// nothing.
    pub(super) fn plan(
        &self,
        editor: &StreamEditor<'_, '_>,
        added: Option<StreamId>,
        hold: Hold,
    ) -> Result<Plan, CommandError> {
        let stream = editor.view();
        let len = stream.len() + u64::from(added.is_some());
        let excess = match self.threshold {
            None => return Ok(Plan::default()),
            Some(Threshold::MaxLen(kept)) => len.saturating_sub(kept),
            Some(Threshold::MinId(id)) => {
                stream.count_below(id) + u64::from(added.is_some_and(|added| added < id))
            }
        };
        let count = match (self.batch, self.limit) {
            (None, _) | (_, Some(0)) => excess,
            (Some(batch), limit) => excess.min(limit.unwrap_or(100 * batch)),
        };
        let ids = || stream.ascending(StreamId::MIN).map(|entry| entry.id()).chain(added);
        let plan = match self.references.unwrap_or_default() {
            References::Keep => {
                let rest = self.batch.filter(|_| count < len).map_or(0, |batch| count % batch);
                // XADD usually removes one entry or one batch.
                hold.reads(if added.is_some() { 0 } else { count / TRIMMED_PER_READ })?;
                return Ok(Plan { oldest: count - rest, ..Plan::default() });
            }
            References::Delete => Plan::with_references(stream, ids(), count, hold)?,
            References::Respect => {
                let below = |id: &StreamId| match self.threshold {
                    Some(Threshold::MinId(kept)) => *id < kept,
                    _ => true,
                };
                Plan::of_unreferenced(stream, ids().take_while(below), count, hold)?
            }
        };
        let acknowledged = plan.pending.iter().map(|(group, ids)| (&**group, ids.len() as u64));
        editor.check_deletion_room(plan.later.len() as u64, acknowledged)?;
        Ok(plan)
    }
}

/// The changes that a trim will make.
#[derive(Default)]
pub(super) struct Plan {
    /// The number of entries to remove from the start.
    oldest: u64,
    /// Entries to remove that come after one that stays.
    later: Vec<StreamId>,
    /// The ids to acknowledge in each group.
    pending: Vec<(Box<[u8]>, Vec<StreamId>)>,
}

impl Plan {
    /// DELREF: the first `count` of `ids`, and their places in the pending lists.
    fn with_references(
        stream: &Stream,
        ids: impl Iterator<Item = StreamId>,
        count: u64,
        hold: Hold,
    ) -> Result<Plan, CommandError> {
        let mut plan = Plan { oldest: count, ..Plan::default() };
        let groups: Vec<_> = stream.groups().filter(|(_, it)| it.pending_len() > 0).collect();
        hold.reads((count / TRIMMED_PER_READ).max(count * groups.len() as u64))?;
        if groups.is_empty() {
            return Ok(plan);
        }
        let ids: Vec<_> = ids.take(count as usize).collect();
        for (name, group) in groups {
            let pending = ids.iter().copied().filter(|&id| group.pending(id).is_some());
            plan.pending.push((name.into(), pending.collect()));
        }
        hold.writes(plan.pending.iter().map(|(_, ids)| ids.len() as u64).sum())?;
        Ok(plan)
    }

    /// ACKED: the first `count` of `ids` that no group needs.
    fn of_unreferenced(
        stream: &Stream,
        ids: impl Iterator<Item = StreamId>,
        count: u64,
        hold: Hold,
    ) -> Result<Plan, CommandError> {
        let mut plan = Plan::default();
        let Some(read_by_all) = stream.groups().map(|(_, it)| it.last_delivered_id()).min() else {
            hold.reads(count / TRIMMED_PER_READ)?;
            return Ok(Plan { oldest: count, ..plan });
        };
        let groups = stream.groups().count() as u64;
        for (visited, id) in (0..).zip(ids.take_while(|&id| id <= read_by_all)) {
            if plan.oldest + plan.later.len() as u64 == count {
                break;
            }
            if hold.reads(visited * groups).is_err() {
                // Only an upper bound is known for the rest of the work.
                let bound = stream.len() - stream.count_above(read_by_all);
                return Err(CommandError::TakesLong(bound * groups));
            }
            match stream.is_referenced(id) {
                true => {}
                false if plan.oldest == visited => plan.oldest += 1,
                false => plan.later.push(id),
            }
        }
        hold.writes(plan.later.len() as u64)?;
        Ok(plan)
    }

    /// Returns the number of entries removed.
    pub(super) fn apply(self, stream: &mut StreamEditor<'_, '_>) -> u64 {
        for (group, ids) in &self.pending {
            stream.acknowledge(group, ids);
        }
        let later = self.later.into_iter().filter(|&id| stream.trim_entry(id)).count();
        stream.trim(self.oldest) + later as u64
    }
}
