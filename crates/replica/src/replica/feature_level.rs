//! The node's feature level: the gate for new formats, and the driver that raises it.
//!
//! Code that writes an effect, entry or message of a new level first asks
//! [`FeatureLevels::allows`]. [`trefoil_cluster::feature_level`] makes the decisions.
//!
//! Invariant: a level is on disk before it is enforced, and enforced before it is reported.

mod roster;

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::SeqCst};

use trefoil_clock::{FeatureLevel, NodeId, SortedMap};
use trefoil_cluster::feature_level::{
    Founding, Holdout, Levels, Outlook, PollFailure, Report, Role, Settling, Survey,
};
use trefoil_config::region_map::Participation;
use trefoil_log::FormatVersion;
use trefoil_wire::refusal::Refusal;

use super::Replica;
use crate::sync::lock;

/// The levels of a running node, and what it knows about the other members.
pub struct FeatureLevels {
    required: AtomicU16,
    agreed: AtomicU16,
    /// The node has been told to join another cluster and is not yet a member of it.
    is_leaving: AtomicBool,
    /// The REPLICAOF leader may need this node's reports, which it cannot ask for.
    leader_is_waiting: AtomicBool,
    /// Set while a new node finds out its cluster's level. It is locked before `survey`.
    settling: Mutex<Option<Settling>>,
    /// Set while a new node may belong to a new cluster. No other lock is taken while it is held.
    founding: Mutex<Option<Founding>>,
    survey: Mutex<Survey>,
    /// The stored [`Survey::former`]. It is locked before `survey`, and while levels are stored.
    stored_former: Mutex<SortedMap<NodeId, String>>,
}

impl FeatureLevels {
    /// A replica without a data directory has no older members, so it starts at the newest level.
    pub(crate) fn new(node: NodeId) -> FeatureLevels {
        FeatureLevels {
            required: AtomicU16::new(FeatureLevel::CURRENT.0),
            agreed: AtomicU16::new(FeatureLevel::CURRENT.0),
            is_leaving: AtomicBool::new(false),
            leader_is_waiting: AtomicBool::new(false),
            settling: Mutex::default(),
            founding: Mutex::default(),
            survey: Mutex::new(Survey::new(node, FeatureLevel::CURRENT, SortedMap::new())),
            stored_former: Mutex::default(),
        }
    }

    /// Whether the features of `level` may be used.
    #[inline]
    #[must_use]
    pub fn allows(&self, level: FeatureLevel) -> bool {
        level <= FeatureLevel::PREVIOUS || level <= self.agreed()
    }

    /// The level in force.
    #[must_use]
    pub fn agreed(&self) -> FeatureLevel {
        FeatureLevel(self.agreed.load(SeqCst))
    }

    /// Peers that do not support this level are refused.
    #[must_use]
    pub fn required(&self) -> FeatureLevel {
        FeatureLevel(self.required.load(SeqCst))
    }

    /// Whether the level is about to rise because this node is new. `now_ms` is monotonic.
    #[must_use]
    pub fn outlook(&self, now_ms: u64) -> Outlook {
        lock(&self.settling)
            .as_ref()
            .map_or(Outlook::Steady, |it| it.outlook(now_ms, self.levels()))
    }

    /// The members that are not known to support `level`.
    #[must_use]
    pub fn holdouts(&self, level: FeatureLevel) -> Vec<Holdout> {
        if self.allows(level) { Vec::new() } else { lock(&self.survey).holdouts(level) }
    }

    /// See [`Survey::blocker`].
    #[must_use]
    pub(crate) fn blocker(&self, level: FeatureLevel) -> Option<Holdout> {
        lock(&self.survey).blocker(level, self.levels())
    }

    /// See [`Founding::on_older_seed`].
    pub fn on_older_seed(&self) {
        lock(&self.founding).iter_mut().for_each(Founding::on_older_seed);
    }

