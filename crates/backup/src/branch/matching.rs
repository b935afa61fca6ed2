//! Finds the branch that a node's log continues, by comparing their records.

use trefoil_clock::{Epoch, EpochTable, Hlc, Lsn, Position};
use trefoil_replica::export::fingerprint::{Fingerprint, Fingerprinter};
use trefoil_replica::export::lost_record::LostRecord;

use super::survey::Survey;
use super::{Announced, Branches};
use crate::error::{Error, Result};
use crate::layout::{self, Segment};
use crate::location::Location;
use crate::point::{Point, format_position};

/// The positions in a node's log.
#[derive(Clone, Debug)]
pub struct LogState {
    /// The node's id.
    pub node: String,
    /// The epochs of its log.
    pub epochs: EpochTable,
    /// The last record in its log.
    pub end: Lsn,
    /// The node is the leader and holds its lease, so no other node can have later records.
    pub is_leader: bool,
}

impl LogState {
    pub(crate) fn holds(&self, position: Position) -> bool {
        self.epochs.holds(position, self.end)
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epochs.last().map_or(Epoch::default(), |entry| entry.epoch)
    }
}

/// A node's log, in this process or behind a connection.
pub trait History {
    /// The current positions.
    ///
    /// # Errors
    /// The node cannot be asked.
    fn state(&mut self) -> Result<LogState>;

    /// The timestamp of a record. None: the node no longer has it.
    ///
    /// # Errors
    /// The node cannot be asked.
    fn timestamp(&mut self, lsn: Lsn) -> Result<Option<Hlc>>;

    /// Whether a failover explains that the node lacks a record.
    ///
    /// # Errors
    /// The node cannot be asked.
    fn is_lost_in_failover(&mut self, record: LostRecord) -> Result<bool>;

    /// The digest of the records after `after` and up to `last`. None: it is not available.
    fn digest(&mut self, _after: Lsn, _last: Lsn) -> Option<u64> {
        None
    }

    /// Whether the node knows a record that has left its log to have had this timestamp.
    fn remembers(&mut self, _lsn: Lsn, _hlc: Hlc) -> bool {
        false
    }
}

/// How a log relates to a branch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The log has the branch's last position, or the branch is empty.
    Continues,
    /// A failover has lost the branch's last records. The log's later epoch takes precedence.
    Supersedes,
    /// The node is no leader, and may just not have received the branch's last records.
    Lags,
    /// The two are different histories, for this reason.
    Diverges(String),
}

/// A branch, and how a log relates to it.
pub(crate) struct BranchMatch {
    pub(crate) stream: String,
    pub(crate) survey: Survey,
    pub(crate) log: LogState,
    pub(crate) verdict: Verdict,
    /// The last archived record of the log's history has been compared, and is equal.
    pub(crate) is_verified: bool,
}

/// Returns the branch that suits a log best. If that diverges, all do. `current` wins among the
/// others.
pub(crate) fn best_match(
    location: &Location,
    trunk: &str,
    current: Option<&str>,
    history: &mut dyn History,
) -> Result<BranchMatch> {
    let mut matches = Vec::new();
    for name in Branches::read(location, trunk)?.names {
        matches.push(examine(location, layout::stream_of(trunk, &name), history)?);
    }
    let rank = |it: &BranchMatch| {
        let fits = !matches!(it.verdict, Verdict::Diverges(_));
        let is_current = current == Some(&it.stream);
        let shared = it.shared();
        (
            fits,
            is_current,
            shared.filter(|_| it.is_verified),
            shared,
            it.verdict == Verdict::Continues,
        )
    };
    Ok(matches.into_iter().max_by_key(rank).expect("every stream has a main branch"))
}

impl BranchMatch {
    /// The last position that the branch and the log share.
    fn shared(&self) -> Option<Lsn> {
        let base = self.survey.base(&self.log).map(|backup| backup.parts[0].end.position.lsn);
        self.survey.shared.map(|(lsn, _)| lsn).max(base)
    }
}

