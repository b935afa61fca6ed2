//! One attempt at a migration: it finds out how far earlier ones have come, and takes over.
//!
//! Invariant: a fence is lifted only if its token can no longer open the target. Either this
//! process made the token and never sent OPEN, or every node of the target has a newer token and
//! none is open.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use trefoil_status::record::Record;

use super::cluster::{Cluster, Seeds};
use super::copier::{Copier, SLOT_PREFIX, copy_catalog, drop_slot};
use super::cutover::{self, Interrupts};
use super::from_redis::{self, Mirror, Source};
use super::{MAX_PAUSE_MS, MigrateOptions, check, feed_slots};
use crate::progress::say;

/// Between two rounds, writes to one key add up to a single copy.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(100);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(2);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const TARGET_RUNS: &str = "after a cutover it has the newest writes, so repair it (see `trefoil \
    status`). To give up an unfinished migration, omit --force";
const SOURCE_RUNS: &str = "it may have newer writes, so start or remove its failed nodes, and \
    omit --force";

/// The state that this process keeps between attempts.
pub(super) struct Migration<'o> {
    options: &'o MigrateOptions,
    source: Seeds,
    target: Seeds,
    /// Whether the source is Redis or Valkey. It is unknown until one of its nodes has answered.
    is_from_redis: Option<bool>,
    /// The start of this process's tokens. That of a later process sorts after it.
    owner: Option<String>,
    /// The tokens of this process that may be in a fence, and were never used to open the target.
    unused_tokens: Vec<String>,
    pub(super) interrupts: Interrupts,
    has_checked: bool,
    pub(super) has_followed: bool,
    pub(super) may_be_fenced: bool,
}

impl<'o> Migration<'o> {
    pub(super) fn new(options: &'o MigrateOptions) -> Result<Migration<'o>> {
        let MigrateOptions { login, to_user, to_password_file, .. } = options;
        let same = login.with_tls(options.to_tls, options.to_tls_ca_cert_file.clone());
        let other = same.with_login(to_user.clone(), to_password_file.clone());
        login.connector().and_then(|_| other.connector())?;
        let seeds = |name, addresses: &Vec<String>, logins| Seeds {
            name,
            addresses: addresses.clone(),
            logins,
            has_answered: false,
        };
        Ok(Migration {
            options,
            source: seeds("source", &options.from, vec![login.clone()]),
            target: seeds("target", &options.to, vec![same, other]),
            is_from_redis: None,
            owner: None,
            unused_tokens: Vec::new(),
            interrupts: Interrupts::new()?,
            has_checked: false,
            has_followed: false,
            may_be_fenced: false,
        })
    }

    pub(super) fn attempt(&mut self) -> Result<()> {
        let options = self.options;
        if options.force && !options.abort {
            return self.force();
        }
        if self.is_from_redis.is_none() {
            self.is_from_redis = from_redis::is_redis(&self.source);
            if self.is_from_redis == Some(true) && options.to_password_file.is_some() {
                // The users are not copied, so the target never needs the source's password.
                self.target.logins.remove(0);
            }
        }
        match self.is_from_redis {
            Some(true) => self.attempt_from_redis(),
            _ if options.force => self.force(),
            _ => self.attempt_from_trefoil(),
        }
    }

    fn attempt_from_redis(&mut self) -> Result<()> {
        let options = self.options;
        ensure!(
            !options.move_slots
                && options.skip_slot.is_empty()
                && options.max_pause == MAX_PAUSE_MS,
            "--move-slots, --skip-slot and --max-pause do not apply to a Redis source"
        );
        ensure!(!options.force, "a migration does not change a Redis source, so keep using it");
        let mut source = Source::connect(&mut self.source, options)?;
        let mut target = self.target.connect()?;
        if self.yields_to_successor(&target)? {
            return Ok(());
        }
        let earlier = target.reported("import-sources").unwrap_or_default();
        let is_source = |word: &str| self.source.addresses.iter().any(|it| it == word);
        let is_ours = earlier.split(',').any(is_source) && target.reported("fence-id").is_none();
        if is_ours && target.is_opened() {
            return from_redis::on_opened(&mut target, options);
        }
        check::require_new_target(&target, is_source)?;
        ensure!(is_ours || !options.abort, "there is no migration into the target");
        if !self.has_checked && !options.abort {
            from_redis::report(&mut source, &mut target)?;
            self.has_checked = true;
        }
        if options.check {
            return Ok(());
        }
        let addresses = self.source.addresses.clone();
        let words = earlier.split_terminator(',').chain(addresses.iter().map(String::as_str));
        let token = self.take_over(words, &mut target)?;
        if target.is_opened() {
            return from_redis::on_opened(&mut target, options);
        }
        if options.abort {
            say(cutover::ABORTED);
            return Ok(());
        }
        let mirror = Mirror::start(source, target, token, options)?;
        match options.cutover {
            true => from_redis::cut_over(mirror),
            false => mirror.follow(&mut self.has_followed),
        }
    }

    fn attempt_from_trefoil(&mut self) -> Result<()> {
        let options = self.options;
        let mut source = self.source.connect()?;
        ensure!(
            options.max_load.is_none() && !options.ignore_counter,
            "--max-load and --ignore-counter apply only to a Redis source"
        );
        // It is read before the takeover, so it cannot be the fence of a later attempt.
        let fence = source.reported("fence-token");
        self.may_be_fenced = fence.is_some();
        let mut target = self.target.connect()?;
        if self.yields_to_successor(&target)? {
            return Ok(());
        }
        check::require_suitable(&source, &target).inspect_err(|_| self.may_be_fenced = false)?;
        if target.is_opened() {
            return self.on_opened(&mut source, &mut target);
        }
        self.require_no_other_target(&source, &target)?;
        if !self.has_checked && !options.abort {
            check::report(&mut source, &mut target, options)?;
            self.has_checked = true;
        }
        if options.check {
            return Ok(());
        }
        ensure!(fence.is_none() || options.cutover || options.abort, "a cutover has not finished");
        ensure!(
            !options.abort || target.reported("import-id").is_some(),
            "there is no migration into the target"
        );
        // --force must also look for the nodes that are down now.
        let earlier = target.reported("import-sources").filter(|_| !source.missing.is_empty());
        let nodes = source.members.iter().flat_map(|it| [&it.id, &it.address]);
        let words = nodes.chain(&source.missing_addresses).map(String::as_str);
        let words = earlier.iter().flat_map(|it| it.split(',')).chain(words);
        let token = self.take_over(words, &mut target)?;
        if target.is_opened() {
            return self.on_opened(&mut source, &mut target);
        }
        if let Some(fence) = fence {
            say("Opening the source again after an interrupted cutover.");
            lift_fence(&mut source, &fence)?;
            self.may_be_fenced = false;
        }
        if options.abort {
            return cutover::finish_abort(&mut source, &target);
        }
        feed_slots::drop_created(&mut target, &token)?;
        if copy_catalog(&mut source, &mut target, &token)? {
            // The copied users may have replaced the login.
            target = self.target.connect()?;
        }
        let mut copier = Copier::start(source, target, token, options)?;
        if options.cutover { self.cut_over(&mut copier) } else { self.follow(&mut copier) }
    }

    /// A restored backup of the target has the same migration, which the original may have ended.
    fn require_no_other_target(&mut self, source: &Cluster, target: &Cluster) -> Result<()> {
        let Some(nodes) = cutover::target_nodes(source) else { return Ok(()) };
        let id = source.reported("fence-id").unwrap_or_default();
        let mut others =
            nodes.split(',').filter(|at| target.members.iter().all(|it| it.address != *at));
        let Some(address) = others.find(|at| self.target.is_opened_at(at, &id)) else {
            return Ok(());
        };
        self.may_be_fenced = false;
        bail!(
            "the source has been cut over to the cluster at {address}, which has the newest writes"
        )
    }

    /// Whether a later process has taken the migration over, which ends this one.
    fn yields_to_successor(&mut self, target: &Cluster) -> Result<bool> {
        let token = target.state().text("import-token");
        if self.owner.as_ref().is_none_or(|own| token <= *own || token.starts_with(own)) {
            return Ok(false);
        }
        self.may_be_fenced = false;
        let is_final = self.options.cutover || self.options.abort;
        ensure!(!is_final, "another trefoil migrate has taken over");
        say("Another trefoil migrate has taken over.");
        Ok(true)
    }

    /// Gives the target a new token, which makes it refuse the commands of all earlier attempts.
    /// `sources` are the ids and addresses of the source's nodes.
    fn take_over<'s>(
        &mut self,
        sources: impl Iterator<Item = &'s str>,
        target: &mut Cluster,
    ) -> Result<String> {
        let is_final = self.options.cutover || self.options.abort;
        if is_final {
            target.require_all()?;
        }
        let random = || format!("{:016x}", rand::random::<u64>());
        let previous = target.state().text("import-token");
        let count: u32 = previous.split('-').next().and_then(|it| it.parse().ok()).unwrap_or(0);
        let owner =
            self.owner.get_or_insert_with(|| format!("{:010}-{}", u64::from(count) + 1, random()));
        let token = format!("{owner}-{}", random());
        let id = target.reported("import-id").unwrap_or_else(random);
        let mut seen = BTreeSet::new();
        let sources = Vec::from_iter(sources.filter(|word| seen.insert(*word))).join(",");
        target.entry().ask(&["MIGRATION", "CLAIM", &id, &token, &sources, &previous])?;
        // A follower that lags does not hold up the copying.
        let may_lag = |state: Record<'_>| !is_final && state.text("role") != "leader";
        target.await_all(|_, state| state.text("import-token") == token || may_lag(state))?;
        if is_final {
            target.barrier()?;
        }
        Ok(token)
    }

    fn follow(&mut self, copier: &mut Copier<'_>) -> Result<()> {
        let mut reported: Option<Instant> = None;
        let mut current_at = Instant::now();
        loop {
            let begun = Instant::now();
            copier.catch_up()?;
            let lag_ms = std::mem::replace(&mut current_at, begun).elapsed().as_millis();
            // An idle migration must notice a takeover or a failover too.
            copier.target.confirm_ownership(&copier.token)?;
            if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                copier.copy_catalog()?;
                say(&format!("following: {} keys copied, lag {lag_ms} ms", copier.copied));
                reported = Some(Instant::now());
            }
            if !std::mem::replace(&mut self.has_followed, true) {
                say("To switch to the new cluster, run this command with --cutover.");
            }
            std::thread::sleep(begun.elapsed().clamp(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX));
        }
    }

    fn cut_over(&mut self, copier: &mut Copier<'_>) -> Result<()> {
        cutover::prepare(copier)?;
        self.interrupts.defer();
        self.unused_tokens.push(copier.token.clone());
        cutover::fence_and_drain(copier, Duration::from_millis(self.options.max_pause))?;
        self.unused_tokens.pop();
        self.may_be_fenced = true;
        say("opening the target");
        let Copier { source, target, token, paused_at, .. } = copier;
        target.entry().ask(&["MIGRATION", "OPEN", token])?;
        cutover::finish(source, target, *paused_at)
    }

    fn on_opened(&mut self, source: &mut Cluster, target: &mut Cluster) -> Result<()> {
        self.may_be_fenced = false;
        ensure!(!self.options.abort, cutover::TOO_LATE_TO_ABORT);
        if self.options.cutover {
            return cutover::finish(source, target, None);
        }
        say(cutover::CUT_OVER_ALREADY);
        Ok(())
    }

    /// After a failure, lets the source take writes again if that is safe without the target.
    pub(super) fn release_source(&mut self) -> Result<()> {
        if self.unused_tokens.is_empty() {
            return Ok(());
        }
        let mut source = self.source.connect()?;
        match source.reported("fence-token") {
            Some(token) if self.unused_tokens.contains(&token) => lift_fence(&mut source, &token),
            Some(_) => Ok(()),
            None => source.ask_all(&["MIGRATION", "HOLD", "0"]).map(drop),
        }
    }

    /// Opens one cluster without the other, which must not answer.
    fn force(&mut self) -> Result<()> {
        let (kept, lost) = match self.options.abort {
            true => (&mut self.source, &self.target),
            false => (&mut self.target, &self.source),
        };
        let mut cluster = kept.connect()?;
        let (stored, remedy) = match self.options.abort {
            true => (cutover::target_nodes(&cluster), TARGET_RUNS),
            false => (cluster.reported("import-sources"), SOURCE_RUNS),
        };
        let mut addresses = Vec::from_iter(lost.addresses.iter().map(String::as_str));
        for word in stored.iter().flat_map(|it| it.split(',')) {
            addresses.extend((word.contains(':') && !addresses.contains(&word)).then_some(word));
        }
        for address in &addresses {
            let is_down = !lost.logins[0].at(address)?.is_listening();
            ensure!(is_down, "the {} is running at {address}; {remedy}", lost.name);
        }
        say(&format!("No node of the {} answers at {}.", lost.name, addresses.join(", ")));
        if self.options.abort {
            if let Some(token) = cluster.reported("fence-token") {
                lift_fence(&mut cluster, &token)?;
            }
            // A migration to another target creates its slot again.
            let slots = std::mem::take(&mut cluster.status.changes_slots);
            for slot in slots.iter().filter(|it| it.name.starts_with(SLOT_PREFIX)) {
                drop_slot(&mut cluster, &slot.name)?;
            }
        } else if !cluster.is_opened() {
            let token = cluster
                .reported("import-token")
                .context("there is no migration into the target")?;
            cluster.entry().ask(&["MIGRATION", "OPEN", &token])?;
            cluster.await_all(|_, state| state.flag("opened"))?;
        }
        cluster.await_durable()?;
        say(&format!(
            "The {} takes writes. It may lack data of the {}, which must never start again.",
            kept.name, lost.name
        ));
        Ok(())
    }
}

fn lift_fence(source: &mut Cluster, token: &str) -> Result<()> {
    source.entry().ask(&["MIGRATION", "UNFENCE", token])?;
    source.await_all(|_, state| state.text("fence-token") != token)?;
    source.ask_all(&["MIGRATION", "HOLD", "0"]).map(drop)
}
