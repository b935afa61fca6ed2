//! Logs the pops and lock grants of local commands, and records a conflict when a merged record has
//! claimed the same thing concurrently.
//!
//! A command that runs on a primary logs no claim. Only one primary's writes can be confirmed, so
//! no second client has been told that it has won.

use std::ops::ControlFlow;

use rapidhash::v3::rapidhash_v3;
use trefoil_clock::{Dot, VersionVector};

use crate::collection::Direction;
use crate::collection::element::split_positioned;
use crate::crdt::{Alert, Conflict, CrdtState, Duplicate, KeyClaim, Place, Write};
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{Claim, ClaimKind, Note};
use crate::stream::StreamId;
use crate::txn::edit::Editor;
use crate::txn::{Mode, Txn};

/// The most claims in one record. Each repeats its key, so longer keys get none.
pub(in crate::txn) const RECORD_CLAIMS_MAX: u16 = 1_000;
const KEY_BYTES_MAX: usize = 1 << 10;
const LABEL_BYTES_MAX: usize = 64;
/// A lock holds the name of its owner. A longer value is a cache entry, which may be filled twice.
const OWNER_BYTES_MAX: usize = 256;

/// Whether a key that is created with this value can be a lock. Rate limiters create their counters
/// with 0.
pub(super) fn is_owner_name(value: &[u8]) -> bool {
    value != b"0" && value.len() <= OWNER_BYTES_MAX
}

/// A claim that has no record yet.
pub(in crate::txn) struct LocalClaim {
    table: Table,
    /// The key, and then the label.
    bytes: Vec<u8>,
    key_len: usize,
    kind: ClaimKind,
    id: u64,
    /// Set if the element's name can be used again, so that only its write identifies it.
    place: Option<Place>,
}

impl LocalClaim {
    /// `name` identifies the element within its key.
    fn new(txn: &Txn<'_>, key: &Key<'_>, kind: ClaimKind, name: &[u8], label: &[u8]) -> LocalClaim {
        let (table, key) = (txn.table, key.bytes());
        let label = &label[..label.len().min(LABEL_BYTES_MAX)];
        let mut bytes = Vec::with_capacity(10 + key.len() + name.len().max(label.len()));
        for part in [&[table, kind as u8][..], &(key.len() as u64).to_le_bytes(), key, name] {
            bytes.extend_from_slice(part);
        }
        let id = rapidhash_v3(&bytes);
        bytes.clear();
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(label);
        LocalClaim { table, bytes, key_len: key.len(), kind, id, place: None }
    }
}

impl Keyspace {
    /// Bytes of the pops and lock grants that are remembered to detect duplicates.
    #[must_use]
    pub fn claims_memory(&self) -> u64 {
        self.crdt().map_or(0, |crdt| crdt.claims().memory())
    }
}

