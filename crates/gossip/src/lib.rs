//! Failure detection and the dissemination of node metadata, by SWIM as implemented in foca.
//!
//! See Das, Gupta and Motivala, "SWIM" (2002). Two refinements come from Dadgar, Phillips and
//! Currey, "Lifeguard" (2018): local health awareness and the buddy system. docs/gossip.md has
//! measurements, and ADR 17 the design.
//!
//! Gossip is informational. Raft and leases decide which nodes lead, vote and store data, so a
//! false suspicion cannot affect safety. [`Gossip`] does no I/O: the caller passes in datagrams,
//! time and a seed, and carries out the returned actions.
//!
//! Invariants:
//! * A node's newer generation replaces an older one at once, and the older one never returns.
//! * Of a node's records, the one with the highest (generation, counter) is kept.
//! * The numbers of members and records and the size of datagrams are bounded for any input.
//! * The same seed and calls produce the same actions.

#![forbid(unsafe_code)]

mod action;
mod effects;
mod identity;
mod options;
mod own;
mod packet;
mod record;
mod roster;
mod seek;
pub mod simulation;
mod sync;
mod wire;

use std::net::SocketAddr;

use foca::{Foca, Member, Message, PostcardCodec, State, Timer};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use trefoil_clock::{ClusterId, NodeId};

pub use action::{Action, Counters, Event, MemberRow, MemberState};
pub use identity::{Generation, Identity};
pub use options::Options;
pub use record::{
    DiskHealth, Load, Metadata, NodeKind, NodeRecord, Presence, RECORD_BYTES_MAX, RecordTooBig,
    RecordVersion, ShardClock, ShardRole,
};
pub use seek::SEEDS_MAX;
pub use wire::DATAGRAM_BYTES_MAX;

use effects::{Effects, Link};
use options::Scale;
use own::LocalNode;
use packet::{Packet, RecordBroadcasts};
use roster::Roster;
use seek::Seeking;
use sync::Syncing;
use wire::{Body, Content};

/// The interval at which long-dead members and orphaned records are dropped.
const SWEEP_INTERVAL_MS: u64 = 60_000;

/// One node's gossip state machine.
pub struct Gossip {
    options: Options,
    /// `None` until a seed has answered, if the options name no cluster.
    cluster: Option<ClusterId>,
    foca: Foca<Identity, PostcardCodec, SplitMix64, RecordBroadcasts>,
    effects: Effects,
    /// The cluster size that foca is configured for.
    scale: Scale,
    roster: Roster,
    own: LocalNode,
    seeking: Seeking,
    syncing: Syncing,
    random: SplitMix64,
    /// Whether any other member is alive.
    is_connected: bool,
    /// Whether this node has left, after which it neither sends nor receives.
    has_left: bool,
    sweep_at_ms: u64,
    counters: Counters,
}

impl Gossip {
    /// Starts with no other members. The generation in `own` must exceed those of all earlier
    /// starts.
    ///
    /// # Errors
    /// The record is too large.
    pub fn new(
        options: Options,
        own: NodeRecord,
        seed: u64,
        now_ms: u64,
    ) -> Result<Gossip, RecordTooBig> {
        let mut random = SplitMix64::seed_from_u64(seed);
        let for_foca = SplitMix64::seed_from_u64(random.next_u64());
        let scale = Scale::of(1);
        let config = options.foca(scale);
        let identity = own.identity;
        let mut gossip = Gossip {
            cluster: options.cluster,
            foca: Foca::with_custom_broadcast(
                identity,
                config,
                for_foca,
                PostcardCodec,
                RecordBroadcasts,
            ),
            effects: Effects::default(),
            scale,
            roster: Roster::new(options.members_max.saturating_sub(1)),
            own: LocalNode::new(own, now_ms)?,
            seeking: Seeking::new(&mut random),
            syncing: Syncing::new(now_ms),
            random,
            is_connected: false,
            has_left: false,
            sweep_at_ms: now_ms + SWEEP_INTERVAL_MS,
            counters: Counters::default(),
            options,
        };
        gossip.publish(now_ms);
        Ok(gossip)
    }