    /// Whether this node is known to allow every feature that the member `node` does.
    #[must_use]
    pub fn has_level_of(&self, node: NodeId) -> bool {
        self.allows(FeatureLevel::CURRENT)
            || lock(&self.survey).agreed_on(node).is_some_and(|level| self.allows(level))
    }

    /// Checks that `feature`, such as a command, may be used.
    ///
    /// # Errors
    /// The text for the client, which names the members that hold the level back.
    #[inline]
    pub fn check(&self, level: FeatureLevel, feature: &str) -> Result<(), String> {
        if self.allows(level) { Ok(()) } else { Err(self.refusal(level, feature)) }
    }

    #[cold]
    fn refusal(&self, level: FeatureLevel, feature: &str) -> String {
        let holdouts: Vec<String> = self.holdouts(level).iter().map(Holdout::to_string).collect();
        let agreed = self.agreed();
        String::from(match holdouts.is_empty() {
            true => Refusal::LevelRising.with(&[&feature, &level, &agreed]),
            false => {
                Refusal::LevelHeldBack.with(&[&feature, &level, &agreed, &holdouts.join("; ")])
            }
        })
    }

    /// Whether this node has to send reports to its REPLICAOF leader, even at the newest level.
    #[must_use]
    pub fn leader_is_waiting(&self) -> bool {
        self.leader_is_waiting.load(SeqCst)
    }

    /// Takes a report; see [`Survey::on_report`].
    pub fn on_report(&self, at_ms: u64, dialed: Option<&str>, report: Report) {
        if dialed.is_some() && report.leads && report.levels.agreed >= FeatureLevel::CURRENT {
            self.leader_is_waiting.store(false, SeqCst);
        }
        lock(&self.survey).on_report(at_ms, dialed, report);
    }

    /// Whether this node waits for `node` because it belonged to the group that this node followed.
    #[must_use]
    pub fn is_former_member(&self, node: NodeId) -> bool {
        lock(&self.survey).former().contains_key(&node)
    }

    /// Takes the report of the node at a peer address, or the reason why there is none.
    pub(crate) fn on_poll(
        &self,
        address: &str,
        asked_ms: u64,
        report: Result<Report, PollFailure>,
    ) {
        if let Some(settling) = &mut *lock(&self.settling) {
            settling.on_poll(address, asked_ms, report.is_ok());
        }
        if let Some(founding) = &mut *lock(&self.founding) {
            founding.on_poll(address, report.as_ref());
        }
        match report {
            Ok(report) => self.on_report(asked_ms, Some(address), report),
            Err(_) => lock(&self.survey).on_unreachable(address),
        }
    }

    /// This node's report as of the last [`Replica::update_feature_level`].
    #[must_use]
    pub fn report(&self) -> Report {
        let levels = self.levels();
        let is_new = levels.agreed == FeatureLevel::PREVIOUS
            && lock(&self.founding).as_ref().is_some_and(Founding::is_new);
        Report { is_new, ..lock(&self.survey).report(levels) }
    }

    /// Notes that this node is new to its cluster, whose level may be above the stored one.
    pub fn mark_new(&self) {
        *lock(&self.settling) = Some(Settling::default());
        *lock(&self.founding) = Some(Founding::default());
        self.mark_joining();
    }

    /// See [`Survey::mark_joining`]. Unlike a new node, this one cannot found a cluster.
    pub fn mark_joining(&self) {
        lock(&self.survey).mark_joining();
    }

    /// Sets the levels without storing them, for a start and for tests.
    pub fn set(&self, levels: Levels) {
        // Readers must never see `agreed` above `required`.
        self.agreed.fetch_min(levels.agreed.0, SeqCst);
        self.required.store(levels.required.0, SeqCst);
        self.agreed.store(levels.agreed.0, SeqCst);
    }

    fn levels(&self) -> Levels {
        let (agreed, required) = (self.agreed(), self.required());
        Levels { required, agreed: agreed.min(required) }
    }
}

