//! The listener's end of the event streams: opens one to each source while there is demand.
//!
//! Invariants:
//! * A follower publishes its leader's event only after it has applied the record.
//! * No subscriber stays connected through a time in which a source's events did not arrive.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use trefoil_clock::{Lsn, NodeId, Shards};
use trefoil_config::event_classes::{if_on, is_on};
use trefoil_replica::feed::notify::{Gap, Notice, OVERLAP_MS, Relation, SourceId, Want};

use super::super::keeper::Keeper;
use super::super::side_stream::SideStream;
use super::Message;
use super::continuity::Continuity;
use crate::event_loop::Purpose;
use crate::node::Node;
use crate::node::pubsub::EventCoverage;

const HEARTBEAT_MS: u64 = 1_000;
/// A command's demand lasts this long, by when its subscription or setting has taken over.
const REQUEST_MS: u64 = 1_000;
/// The demand of closed subscribers lasts this long, so that they find the same flags on return.
const RETURN_MS: u64 = 60_000;
/// Commands wait this long for a source that does not confirm.
const CONFIRMATION_MS_MAX: u64 = 3_000;

/// The streams on which this node receives events.
#[derive(Default)]
pub(in super::super) struct Feeds {
    pub(in super::super) keeper: Keeper<Feed>,
    /// The demand of recent commands.
    requested: u64,
    requested_until_ms: u64,
    /// All demand, in the bits of [`EventCoverage`].
    demand: u64,
    /// Since when some of it is not covered.
    uncovered_since_ms: Option<u64>,
    continuity: Continuity,
    /// A confirmed stream has ended since the last plan, with events that may not have arrived.
    has_lost_stream: bool,
    /// The flags that the sources are asked for.
    classes: u64,
    /// The leaders' flags, which apply on a follower or proxy that has none.
    inherited: u64,
    last_id: u64,
    is_filtering: bool,
}

pub(in super::super) struct Feed {
    id: SourceId,
    relation: Relation,
    /// The shards for which this is a chosen source.
    shards: Shards,
    /// The shards for which it has been replaced, and that are still asked for.
    overlap: Shards,
    overlap_until_ms: u64,
    /// The last request, and when it is repeated.
    sent: Option<(Want, u64)>,
    /// The last request that the source has confirmed, and the source's own flags.
    confirmed: Option<(Want, u64)>,
    /// An event whose record has not been applied here. Nothing more is read meanwhile.
    held: Option<(Lsn, Notice)>,
}

impl Feeds {
    /// Returns whether an event is waiting for its record to be applied.
    pub(in super::super) fn step(&mut self, node: &Node, now_ms: u64) -> bool {
        let coverage = &node.event_coverage;
        let merges = node.topology().merges();
        let relayed = if merges { node.replica.notifier.downstream_classes() } else { 0 };
        let own = if_on(node.replica.settings.notify.load(Relaxed));
        let mut lasting = relayed;
        if node.hub.has_event_subscribers() {
            lasting |= own | EventCoverage::SUBSCRIBERS;
        }
        if self.demand | lasting | coverage.requested.load(Relaxed) == 0 {
            return false;
        }
        if !self.update_demand(coverage, lasting, now_ms) {
            return true;
        }
        let has_subscribers = self.demand & EventCoverage::SUBSCRIBERS != 0;
        let takes = has_subscribers && !node.redirects_to_replicas();
        let flags = |inherited| if is_on(own) { own } else { inherited };
        self.receive(node, if takes { flags(self.inherited) } else { 0 }, now_ms);
        let classes = match takes {
            true => flags(self.inherited) | (self.demand & !EventCoverage::SUBSCRIBERS),
            false => relayed,
        };
        let before = std::mem::replace(&mut self.classes, classes);
        if is_on(classes) && !is_on(before) {
            // A leader's flags can turn events on with no command here, and need the same deadline.
            coverage.covered.store(0, SeqCst);
            self.continuity.on_new_demand();
        }
        if self.keeper.take_plan(now_ms) || before != classes {
            self.plan(node, now_ms);
            self.check_continuity(node, now_ms);
        }
        self.keeper.streams.iter_mut().for_each(|(stream, feed)| feed.ask(stream, classes, now_ms));
        self.update_coverage(node, now_ms);
        self.feeds().any(|feed| feed.held.is_some())
    }

    fn feeds(&self) -> impl Iterator<Item = &Feed> {
        self.keeper.streams.iter().map(|(_, feed)| feed)
    }

    fn feed_from(&self, node: NodeId) -> Option<&Feed> {
        self.keeper.streams.iter().find(|(stream, _)| stream.to == node).map(|(_, feed)| feed)
    }