    /// The other members, in order of id.
    pub fn members(&self) -> impl Iterator<Item = MemberRow<'_>> {
        self.roster.rows()
    }

    /// One member.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<MemberRow<'_>> {
        self.roster.row(id)
    }

    /// This node's last published record.
    #[must_use]
    pub fn own(&self) -> &NodeRecord {
        self.own.record()
    }

    /// The cluster, once it is known.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// The statistics.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Adds members that are known from another source, such as Raft or the last run. They count as
    /// alive until probes fail, and are not broadcast.
    pub fn introduce(&mut self, now_ms: u64, records: &[NodeRecord], out: &mut Vec<Action>) {
        self.effects.now_ms = now_ms;
        for record in records {
            self.add_member(now_ms, record.clone(), out);
        }
        self.settle(now_ms, out);
    }

    /// Handles a datagram that the transport has authenticated.
    pub fn on_datagram(
        &mut self,
        now_ms: u64,
        from: SocketAddr,
        datagram: &[u8],
        out: &mut Vec<Action>,
    ) {
        if self.has_left {
            return;
        }
        self.effects.now_ms = now_ms;
        self.counters.received += 1;
        let Some((cluster, content)) = wire::decode(datagram) else {
            self.counters.malformed += 1;
            return;
        };
        if !self.is_for_us(cluster, &content) {
            self.counters.foreign += 1;
            return;
        }
        match content {
            Content::Swim(data) => self.on_swim(now_ms, data, out),
            Content::Extension(Body::Seek { nonce }) => self.on_seek(from, nonce, out),
            Content::Extension(Body::Here { nonce, identity }) => {
                self.on_here(cluster, nonce, identity, out);
            }
            Content::Extension(Body::Suspected { by, suspect, incarnation }) => {
                self.on_suspected(by, suspect, incarnation);
            }
            Content::Extension(Body::Digest { range, held }) => {
                self.on_digest(from, range, &held, out);
            }
            Content::Extension(Body::Want { ids }) => self.on_want(from, &ids, out),
            Content::Extension(Body::Records { records, rest }) => {
                self.on_records(now_ms, from, records, rest, out);
            }
        }
        self.settle(now_ms, out);
    }

    /// Whether a datagram belongs to this cluster. A joining node has no cluster id yet, and learns
    /// it from the reply to its `Seek`.
    fn is_for_us(&self, cluster: Option<ClusterId>, content: &Content<'_>) -> bool {
        match (content, self.cluster) {
            (Content::Extension(Body::Seek { .. }), Some(_)) if cluster.is_none() => true,
            (Content::Extension(Body::Here { .. }), None) => cluster.is_some(),
            (_, ours) => ours.is_some() && cluster == ours,
        }
    }

    fn on_swim(&mut self, now_ms: u64, data: &[u8], out: &mut Vec<Action>) {
        let Some(packet) = Packet::parse(data) else {
            self.counters.malformed += 1;
            return;
        };
        if self.on_updates_about_self(now_ms, &packet, out) {
            return;
        }
        let sender = packet.header.src;
        if let Some(row) =
            self.roster.row(sender.id).filter(|it| it.identity.generation > sender.generation)
        {
            // foca would only declare the sender dead, which raises its generation by one. With
            // the newer identity, a node whose counter went back can skip past it.
            let records = vec![NodeRecord::new(row.identity, Metadata::default())];
            return self.send(sender.address, Body::Records { records, rest: None }, out);
        }
        let mut unknown: Vec<NodeId> = packet.members().map(|member| member.id).collect();
        unknown.sort_unstable();
        unknown.dedup();
        unknown.retain(|id| *id != self.own.id() && !self.roster.knows(*id));
        if !self.make_room(unknown.len()) {
            self.counters.refused += 1;
            return;
        }
        let mut newer = Vec::new();
        for bytes in &packet.records {
            let Some(record) = NodeRecord::decode(bytes) else {
                self.counters.malformed += 1;
                return;
            };
            if self.store_record(now_ms, record, out) {
                newer.push(*bytes);
            }
        }
        self.effects.touched.extend(packet.members().map(|member| member.id));
        // An error affects only this datagram, which then counts as lost.
        if self.foca.handle_data(&packet.with_records(&newer), &mut self.effects).is_err() {
            self.counters.malformed += 1;
        }
    }

    /// Stores another node's record. Returns whether it was newer than the stored one.
    fn store_record(&mut self, now_ms: u64, record: NodeRecord, out: &mut Vec<Action>) -> bool {
        let event = match record.identity.id == self.own.id() {
            true => None,
            false => self.roster.store_record(now_ms, record),
        };
        out.extend(event.map(Action::Event));
        event.is_some()
    }

    /// Like `store_record`, but also adds the node as alive unless foca knows better.
    fn add_member(&mut self, now_ms: u64, record: NodeRecord, out: &mut Vec<Action>) -> bool {
        let identity = record.identity;
        if identity.id == self.own.id() {
            self.on_own_identity(now_ms, identity, out);
            return false;
        }
        let is_known = self.roster.knows(identity.id);
        if !is_known && !self.make_room(1) {
            self.counters.refused += 1;
            return false;
        }
        let is_newer = self.store_record(now_ms, record, out);
        if !is_known || is_newer {
            self.apply(Member::alive(identity));
            self.observe(now_ms, out);
        }
        is_newer
    }

    /// Updates a member in foca without broadcasting the change.
    fn apply(&mut self, member: Member<Identity>) {
        self.effects.touched.push(member.id().id);
        // Only encoding could fail, and the data is plain.
        let _ = self.foca.apply_many(std::iter::once(member), false, &mut self.effects);
    }

    /// Evicts the longest-dead members until `wanted` more fit. Returns false if that is
    /// impossible.
    fn make_room(&mut self, wanted: usize) -> bool {
        while self.roster.room() < wanted {
            let Some(identity) = self.roster.longest_gone() else { return false };
            self.forget(identity);
        }
        true
    }

    fn forget(&mut self, identity: Identity) {
        // Removing a member cannot fail.
        let _ = self.foca.handle_timer(Timer::RemoveDown(identity), &mut self.effects);
        self.roster.forget(identity.id);
    }

    /// Runs the timers that are due.
    pub fn on_timeout(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if self.has_left {
            return;
        }
        self.effects.now_ms = now_ms;
        self.effects.postpone_if_late(self.options.probe_timeout_ms);
        while let Some(timer) = self.effects.pop_due() {
            self.on_timer(timer);
            self.settle(now_ms, out);
        }
        if self.sweep_at_ms <= now_ms {
            self.sweep_at_ms = now_ms + SWEEP_INTERVAL_MS;
            if let Some(since_ms) = now_ms.checked_sub(self.options.forget_down_ms) {
                self.roster.gone_since(since_ms).into_iter().for_each(|member| self.forget(member));
            }
            self.roster.sweep();
        }
        self.publish_if_due(now_ms);
        self.seek_if_due(now_ms, out);
        self.sync_if_due(now_ms, out);
        self.warn_suspects_if_due(now_ms, out);
        self.settle(now_ms, out);
    }

    fn on_timer(&mut self, timer: Timer<Identity>) {
        if self.is_refuted(&timer) {
            return;
        }
        let ends_a_probe = matches!(timer, Timer::ProbeRandomMember(_));
        // foca reports late timers as errors, and recovers from them by itself.
        let _ = self.foca.handle_timer(timer, &mut self.effects);
        match (ends_a_probe, self.effects.suspicions.is_empty()) {
            (true, true) => self.effects.lower_penalty(),
            (true, false) => self.counters.probes_failed += 1,
            (false, _) => {}
        }
    }

    /// Whether `timer` ends a suspicion that has been refuted. foca would keep the member alive,
    /// but still notify it that it is dead.
    fn is_refuted(&self, timer: &Timer<Identity>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        !self.foca.iter_membership_state().any(|member| {
            member.id() == member_id
                && member.incarnation() == *incarnation
                && member.state() == State::Suspect
        })
    }

    /// When to call [`Gossip::on_timeout`] at the latest.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        if self.has_left {
            return None;
        }
        let times = [
            Some(self.sweep_at_ms),
            self.effects.deadline(),
            self.own.deadline(),
            self.seek_deadline(),
            self.sync_deadline(),
            self.syncing.warning_deadline(),
        ];
        times.into_iter().flatten().min()
    }

    /// Carries out foca's requests until none remain.
    fn settle(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        loop {
            self.observe(now_ms, out);
            for (to, data) in std::mem::take(&mut self.effects.sends) {
                // foca may list this node's earlier generations as members.
                if to.id != self.own.id() {
                    let datagram = wire::encode(self.cluster, &Content::Swim(&data));
                    out.push(Action::Send { to: to.address, datagram });
                }
            }
            match self.effects.link.take() {
                Some(Link::Up) => self.on_link_up(now_ms),
                Some(Link::Cut) => self.on_link_cut(now_ms),
                None => {}
            }
            if std::mem::take(&mut self.effects.renewed) {
                self.after_renewal(now_ms, out);
            }
            if self.effects.is_settled() {
                break;
            }
        }
        self.warn_new_suspects(now_ms, out);
        self.rescale();
    }

    /// Updates the roster for the members whose state may have changed.
    fn observe(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let mut touched = std::mem::take(&mut self.effects.touched);
        touched.sort_unstable();
        touched.dedup();
        touched.retain(|id| *id != self.own.id());
        let known = self.foca.iter_membership_state();
        let observed = known.filter(|member| touched.binary_search(&member.id().id).is_ok());
        // foca lists each node once.
        for member in observed.take(touched.len()) {
            out.extend(self.roster.observe(now_ms, member).map(Action::Event));
        }
    }

    fn on_link_up(&mut self, now_ms: u64) {
        self.is_connected = true;
        self.syncing.soon(now_ms);
    }

    fn on_link_cut(&mut self, now_ms: u64) {
        self.is_connected = false;
        self.seeking.soon(now_ms);
    }

    /// Adapts timeouts and retransmissions to the size of the cluster.
    fn rescale(&mut self) {
        let scale = Scale::of(self.foca.num_members() + 1);
        if scale != self.scale {
            self.scale = scale;
            let config = self.options.foca(scale);
            self.foca.set_config(config).expect("probe times never change");
        }
    }

    /// Checks that the roster agrees with foca and is within its bounds.
    ///
    /// # Panics
    /// If an invariant does not hold.
    pub fn validate(&self) {
        let others = |member: &&Member<Identity>| member.id().id != self.own.id();
        let known = self.foca.iter_membership_state().filter(others).count();
        assert_eq!(known, self.roster.rows().count(), "rows are the members that foca knows");
        assert!(known < self.options.members_max.max(1), "members are bounded");
        for member in self.foca.iter_membership_state().filter(others) {
            let row = self.roster.row(member.id().id).expect("each member has a row");
            assert_eq!(row.identity, *member.id(), "a row shows the identity that foca knows");
            let gone = matches!(row.state, MemberState::Down | MemberState::Left);
            assert_eq!(gone, member.state() == State::Down, "a row shows the state foca knows");
        }
        assert_eq!(self.own.record().identity, *self.foca.identity(), "one own identity");
    }
}

#[cfg(test)]
mod tests;