impl Replica {
    /// Loads the stored levels. Call it once the manifest is set, and before any peer connects.
    ///
    /// # Errors
    /// The file `replication.former` is unreadable.
    pub fn load_feature_level(&self) -> io::Result<()> {
        let Some(manifest) = self.manifest.get() else { return Ok(()) };
        let (state, former) = (&self.feature_level, manifest.disk().load_former()?);
        lock(&state.stored_former).clone_from(&former);
        let node = self.replication.identity().node;
        *lock(&state.survey) = Survey::new(node, FeatureLevel::CURRENT, former);
        self.adopt_levels(manifest.levels());
        Ok(())
    }

    /// Raises the levels as far as the members allow. It may write to the disk.
    ///
    /// # Errors
    /// The levels cannot be stored, and are unchanged.
    pub fn update_feature_level(&self, now_ms: u64) -> io::Result<()> {
        self.change_levels(|survey, levels| survey.step(now_ms, roster::roster(self), levels))?;
        if roster::role(self) == Role::Leader {
            self.found_feature_level()?;
        }
        self.end_founding();
        Ok(())
    }

    /// See [`Settling::step`].
    pub(crate) fn update_outlook(&self, now_ms: u64, addresses: &[String]) {
        let (state, newest) = (&self.feature_level, FeatureLevel::CURRENT);
        let may_be_new =
            self.may_found() && lock(&state.founding).as_ref().is_some_and(|it| !it.is_refused());
        lock(&state.settling).take_if(|it| {
            state.allows(newest)
                || !it.step(now_ms, state.levels(), addresses, &state.holdouts(newest), may_be_new)
        });
    }

    /// Whether this is a merging node that lacks the current level, and joins no cluster.
    fn may_found(&self) -> bool {
        self.feature_level.agreed() == FeatureLevel::PREVIOUS
            && self.topology().merges()
            && self.members().participation() == Participation::Active
            && !self.settings.replication.region_joins.load(SeqCst)
    }

    /// Puts the newest level in force if this node's multi-leader or leaderless cluster is new.
    /// Call it on a node that leads its region, or is about to.
    ///
    /// # Errors
    /// The levels cannot be stored, and are unchanged.
    pub fn found_feature_level(&self) -> io::Result<()> {
        let (state, newest) = (&self.feature_level, FeatureLevel::CURRENT);
        if !self.may_found() {
            return Ok(());
        }
        let (addresses, holdouts) = (self.member_peer_addresses(), state.holdouts(newest));
        let is_due =
            lock(&state.founding).as_ref().is_some_and(|it| it.is_due(&addresses, &holdouts));
        if is_due { self.set_founding_level(newest) } else { Ok(()) }
    }

    /// Whether this node is new, and cannot tell yet whether its cluster is new too.
    #[must_use]
    pub fn awaits_first_polls(&self) -> bool {
        let founding = &self.feature_level.founding;
        if !self.topology().merges() || lock(founding).is_none() {
            return false;
        }
        let addresses = self.member_peer_addresses();
        lock(founding).as_ref().is_some_and(|it| !it.has_polled(&addresses))
    }

    /// Removes the marker of a new node once it has a level, or has met an existing cluster.
    fn end_founding(&self) {
        let has_level = self.feature_level.agreed() > FeatureLevel::PREVIOUS;
        let ended = lock(&self.feature_level.founding).take_if(|it| has_level || !it.is_new());
        if ended.is_some()
            && self.topology().merges()
            && let Some(manifest) = self.manifest.get()
        {
            manifest.disk().unmark_new();
        }
    }

    /// Whether a starting node must not accept clients yet. In the multi-leader and leaderless
    /// modes, a level can change how ordinary writes are ordered and merged.
    #[must_use]
    pub fn awaits_first_level(&self, now_ms: u64) -> bool {
        self.topology().merges() && self.feature_level.outlook(now_ms) == Outlook::Rising
    }

