//! The listener's end of the event streams: opens one to each source while there is demand.
//!
//! Invariants:
//! * A follower publishes its leader's event only after it has applied the record.
//! * No subscriber stays connected through a time in which a source's events did not arrive.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use trefoil_clock::{Lsn, NodeId, Shards, SortedMap};
use trefoil_config::event_classes::{if_on, is_on};
use trefoil_replica::feed::notify::{Gap, Notice, OVERLAP_MS, Relation, SourceId, Want};

use super::super::bus::NO_CONNECTION;
use super::super::framed::Framed;
use super::continuity::Continuity;
use super::{Message, SILENCE_MS_MAX};
use crate::event_loop::Environment;
use crate::event_loop::links::{Links, StreamRequest};
use crate::event_loop::stream_header::Purpose;
use crate::mail::Mail;
use crate::node::Node;
use crate::node::pubsub::Coverage;
use crate::session::Login;
use crate::table::Names;

/// How often the sources are chosen again.
const PLAN_INTERVAL_MS: u64 = 50;
const HEARTBEAT_MS: u64 = 1_000;
/// A node is not asked again for this long after its stream has failed.
const RETRY_MS: u64 = 200;
/// A command's demand lasts this long, by when its subscription or setting has taken over.
const REQUEST_MS: u64 = 1_000;
/// The demand of closed subscribers lasts this long, so that they find the same flags on return.
const RETURN_MS: u64 = 60_000;
/// Commands wait this long for a source that does not confirm.
const CONFIRMATION_MS_MAX: u64 = 3_000;
const WARNING_INTERVAL_MS: u64 = 10_000;

/// The streams on which this node receives events.
#[derive(Default)]
pub(super) struct Feeds {
    feeds: SortedMap<NodeId, Feed>,
    /// The demand of recent commands, and when it ends.
    requested: (u64, u64),
    /// All demand, in the bits of [`Coverage`].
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
    /// The nodes whose streams have failed, and when they may be asked again.
    retry_at_ms: SortedMap<NodeId, u64>,
    last_id: u64,
    is_filtering: bool,
    plan_due_ms: u64,
    warning_due_ms: u64,
}

struct Feed {
    stream: Framed,
    id: SourceId,
    relation: Relation,
    /// The shards for which this is a chosen source.
    shards: Shards,
    /// The shards for which it has been replaced, and until when they are still asked for.
    overlap: (Shards, u64),
    /// The last request, and when it is repeated.
    sent: Option<(Want, u64)>,
    /// The last request that the source has confirmed, and the source's own flags.
    confirmed: Option<(Want, u64)>,
    /// An event whose record has not been applied here. Nothing more is read meanwhile.
    held: Option<(Lsn, Notice)>,
    heard_ms: u64,
}

impl Feeds {
    /// Returns whether an event is waiting for its record to be applied.
    pub(super) fn step(
        &mut self,
        node: &Node,
        links: &mut Links,
        environment: &mut dyn Environment,
    ) -> bool {
        let coverage = &node.event_coverage;
        let relayed = node.topology().merges().then(|| node.replica.notifier.downstream_classes());
        let own = if_on(node.replica.settings.notify.load(Relaxed));
        let subscribed = node.hub.has_event_subscribers().then_some(own | Coverage::SUBSCRIBERS);
        let lasting = relayed.unwrap_or(0) | subscribed.unwrap_or(0);
        if self.demand | lasting | coverage.requested.load(Relaxed) == 0 {
            return false;
        }
        let now_ms = environment.monotonic_ms();
        if !self.update_demand(coverage, lasting, now_ms) {
            return true;
        }
        let has_subscribers = self.demand & Coverage::SUBSCRIBERS != 0;
        let takes = has_subscribers && !node.redirects_to_replicas();
        let flags = |inherited| if is_on(own) { own } else { inherited };
        self.receive(node, if takes { flags(self.inherited) } else { 0 }, now_ms);
        let classes = match takes {
            true => flags(self.inherited) | (self.demand & !Coverage::SUBSCRIBERS),
            false => relayed.unwrap_or(0),
        };
        let before = std::mem::replace(&mut self.classes, classes);
        if is_on(classes) && !is_on(before) {
            // A leader's flags can turn events on with no command here, and need the same deadline.
            coverage.covered.store(0, SeqCst);
            self.continuity.on_new_demand();
        }
        if before != classes || now_ms >= self.plan_due_ms {
            self.plan_due_ms = now_ms + PLAN_INTERVAL_MS;
            self.plan(node, links, environment);
            self.check_continuity(node, now_ms);
        }
        self.feeds.values_mut().for_each(|feed| feed.ask(classes, now_ms));
        self.update_coverage(node, now_ms);
        self.feeds.values().any(|feed| feed.held.is_some())
    }

