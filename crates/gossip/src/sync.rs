//! Anti-entropy for the records that dissemination has missed, and for new members.
//!
//! A node periodically pushes its own record to a random member, and compares the versions in a
//! range of ids with it. A new node has no records, so its range is the whole id space. The
//! response comes in batches, and each batch that contains a newer record triggers the request for
//! the next.
//!
//! This module also has Lifeguard's buddy system: a node that raises a suspicion notifies the
//! suspect directly. So does a node that has held a suspicion for longer than its timeout.

use std::net::SocketAddr;

use foca::Member;
use rand_xoshiro::rand_core::Rng as _;
use trefoil_clock::{NodeId, SortedMap};

use super::identity::Identity;
use super::record::{NodeRecord, RecordVersion};
use super::wire::{self, Body, Content, DIGEST_ENTRIES_MAX, IdRange, RECORDS_BYTES_MAX};
use super::{Action, Gossip, MemberState, State};

/// The most datagrams in one batch.
const BATCH_DATAGRAMS: usize = 8;

/// The number of notifications that a suspect gets within its suspicion timeout.
const WARNINGS: u64 = 4;

pub(super) struct Syncing {
    at_ms: u64,
    /// The start of the next range to compare.
    cursor: NodeId,
    warnings: SortedMap<NodeId, Warning>,
}

/// The schedule for notifying one suspect.
struct Warning {
    suspect: Identity,
    incarnation: u16,
    next_ms: u64,
    gap_ms: u64,
    left: u64,
}

impl Syncing {
    pub(super) fn new(now_ms: u64) -> Syncing {
        Syncing { at_ms: now_ms, cursor: NodeId(0), warnings: SortedMap::new() }
    }

    pub(super) fn soon(&mut self, now_ms: u64) {
        self.at_ms = now_ms;
    }

    pub(super) fn warning_deadline(&self) -> Option<u64> {
        self.warnings.values().map(|warning| warning.next_ms).min()
    }
}

impl Gossip {
    pub(super) fn sync_deadline(&self) -> Option<u64> {
        self.is_connected.then_some(self.syncing.at_ms)
    }

    pub(super) fn sync_if_due(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if self.sync_deadline().is_none_or(|at_ms| now_ms < at_ms) {
            return;
        }
        self.syncing.at_ms = now_ms + self.options.sync_interval_ms;
        let members: Vec<SocketAddr> = self.roster.active().map(|member| member.address).collect();
        if members.is_empty() {
            return;
        }
        let to = members[self.random.next_u64() as usize % members.len()];
        let own = vec![self.own.record().clone()];
        self.send(to, Body::Records { records: own, rest: None }, out);
        let (range, held) = self.digest(IdRange { first: self.syncing.cursor, ..IdRange::ALL });
        self.syncing.cursor = NodeId(range.last.0.wrapping_add(1));
        self.send(to, Body::Digest { range, held }, out);
        self.warn_overdue_suspects(now_ms, out);
    }

    /// Asks suspects to refute suspicions that should have ended. Only the node that raised a
    /// suspicion has a timer for it, so it would last forever if that node failed first.
    fn warn_overdue_suspects(&self, now_ms: u64, out: &mut Vec<Action>) {
        let timeout_ms = self.options.suspicion_ms(self.foca.num_members() + 1);
        let is_overdue = |member: &&Member<Identity>| {
            member.state() == State::Suspect
                && self
                    .roster
                    .row(member.id().id)
                    .is_some_and(|it| it.since_ms + timeout_ms < now_ms)
        };
        let by = self.own.record().identity;
        for member in self.foca.iter_membership_state().filter(is_overdue).take(BATCH_DATAGRAMS) {
            let (suspect, incarnation) = (*member.id(), member.incarnation());
            self.send(suspect.address, Body::Suspected { by, suspect, incarnation }, out);
        }
    }

    pub(super) fn send(&self, to: SocketAddr, body: Body, out: &mut Vec<Action>) {
        out.push(Action::Send {
            to,
            datagram: wire::encode(self.cluster, &Content::Extension(body)),
        });
    }

    /// The stored versions in a range. The range is shortened if they do not fit in one datagram.
    pub(super) fn digest(&self, range: IdRange) -> (IdRange, Vec<(NodeId, RecordVersion)>) {
        let records = self.roster.active_records(range).take(DIGEST_ENTRIES_MAX);
        let held: Vec<_> = records.map(|it| (it.identity.id, it.version())).collect();
        match held.last() {
            Some((id, _)) if held.len() == DIGEST_ENTRIES_MAX => {
                (IdRange { last: *id, ..range }, held)
            }
            _ => (range, held),
        }
    }