    /// Returns false if a command may rely on coverage that has just ended. The next step then sees
    /// its demand.
    fn update_demand(&mut self, coverage: &EventCoverage, lasting: u64, now_ms: u64) -> bool {
        match coverage.requested.swap(0, SeqCst) {
            0 if now_ms >= self.requested_until_ms => self.requested = 0,
            0 => {}
            more => {
                self.requested |= more;
                self.requested_until_ms = now_ms + REQUEST_MS;
            }
        }
        let demand = lasting | self.requested;
        if demand != self.demand {
            coverage.covered.fetch_and(demand, SeqCst);
            if coverage.requested.load(SeqCst) & !demand != 0 {
                return false;
            }
            coverage.planned.store(demand, SeqCst);
            self.demand = demand;
            self.keeper.plan_now();
        }
        true
    }

    /// Closes the subscribers when a gap begins, and those that were admitted since when it ends.
    fn check_continuity(&mut self, node: &Node, now_ms: u64) {
        let has_lost_stream = std::mem::take(&mut self.has_lost_stream);
        if self.demand == 0 {
            self.continuity = Continuity::default();
            return;
        }
        let wants = self.feeds().filter_map(|feed| Some(feed.confirmed?.0));
        let partitions = Shards::of_bits(wants.fold(0, |all, want| all | want.shards));
        let is_confirmed = |to| self.feed_from(to).is_some_and(|feed| feed.confirmed.is_some());
        let has_all = node.has_all_event_sources(is_confirmed, partitions, is_on(self.classes));
        if !self.continuity.advance(has_all, has_lost_stream) || !is_on(self.classes) {
            return;
        }
        // In this order, so that a closed subscriber waits for the sources when it returns.
        node.event_coverage.covered.store(0, SeqCst);
        let gap = if node.topology().merges() { Gap::Relayed } else { Gap::Local };
        node.replica.notifier.report_gap(gap);
        if node.hub.has_event_subscribers() {
            self.requested |= EventCoverage::SUBSCRIBERS;
            self.requested_until_ms = now_ms + RETURN_MS;
        }
    }

    /// Wakes the waiting commands once all sources have confirmed, or their time is up.
    fn update_coverage(&mut self, node: &Node, now_ms: u64) {
        if node.event_coverage.covered.load(SeqCst) == self.demand {
            self.uncovered_since_ms = None;
            return;
        }
        let is_late =
            now_ms >= *self.uncovered_since_ms.get_or_insert(now_ms) + CONFIRMATION_MS_MAX;
        let lacks_source = is_on(self.classes) && self.continuity != Continuity::Unbroken;
        if is_late || (!lacks_source && self.feeds().all(Feed::is_settled)) {
            self.continuity.on_admitted();
            self.uncovered_since_ms = None;
            node.event_coverage.covered.store(self.demand, SeqCst);
            node.wake_workers();
        }
    }

    /// Publishes the events that have arrived, and drops the streams that have failed.
    fn receive(&mut self, node: &Node, flags: u64, now_ms: u64) {
        let mut has_new_flags = false;
        let mut has_new_confirmation = false;
        let failed = self.keeper.poll(now_ms, |stream, feed| {
            let follows = feed.relation == Relation::Follower && !node.topology().is_proxy();
            let applied = if follows { node.replica.applier.applied() } else { Lsn(u64::MAX) };
            let leader_flags = feed.leader_flags();
            let confirmed = feed.confirmed;
            stream.is_needed = is_on(self.classes) && !feed.shards.is_empty();
            feed.receive(stream, node, flags, applied, now_ms)?;
            if feed.confirmed != confirmed {
                has_new_confirmation = true;
                // Subscribers that were admitted without this source have missed its events.
                self.has_lost_stream |=
                    confirmed.is_none() && self.continuity == Continuity::Broken;
            }
            has_new_flags |= leader_flags.is_some() && leader_flags != feed.leader_flags();
            // A new leader without flags does not end those of the old one: a client of the
            // proxy may have relied on them instead of setting its own.
            self.inherited |= feed.leader_flags().unwrap_or(0);
            Ok(())
        });
        self.has_lost_stream |= failed.iter().any(|(_, feed)| feed.confirmed.is_some());
        if has_new_confirmation {
            self.keeper.plan_now();
        }
        if has_new_flags {
            self.inherited = self.feeds().filter_map(Feed::leader_flags).fold(0, |a, b| a | b);
        }
    }