    /// Returns false if a command may rely on coverage that has just ended. The next step then sees
    /// its demand.
    fn update_demand(&mut self, coverage: &Coverage, lasting: u64, now_ms: u64) -> bool {
        match coverage.requested.swap(0, SeqCst) {
            0 if now_ms >= self.requested.1 => self.requested.0 = 0,
            0 => {}
            more => self.requested = (self.requested.0 | more, now_ms + REQUEST_MS),
        }
        let demand = lasting | self.requested.0;
        if demand != self.demand {
            coverage.covered.fetch_and(demand, SeqCst);
            if coverage.requested.load(SeqCst) & !demand != 0 {
                return false;
            }
            coverage.planned.store(demand, SeqCst);
            (self.demand, self.plan_due_ms) = (demand, now_ms);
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
        let wants = self.feeds.values().filter_map(|feed| Some(feed.confirmed?.0));
        let partitions = Shards::of_bits(wants.fold(0, |all, want| all | want.shards));
        let is_confirmed = |to| self.feeds.get(&to).is_some_and(|feed| feed.confirmed.is_some());
        let has_all = node.has_all_event_sources(is_confirmed, partitions, is_on(self.classes));
        if !self.continuity.advance(has_all, has_lost_stream) || !is_on(self.classes) {
            return;
        }
        // In this order, so that a closed subscriber waits for the sources when it returns.
        node.event_coverage.covered.store(0, SeqCst);
        let gap = if node.topology().merges() { Gap::Relayed } else { Gap::Local };
        node.replica.notifier.report_gap(gap);
        if node.hub.has_event_subscribers() {
            self.requested = (self.requested.0 | Coverage::SUBSCRIBERS, now_ms + RETURN_MS);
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
        if is_late || (!lacks_source && self.feeds.values().all(Feed::is_settled)) {
            self.continuity.on_admitted();
            self.uncovered_since_ms = None;
            node.event_coverage.covered.store(self.demand, SeqCst);
            (0..node.replica.workers as u32).for_each(|worker| node.post.post(worker, Mail::Wake));
        }
    }

    /// Publishes the events that have arrived, and drops the streams that have failed.
    fn receive(&mut self, node: &Node, flags: u64, now_ms: u64) {
        let mut has_change = false;
        self.feeds.retain(|to, feed| {
            let follows = feed.relation == Relation::Follower && !node.topology().is_proxy();
            let applied = if follows { node.replica.applier.applied() } else { Lsn(u64::MAX) };
            let (before, confirmed) = (feed.leader_flags(), feed.confirmed);
            let Err(error) = feed.receive(node, flags, applied, now_ms) else {
                if feed.confirmed != confirmed {
                    self.plan_due_ms = now_ms;
                    // Subscribers that were admitted without this source have missed its events.
                    self.has_lost_stream |=
                        confirmed.is_none() && self.continuity == Continuity::Broken;
                }
                has_change |= before.is_some() && before != feed.leader_flags();
                // A new leader without flags does not end those of the old one: a client of the
                // proxy may have relied on them instead of setting its own.
                self.inherited |= feed.leader_flags().unwrap_or(0);
                return true;
            };
            if is_on(self.classes) && !feed.shards.is_empty() && now_ms >= self.warning_due_ms {
                self.warning_due_ms = now_ms + WARNING_INTERVAL_MS;
                tracing::warn!("Keyspace events cannot be received from node {to}: {error}");
            }
            self.has_lost_stream |= feed.confirmed.is_some();
            self.retry_at_ms.insert(*to, now_ms + RETRY_MS);
            self.plan_due_ms = now_ms;
            false
        });
        if has_change {
            self.inherited =
                self.feeds.values().filter_map(Feed::leader_flags).fold(0, |a, b| a | b);
        }
    }

    /// Chooses the sources, and opens and closes streams accordingly.
    fn plan(&mut self, node: &Node, links: &mut Links, environment: &mut dyn Environment) {
        let (now_ms, notifier) = (environment.monotonic_ms(), &node.replica.notifier);
        let is_needed = self.demand != 0 && node.may_need_events();
        match (std::mem::replace(&mut self.is_filtering, is_needed), is_needed) {
            (false, true) => notifier.start_filter(),
            (true, false) => notifier.stop_filter(),
            _ => {}
        }
        self.retry_at_ms.retain(|_, at_ms| now_ms < *at_ms);
        if !is_needed {
            self.has_lost_stream |= self.feeds.values().any(|it| it.leader_flags().is_some());
            self.feeds.clear();
            self.inherited = 0;
            return;
        }
        let mut sources = node.event_sources(|to| {
            let shards = self.feeds.get(&to).map_or(Shards::NONE, |feed| feed.shards);
            (!self.retry_at_ms.contains_key(&to)).then_some(shards)
        });
        // A leader is asked even for nothing, because it reports its flags.
        sources.retain(|to, (relation, _)| {
            !self.retry_at_ms.contains_key(to)
                && (*relation != Relation::Peer || is_on(self.classes))
        });
        let is_leaderless = node.topology().is_leaderless();
        self.feeds.retain(|to, feed| {
            let chosen = sources.get(to).copied();
            let overlaps = is_leaderless && feed.relation != Relation::Follower;
            if chosen.map_or(!overlaps, |it| it.0 != feed.relation) {
                // Another shard's leader matters only while it has slots, which is checked later.
                self.has_lost_stream |= feed.leader_flags().is_some();
                return false;
            }
            feed.assign(chosen.map_or(Shards::NONE, |(_, shards)| shards), now_ms)
        });
        for (to, (relation, shards)) in sources {
            self.feeds.entry(to).or_insert_with(|| {
                let (purpose, names, login) =
                    (Purpose::Events(relation), Names::Verbatim, &Login::default());
                let request = StreamRequest { to, purpose, names, login, token: NO_CONNECTION };
                self.last_id += 1;
                Feed {
                    stream: Framed::new(links.open(node, &request, environment)),
                    id: SourceId(self.last_id),
                    relation,
                    shards,
                    overlap: (Shards::NONE, 0),
                    sent: None,
                    confirmed: None,
                    held: None,
                    heard_ms: now_ms,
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
            self.overlap = (self.overlap.0.with(replaced), now_ms + OVERLAP_MS);
        } else if now_ms >= self.overlap.1 {
            self.overlap.0 = Shards::NONE;
        }
        // A source confirms that it is asked for nothing only once it has sent all that it owes.
        !shards.with(self.overlap.0).is_empty()
            || self.confirmed.is_some_and(|(want, _)| want.shards != 0)
    }

    fn ask(&mut self, classes: u64, now_ms: u64) {
        let want = Want { classes, shards: self.shards.with(self.overlap.0).bits() };
        if self.sent.is_none_or(|(sent, due_ms)| sent != want || now_ms >= due_ms) {
            self.stream.put(&want);
            self.sent = Some((want, now_ms + HEARTBEAT_MS));
        }
        self.stream.flush();
    }

    /// Whether no command needs to wait for this source.
    fn is_settled(&self) -> bool {
        let is_confirmed = self.sent.zip(self.confirmed).is_some_and(|(a, b)| a.0 == b.0);
        is_confirmed || self.shards.is_empty()
    }

    /// The source's own flags, if this node is its follower or proxy.
    fn leader_flags(&self) -> Option<u64> {
        self.confirmed.filter(|_| self.relation != Relation::Peer).map(|(_, flags)| if_on(flags))
    }

    fn receive(&mut self, node: &Node, flags: u64, applied: Lsn, now_ms: u64) -> io::Result<()> {
        loop {
            if let Some((after, notice)) = &self.held {
                self.heard_ms = now_ms;
                if *after > applied {
                    return Ok(());
                }
                node.replica.on_notice(self.id, notice, flags);
                self.held = None;
            }
            match self.stream.take::<Message>(|| self.heard_ms = now_ms)? {
                Some(Message::Event { after, notice }) => self.held = Some((after, notice)),
                Some(Message::Confirmed { want, flags }) => {
                    let before = self.confirmed.replace((want, flags)).map_or(0, |it| it.0.shards);
                    let added = Shards::of_bits(want.shards & !before);
                    node.replica.notifier.renew_source(self.id, added);
                }
                None if now_ms > self.heard_ms + SILENCE_MS_MAX => {
                    return Err(io::Error::other(format!("it is silent for {SILENCE_MS_MAX} ms")));
                }
                None => return Ok(()),
            }
        }
    }
}