    /// Responds with the records that are newer here, and requests those that are newer at the
    /// sender.
    pub(super) fn on_digest(
        &self,
        from: SocketAddr,
        range: IdRange,
        held: &[(NodeId, RecordVersion)],
        out: &mut Vec<Action>,
    ) {
        let theirs: SortedMap<NodeId, RecordVersion> = held.iter().copied().collect();
        let is_older = |record: &&NodeRecord| {
            theirs.get(&record.identity.id).is_none_or(|version| *version < record.version())
        };
        let own = self.own.id();
        let ourselves = (range.first..=range.last).contains(&own).then(|| self.own.record());
        let newer = ourselves.into_iter().chain(self.roster.active_records(range)).filter(is_older);
        self.send_records(from, newer, Some(range), out);
        let mut ids: Vec<NodeId> = theirs.keys().copied().collect();
        ids.retain(|id| *id != own && self.roster.version(*id) < theirs[id]);
        ids.truncate(DIGEST_ENTRIES_MAX);
        if !ids.is_empty() {
            self.send(from, Body::Want { ids }, out);
        }
    }

    /// Sends one batch. If `range` is given, the last datagram names the part of it that did not
    /// fit.
    fn send_records<'a>(
        &'a self,
        to: SocketAddr,
        records: impl Iterator<Item = &'a NodeRecord>,
        range: Option<IdRange>,
        out: &mut Vec<Action>,
    ) {
        let mut batch: Vec<Vec<NodeRecord>> = Vec::new();
        let mut room = 0;
        let mut rest = None;
        for record in records {
            // Stored records were checked against the size limit.
            let Ok(bytes) = record.encode() else { continue };
            if room < bytes.len() {
                if batch.len() == BATCH_DATAGRAMS {
                    rest = range.map(|range| IdRange { first: record.identity.id, ..range });
                    break;
                }
                batch.push(Vec::new());
                room = RECORDS_BYTES_MAX;
            }
            room -= bytes.len();
            batch.last_mut().expect("a batch was started").push(record.clone());
        }
        let last = batch.len();
        for (at, records) in batch.into_iter().enumerate() {
            let rest = rest.filter(|_| at + 1 == last);
            self.send(to, Body::Records { records, rest }, out);
        }
    }

    pub(super) fn on_want(&self, from: SocketAddr, ids: &[NodeId], out: &mut Vec<Action>) {
        let requested = ids.iter().take(DIGEST_ENTRIES_MAX);
        let records = requested.filter_map(|id| self.roster.row(*id)?.record);
        self.send_records(from, records, None, out);
    }

    pub(super) fn on_records(
        &mut self,
        now_ms: u64,
        from: SocketAddr,
        records: Vec<NodeRecord>,
        rest: Option<IdRange>,
        out: &mut Vec<Action>,
    ) {
        let mut is_newer = false;
        let is_batch = records.len() > 1 || rest.is_some();
        for record in records {
            if record.encode().is_ok() {
                is_newer |= self.add_member(now_ms, record, out);
            }
        }
        // A node that lagged this far may still lag, and parts of the batch may be lost. Compare
        // again soon.
        if is_newer && is_batch {
            let soon_ms = now_ms + self.options.gossip_interval_ms;
            self.syncing.at_ms = self.syncing.at_ms.min(soon_ms);
        }
        // Continue only after progress, so that the exchange always terminates.
        if let Some(range) = rest.filter(|_| is_newer) {
            let (range, held) = self.digest(range);
            self.send(from, Body::Digest { range, held }, out);
        }
    }

    /// Schedules notifications for the suspicions that this node's probes have raised.
    pub(super) fn warn_new_suspects(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        for suspicion in std::mem::take(&mut self.effects.suspicions) {
            let warning = Warning {
                suspect: suspicion.suspect,
                incarnation: suspicion.incarnation,
                next_ms: now_ms,
                gap_ms: (suspicion.timeout_ms / WARNINGS).max(1),
                left: WARNINGS,
            };
            self.syncing.warnings.insert(suspicion.suspect.id, warning);
        }
        self.warn_suspects_if_due(now_ms, out);
    }

    pub(super) fn warn_suspects_if_due(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if self.syncing.warning_deadline().is_none_or(|at_ms| now_ms < at_ms) {
            return;
        }
        let mut warnings = std::mem::take(&mut self.syncing.warnings);
        warnings.retain(|id, warning| {
            let row = self.roster.row(*id);
            let is_suspect = row.is_some_and(|row| {
                row.identity == warning.suspect && row.state == MemberState::Suspect
            });
            is_suspect && warning.left > 0
        });
        for warning in warnings.values_mut().filter(|warning| warning.next_ms <= now_ms) {
            warning.next_ms = now_ms + warning.gap_ms;
            warning.left -= 1;
            let by = self.own.record().identity;
            let (suspect, incarnation) = (warning.suspect, warning.incarnation);
            self.send(suspect.address, Body::Suspected { by, suspect, incarnation }, out);
        }
        self.syncing.warnings = warnings;
    }

    /// Refutes a suspicion of this node, starting with a direct reply to the node that raised it.
    pub(super) fn on_suspected(&mut self, by: Identity, suspect: Identity, incarnation: u16) {
        if suspect != *self.foca.identity() || !self.roster.is_active(&by) {
            return;
        }
        self.effects.raise_penalty();
        // Both calls only encode and send.
        let suspicion = Member::new(suspect, incarnation, State::Suspect);
        let _ = self.foca.apply_many(std::iter::once(suspicion), true, &mut self.effects);
        let _ = self.foca.announce(by, &mut self.effects);
    }
}