    /// Chooses the sources, and opens and closes streams accordingly.
    fn plan(&mut self, node: &Node, now_ms: u64) {
        let notifier = &node.replica.notifier;
        let is_needed = self.demand != 0 && node.may_need_events();
        match (std::mem::replace(&mut self.is_filtering, is_needed), is_needed) {
            (false, true) => notifier.start_filter(),
            (true, false) => notifier.stop_filter(),
            _ => {}
        }
        if !is_needed {
            let had_leader = self.feeds().any(|feed| feed.leader_flags().is_some());
            self.has_lost_stream |= had_leader;
            self.keeper.streams.clear();
            self.inherited = 0;
            return;
        }
        // Another replica can replace a node that has failed, and commands need not wait for it.
        let has_failed = |to| self.keeper.has_just_failed(to, now_ms);
        let mut sources = node.event_sources(|to| {
            let shards = self.feed_from(to).map_or(Shards::NONE, |feed| feed.shards);
            if has_failed(to) { None } else { Some(shards) }
        });
        // A leader is asked even for nothing, because it reports its flags.
        sources.retain(|to, (relation, _)| {
            !has_failed(*to) && (*relation != Relation::Peer || is_on(self.classes))
        });
        let is_leaderless = node.topology().is_leaderless();
        self.keeper.streams.retain_mut(|(stream, feed)| {
            let chosen = sources.get(&stream.to).copied();
            let overlaps = is_leaderless && feed.relation != Relation::Follower;
            if chosen.map_or(!overlaps, |it| it.0 != feed.relation) {
                // Another shard's leader matters only while it has slots, which is checked later.
                self.has_lost_stream |= feed.leader_flags().is_some();
                return false;
            }
            feed.assign(chosen.map_or(Shards::NONE, |(_, shards)| shards), now_ms)
        });
        for (to, (relation, shards)) in sources {
            self.keeper.dial(to, Purpose::Events(relation), now_ms, |_| {
                self.last_id += 1;
                Feed {
                    id: SourceId(self.last_id),
                    relation,
                    shards,
                    overlap: Shards::NONE,
                    overlap_until_ms: 0,
                    sent: None,
                    confirmed: None,
                    held: None,
                }
            });
        }
    }
}

impl Feed {
    /// Returns whether the stream is still needed.
    fn assign(&mut self, shards: Shards, now_ms: u64) -> bool {
        let replaced = std::mem::replace(&mut self.shards, shards).without(shards);
        if !replaced.is_empty() {
            self.overlap = self.overlap.with(replaced);
            self.overlap_until_ms = now_ms + OVERLAP_MS;
        } else if now_ms >= self.overlap_until_ms {
            self.overlap = Shards::NONE;
        }
        // A source confirms that it is asked for nothing only once it has sent all that it owes.
        !shards.with(self.overlap).is_empty()
            || self.confirmed.is_some_and(|(want, _)| want.shards != 0)
    }

    fn ask(&mut self, stream: &mut SideStream, classes: u64, now_ms: u64) {
        let want = Want { classes, shards: self.shards.with(self.overlap).bits() };
        if self.sent.is_none_or(|(sent, due_ms)| sent != want || now_ms >= due_ms) {
            stream.put(&want);
            self.sent = Some((want, now_ms + HEARTBEAT_MS));
        }
    }

    /// Whether no command needs to wait for this source.
    fn is_settled(&self) -> bool {
        let is_confirmed = self.sent.zip(self.confirmed).is_some_and(|(a, b)| a.0 == b.0);
        is_confirmed || self.shards.is_empty()
    }

    /// The source's own flags, if this node is its follower or proxy.
    fn leader_flags(&self) -> Option<u64> {
        let (_, flags) = self.confirmed?;
        if self.relation == Relation::Peer { None } else { Some(if_on(flags)) }
    }

    fn receive(
        &mut self,
        stream: &mut SideStream,
        node: &Node,
        flags: u64,
        applied: Lsn,
        now_ms: u64,
    ) -> io::Result<()> {
        loop {
            if let Some((after, notice)) = &self.held {
                // The source is not silent while this end does not read.
                stream.heard_ms = now_ms;
                if *after > applied {
                    return Ok(());
                }
                node.replica.on_notice(self.id, notice, flags);
                self.held = None;
            }
            match stream.take::<Message>(now_ms)? {
                Some(Message::Event { after, notice }) => self.held = Some((after, notice)),
                Some(Message::Confirmed { want, flags }) => {
                    let before = self.confirmed.replace((want, flags)).map_or(0, |it| it.0.shards);
                    let added = Shards::of_bits(want.shards & !before);
                    node.replica.notifier.renew_source(self.id, added);
                }
                None => return Ok(()),
            }
        }
    }
}