    /// The peer addresses of the members, except for nodes that are linked by REPLICAOF.
    #[must_use]
    pub fn member_peer_addresses(&self) -> Vec<String> {
        roster::peer_addresses(self)
    }

    /// Takes over the level that a node requires, before any of its records arrive.
    ///
    /// # Errors
    /// The level cannot be stored, so the link must be closed.
    pub fn require_feature_level(&self, level: FeatureLevel) -> io::Result<()> {
        self.change_levels(|_, own| Levels { required: own.required.max(level), ..own })
    }

    /// Sets the level of a cluster that this node is about to found, and that has no other member
    /// yet.
    ///
    /// # Errors
    /// The levels cannot be stored, and are unchanged.
    pub fn set_founding_level(&self, level: FeatureLevel) -> io::Result<()> {
        self.change_levels(|_, own| Levels {
            required: own.required.max(level),
            agreed: own.agreed.max(level),
        })
    }

    /// Gives up the level, because another cluster's data is about to replace this node's.
    ///
    /// # Errors
    /// The levels cannot be stored, and are unchanged.
    pub fn reset_feature_level(&self) -> io::Result<()> {
        self.change_levels(|survey, _| {
            survey.reset();
            Levels::default()
        })?;
        self.feature_level.mark_new();
        Ok(())
    }

    /// Like [`Replica::reset_feature_level`], for a node that leads alone and must now rejoin.
    ///
    /// # Errors
    /// The levels cannot be stored, and are unchanged.
    pub fn reset_feature_level_to_rejoin(&self) -> io::Result<()> {
        self.feature_level.is_leaving.store(true, SeqCst);
        self.reset_feature_level()
    }

    /// Remembers a REPLICAOF leader, so that this node waits for it after a promotion.
    pub(crate) fn remember_leader(&self, leader: NodeId) -> io::Result<()> {
        self.feature_level.leader_is_waiting.store(true, SeqCst);
        self.change_levels(|survey, levels| {
            if levels.required < FeatureLevel::CURRENT {
                survey.on_follow(leader);
            }
            levels
        })
    }

    /// Stops waiting for a node of this node's former REPLICAOF group.
    pub(crate) fn forget_former_member(&self, node: NodeId) -> io::Result<()> {
        self.change_levels(|survey, levels| {
            survey.forget(node);
            levels
        })
    }

    /// Puts stored levels into effect, starting with the format of the files that they allow.
    fn adopt_levels(&self, levels: Levels) {
        // Only merged records need more than version 2.
        let version = if self.keyspace.is_merged() { FormatVersion::V6 } else { FormatVersion::V2 };
        self.log.set_format_version(version);
        self.keyspace.set_feature_level(levels.agreed);
        self.feature_level.set(levels);
    }

    /// Stores the result of `change`, and then puts it into effect.
    fn change_levels(&self, change: impl FnOnce(&mut Survey, Levels) -> Levels) -> io::Result<()> {
        let state = &self.feature_level;
        let mut stored_former = lock(&state.stored_former);
        let before = state.levels();
        let (levels, former) = {
            let mut survey = lock(&state.survey);
            (change(&mut survey, before), survey.former().clone())
        };
        if let Some(manifest) = self.manifest.get() {
            manifest.set_levels(levels)?;
            if former != *stored_former {
                manifest.disk().save_former(&former)?;
                *stored_former = former;
            }
        }
        // A worker that sees a lower level must also see that it is about to rise again.
        let mut settling = lock(&state.settling);
        if levels.agreed < before.agreed {
            *settling = Some(Settling::default());
        }
        self.adopt_levels(levels);
        drop(settling);
        if levels.agreed > before.agreed {
            tracing::info!(
                "the feature level is now {}; releases that do not support it are refused",
                levels.agreed
            );
        }
        Ok(())
    }
}