fn examine(location: &Location, stream: String, history: &mut dyn History) -> Result<BranchMatch> {
    let survey = Survey::read(location, &stream, &history.state()?)?;
    // The log must be at least as recent as the listing.
    let log = history.state()?;
    let mut comparisons = Vec::new();
    if let Some((lsn, segment)) = survey.shared {
        comparisons.push((lsn, compare_segment(location, &stream, &segment, lsn, history)?));
    }
    if let Some(end) = survey.base(&log).map(|backup| backup.parts[0].end) {
        comparisons.push((end.position.lsn, compare_base(end.position.lsn, end.hlc, history)?));
    }
    let is_verified = comparisons.first().is_some_and(|(_, is_equal)| *is_equal == Some(true));
    if let Some(claim) = survey.claim.as_ref().filter(|claim| log.holds(claim.position)) {
        let (lsn, hlc) = (claim.position.lsn, claim.hlc.map(Hlc));
        comparisons.push((lsn, compare(lsn, hlc, claim.segment, history)?));
    } else if let Some(held) = survey.claim.as_ref().and_then(|claim| claim.last_earlier(&log)) {
        let Announced { after, last, hlc, digest } = held;
        comparisons.push((last, compare(last, Some(Hlc(hlc)), Some((after, digest)), history)?));
    }
    let verdict = match comparisons.iter().find(|(_, is_equal)| *is_equal == Some(false)) {
        Some((lsn, _)) => Verdict::Diverges(format!(
            "the archive and the node have different records at position {}",
            format_position(log.epochs.position(*lsn))
        )),
        None => classify_tail(&survey, &log, history)?,
    };
    Ok(BranchMatch { stream, survey, log, verdict, is_verified })
}

fn classify_tail(survey: &Survey, log: &LogState, history: &mut dyn History) -> Result<Verdict> {
    let Some(Point { position, hlc }) = survey.tail().filter(|it| !log.holds(it.position)) else {
        return Ok(Verdict::Continues);
    };
    if !log.is_leader {
        return Ok(Verdict::Lags);
    }
    let is_own = survey.claim.iter().any(|it| it.node == log.node && it.position == position);
    let record = LostRecord { position, hlc, is_own };
    if position.epoch < log.epoch() && history.is_lost_in_failover(record)? {
        return Ok(Verdict::Supersedes);
    }
    let tail = format_position(position);
    Ok(Verdict::Diverges(format!(
        "the archive has a record at position {tail} that the node lacks"
    )))
}

/// Compares a segment's records up to `last` with the log's. None: that is not possible.
fn compare_segment(
    location: &Location,
    stream: &str,
    segment: &Segment,
    last: Lsn,
    history: &mut dyn History,
) -> Result<Option<bool>> {
    let read = || -> Result<Option<Fingerprint>> {
        let (content, mut fingerprinter) =
            (location.read(&segment.path(stream))?, Fingerprinter::default());
        let (_, runs) = segment.decode(stream, &content)?;
        let records = runs.iter().flat_map(|run| run.records().flatten());
        records.take_while(|record| record.lsn <= last).for_each(|it| fingerprinter.add(&it));
        Ok(fingerprinter.finish())
    };
    match read() {
        Err(error @ (Error::Access { .. } | Error::Key(..))) => Err(error),
        Ok(Some(it)) => compare(last, Some(it.hlc), Some((segment.after.lsn, it.digest)), history),
        // A damaged segment does not connect anything.
        _ => Ok(None),
    }
}

/// Compares by digest if the log has the whole range, and otherwise by the last timestamp.
fn compare(
    lsn: Lsn,
    hlc: Option<Hlc>,
    range: Option<(Lsn, u64)>,
    history: &mut dyn History,
) -> Result<Option<bool>> {
    if let Some((after, digest)) = range
        && let Some(own) = history.digest(after, lsn)
    {
        return Ok(Some(own == digest));
    }
    let Some(hlc) = hlc else { return Ok(None) };
    let own = history.timestamp(lsn)?;
    Ok(own.map(|own| own == hlc).or_else(|| history.remembers(lsn, hlc).then_some(true)))
}

/// A manifest's timestamp can exceed that of its last record, so only a later record is different.
fn compare_base(lsn: Lsn, hlc: Hlc, history: &mut dyn History) -> Result<Option<bool>> {
    Ok(match history.timestamp(lsn)? {
        _ if lsn == Lsn::ZERO => Some(true),
        Some(own) => (own >= hlc).then_some(own == hlc),
        None => history.remembers(lsn, hlc).then_some(true),
    })
}