impl Txn<'_> {
    /// Declares that a client gets the value of a string, which the command is about to delete.
    #[inline]
    pub fn note_taken(&mut self, key: &Key<'_>) {
        if self.logs_claims(key) {
            let claim = LocalClaim::new(self, key, ClaimKind::Pop, b"", b"");
            self.claim(LocalClaim { place: Some(Place::string()), ..claim });
        }
    }

    /// Declares that the command has stored `value` only because the key did not exist.
    #[inline]
    pub fn note_granted(&mut self, key: &Key<'_>, value: &[u8]) {
        // A deadline in the past stores nothing.
        if self.logs_claims(key) && self.look_up(key).is_some() {
            self.claim_lock(key, b"", value);
        }
    }

    /// Runs a blocked command that a primary has admitted, within another client's transaction.
    pub fn without_claims<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        let left = std::mem::take(&mut self.claims_left);
        let result = body(self);
        self.claims_left = left;
        result
    }

    #[inline]
    fn logs_claims(&self, key: &Key<'_>) -> bool {
        self.keyspace.crdt().is_some()
            && self.writer.terms.is_none()
            && matches!(self.mode, Mode::Serving)
            && self.claims_left > 0
            && key.bytes().len() <= KEY_BYTES_MAX
    }

    fn claim_lock(&mut self, key: &Key<'_>, field: &[u8], value: &[u8]) {
        if is_owner_name(value) {
            self.claim(LocalClaim::new(self, key, ClaimKind::Lock, field, field));
        }
    }

    fn claim(&mut self, claim: LocalClaim) {
        self.claims_left -= 1;
        match self.is_tentative() {
            true => self.on_tentative_claim(claim),
            false => self.log_claim(&claim),
        }
    }

    /// The CRDT metadata must not have the removal of the element yet.
    pub(super) fn log_claim(&mut self, claim: &LocalClaim) {
        let LocalClaim { table, kind, id, ref bytes, key_len, ref place } = *claim;
        let (key, label) = bytes.split_at(key_len);
        let crdt = self.keyspace.crdt().expect("only a CRDT keyspace logs claims");
        self.begin(key.len() + label.len() + 32);
        let stripe = self.stripe_of(key);
        let before = std::mem::replace(&mut self.table, table);
        let newest = |place| {
            let mut keys = crdt.keys(table, stripe);
            let deferred = keys.is_deferred(key).then(|| keys.newest(key, place)).flatten();
            drop(keys);
            deferred.unwrap_or_else(|| {
                self.with_dots(crdt, &self.key(key), |dots| dots.newest(place))?
            })
        };
        let written = place.as_ref().and_then(newest).unwrap_or(Dot::STABLE);
        self.table = before;
        Note::Claim(Claim { table, key, kind, id, written, label })
            .encode(self.writer.log.effects());
        let dot = self.dot_of(crdt, stripe);
        crdt.claims().add(dot, id, written);
    }

    /// Remembers the claims of a merged or replayed record, whose writer had `seen` these records.
    /// The leader logs the duplicates among them, so that its followers have the same conflicts.
    pub(super) fn join_claims(
        &mut self,
        crdt: &CrdtState,
        key: &[u8],
        claims: impl IntoIterator<Item = KeyClaim>,
        seen: &VersionVector,
    ) {
        for claim in claims {
            let is_merging = matches!(self.mode, Mode::Merging);
            let rival = is_merging.then(|| crdt.claims().rival(&claim, seen)).flatten();
            crdt.claims().add(claim.dot, claim.id, claim.written);
            let Some(rival) = rival else { continue };
            let [kept, lost] = [rival.min(claim.dot), rival.max(claim.dot)];
            let conflict = Conflict {
                table: self.table,
                key: key.into(),
                name: claim.label,
                kept: Write::new(kept, Box::default()),
                lost: Write::new(lost, Box::default()),
                types: None,
                duplicate: Some(Duplicate { kind: claim.kind, found_ms: self.writer.now_ms }),
            };
            conflict.encode(self.writer.log.effects());
            self.raise(Alert::Conflict(conflict));
        }
    }
}

impl Editor<'_, '_> {
    /// Declares that a client gets the list elements that are about to be removed.
    #[inline]
    pub(in crate::txn) fn claim_range(&mut self, start: u64, count: u64) {
        if count == 0 || !self.txn.logs_claims(&self.key) {
            return;
        }
        let claim = |element: &[u8]| {
            let (position, value) = split_positioned(element);
            LocalClaim::new(self.txn, &self.key, ClaimKind::Pop, position, value)
        };
        if count == 1 {
            let only = self.list().element(start).map(claim);
            return only.into_iter().for_each(|claim| self.txn.claim(claim));
        }
        let (count, mut claims) = (count.min(self.txn.claims_left.into()), Vec::new());
        self.list().walk_elements(Direction::Forward, start, |element| {
            claims.push(claim(element));
            if (claims.len() as u64) < count {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        claims.into_iter().for_each(|claim| self.txn.claim(claim));
    }

    /// Removes a member or a field for a client that gets it. Returns whether it existed.
    #[inline]
    pub(in crate::txn) fn take(&mut self, name: &[u8]) -> bool {
        let existed = self.remove(name);
        if existed && self.txn.logs_claims(&self.key) {
            let claim = LocalClaim::new(self.txn, &self.key, ClaimKind::Pop, name, name);
            self.txn.claim(LocalClaim { place: Some(Place::In(self.kind, name.into())), ..claim });
        }
        existed
    }

    /// Declares that a field was set only because it did not exist.
    #[inline]
    pub(in crate::txn) fn claim_field(&mut self, name: &[u8], value: &[u8]) {
        if self.txn.logs_claims(&self.key) {
            self.txn.claim_lock(&self.key, name, value);
        }
    }

    /// Declares that a consumer of `group` gets a stream entry.
    #[inline]
    pub(in crate::txn) fn claim_entry(&mut self, group: &[u8], id: StreamId) {
        if self.txn.logs_claims(&self.key) {
            let name = [format!("{id} ").as_bytes(), group].concat();
            let claim = LocalClaim::new(self.txn, &self.key, ClaimKind::Pop, &name, &name);
            self.txn.claim(claim);
        }
    }
}
