//! `trefoil home default`, `set` and `remove`: start a change, and wait until it is complete.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use trefoil_replica::HomeState;
use trefoil_status::HomeFigures;
use trefoil_status::cluster::LOCAL_RISKS;
use trefoil_status::report::{HomeChoice, HomeRule};
use trefoil_wire::refusal::{Code, Refusal};

use crate::connection::{AskError, Connection};
use crate::progress::say;
use crate::status::Survey;
use crate::target::Target;

const TIMEOUT_SECONDS: u32 = 60;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A forwarded command may have to wait for an election.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// A quicker change prints no progress.
const QUIET: Duration = Duration::from_secs(1);

/// The options that all changes share.
#[derive(Args, Debug)]
pub(crate) struct ChangeOptions {
    /// Do not wait for these lost regions, separated by commas. Needs --force.
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    pub(super) without: Vec<String>,
    /// Carry out a change with --without. Without this flag, the command only shows the risks.
    #[arg(long, requires = "without")]
    force: bool,
    /// Stop waiting after this many seconds. The change stays pending.
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS)]
    timeout: u32,
    #[command(flatten)]
    pub(super) target: Target,
}

impl ChangeOptions {
    /// For a change that waits for all regions.
    pub(super) fn through(target: Target) -> ChangeOptions {
        ChangeOptions { without: Vec::new(), force: false, timeout: TIMEOUT_SECONDS, target }
    }
}

/// Makes the choice for the keys of `rule`, and reports the outcome.
pub(super) fn run(options: &ChangeOptions, rule: &HomeRule, choice: HomeChoice<'_>) -> Result<()> {
    let (before, keys) = (apply(options, rule, choice)?, rule.keys());
    say(&match choice {
        HomeChoice::Region(home) if rule.is_default() => format!("The default home is {home}."),
        HomeChoice::Region(home) => format!("The home of {keys} is {home}."),
        HomeChoice::Majority(home) if rule.is_default() => {
            format!("The default home is {home}. If it is lost, a majority elects another.")
        }
        HomeChoice::Majority(home) => {
            format!("The home of {keys} is {home}. If it is lost, a majority elects another.")
        }
        HomeChoice::Local => format!("Every region runs the commands on {keys} itself."),
        HomeChoice::NoRule if before.is_some() => format!("The rule for {keys} is removed."),
        HomeChoice::NoRule => format!("There is no rule for {keys}."),
    });
    if choice != HomeChoice::NoRule && rule.prefix.0.ends_with(b"*") {
        say("Note: a prefix is not a pattern, so its * matches only a * in a key.");
    }
    match choice {
        HomeChoice::Region(_) => {
            if before.is_some_and(|it| it.majority) {
                say(
                    "Note: it no longer moves by itself. To keep that, repeat this with --majority.",
                );
            }
            note_durability(&options.target);
        }
        HomeChoice::Majority(home) => note_shared_home(&options.target, rule, home),
        HomeChoice::Local => say(&format!("Note: {LOCAL_RISKS}.")),
        HomeChoice::NoRule => {}
    }
    Ok(())
}

/// Returns the former rule, once the change is complete.
pub(super) fn apply(
    options: &ChangeOptions,
    rule: &HomeRule,
    choice: HomeChoice<'_>,
) -> Result<Option<HomeRule>> {
    let mut wanted = rule.clone();
    wanted.majority = false;
    match choice {
        HomeChoice::Region(home) => wanted.region = Some(home.into()),
        HomeChoice::Majority(home) => {
            wanted.region = Some(home.into());
            wanted.majority = true;
        }
        HomeChoice::Local => wanted.local = true,
        HomeChoice::NoRule => {}
    }
    let target = &options.target;
    let mut connection = target.connect()?;
    let before = current(&mut connection, &wanted).map_err(|error| target.explain(error))?;
    check_name(target, choice)?;
    confirm(options)?;
    start(&mut connection, options, &wanted)?;
    wait(&mut connection, options, &wanted, before.as_ref())?;
    Ok(before)
}

/// The server would take these words for `--local`, unless a region has that name.
fn check_name(target: &Target, choice: HomeChoice<'_>) -> Result<()> {
    if let HomeChoice::Region(name) | HomeChoice::Majority(name) = choice
        && (name == HomeFigures::LOCAL || name.eq_ignore_ascii_case("local"))
    {
        let exists = Survey::of_cluster(target)?.status.nodes.iter().any(|it| it.group == name);
        ensure!(exists, "there is no region \"{name}\"; to make the keys local, pass --local");
    }
    Ok(())
}

fn confirm(options: &ChangeOptions) -> Result<()> {
    if options.without.is_empty() {
        return Ok(());
    }
    say(&format!("A change without {} has these risks:", options.without.join(", ")));
    say("  - A lost region's last writes to these keys are missing until it returns.");
    say("  - Until it learns of the change, a lock can have two holders and a job can run twice.");
    say("  - Its writes merge when it returns, and can replace values written in the meantime.");
    ensure!(options.force, "nothing was changed; stop its clients if you can, then add --force");
    Ok(())
}

fn start(connection: &mut Connection, options: &ChangeOptions, wanted: &HomeRule) -> Result<()> {
    let db = wanted.db.map(|db| db.to_string());
    let mut words: Vec<&[u8]> = match wanted.choice() {
        _ if wanted.is_default() => vec![b"HOME", b"DEFAULT"],
        HomeChoice::NoRule => vec![b"HOME", b"DEL", &wanted.prefix.0],
        _ => vec![b"HOME", b"SET", &wanted.prefix.0],
    };
    match wanted.choice() {
        HomeChoice::Region(home) | HomeChoice::Majority(home) => words.push(home.as_bytes()),
        HomeChoice::Local => words.push(HomeFigures::LOCAL.as_bytes()),
        HomeChoice::NoRule => {}
    }
    if let Some(db) = &db {
        words.extend(["DB", db].map(str::as_bytes));
    }
    if wanted.majority {
        words.push(b"MAJORITY");
    }
    if !options.without.is_empty() {
        words.push(b"WITHOUT");
        words.extend(options.without.iter().map(String::as_bytes));
    }
    connection.ask_bytes(REPLY_TIMEOUT, &words).map(drop).map_err(|error| {
        let advice = match &error {
            AskError::Refused(text) if Refusal::HomeChangeNeedsRegion.is_cause_of(text) => {
                "\nRestore the link and try again. If the region is lost, name it in --without."
            }
            AskError::Refused(_) => "",
            AskError::Unreachable(_) => "\nThe change may have started; see `trefoil home list`.",
        };
        anyhow!("{}{advice}", options.target.explain(error))
    })
}

/// The node's rule for the same keys.
fn current(connection: &mut Connection, wanted: &HomeRule) -> Result<Option<HomeRule>, AskError> {
    if wanted.is_default() {
        let reply = connection.ask_within(REPLY_TIMEOUT, &["HOME", "DEFAULT"])?;
        return Ok(HomeRule::of_default(&reply));
    }
    let rules = HomeRule::list(&connection.ask_within(REPLY_TIMEOUT, &["HOME", "LIST"])?);
    Ok(rules.into_iter().find(|rule| rule.db == wanted.db && rule.prefix == wanted.prefix))
}

fn wait(
    connection: &mut Connection,
    options: &ChangeOptions,
    wanted: &HomeRule,
    before: Option<&HomeRule>,
) -> Result<()> {
    let (begun, mut shown) = (Instant::now(), String::new());
    let version =
        |rule: Option<&HomeRule>| rule.map(|it| (it.changed_ms, it.region.clone(), it.local));
    let mut has_changed = false;
    loop {
        let awaited = match current(connection, wanted) {
            Ok(rule) => {
                has_changed |= version(rule.as_ref()) != version(before);
                awaited(wanted, rule.as_ref(), has_changed)?
            }
            Err(AskError::Refused(text)) if Code::MasterDown.begins(&text) => {
                Some("this region to elect a leader".into())
            }
            Err(error) => {
                return Err(options.target.explain(error))
                    .context("the change has started, but `trefoil home list` must confirm it");
            }
        };
        let Some(awaited) = awaited else { return Ok(()) };
        ensure!(
            begun.elapsed().as_secs() < options.timeout.into(),
            "timed out after {} s of waiting for {awaited}\nThe change is not undone, and commands \
             on its keys fail until it is complete; see `trefoil status`.",
            options.timeout
        );
        if awaited != shown && begun.elapsed() >= QUIET {
            say(&format!("Waiting for {awaited}."));
            shown = awaited;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// What the change still needs, given the node's rule. Fails if it can no longer complete.
fn awaited(
    wanted: &HomeRule,
    rule: Option<&HomeRule>,
    has_changed: bool,
) -> Result<Option<String>> {
    let (choice, keys) = (rule.map_or(HomeChoice::NoRule, HomeRule::choice), wanted.keys());
    if choice != wanted.choice() {
        let outcome = match choice {
            _ if !has_changed => return Ok(Some("this node to receive the change".into())),
            HomeChoice::Region(home) => format!("gives {keys} the home {home}"),
            HomeChoice::Majority(home) => format!("gives {keys} the majority home {home}"),
            HomeChoice::Local => format!("makes {keys} local"),
            HomeChoice::NoRule => format!("removes the rule for {keys}"),
        };
        bail!("a concurrent change has won, and {outcome}");
    }
    if let Some(rule) = rule.filter(|it| it.majority && !it.is(HomeState::Changing)) {
        let is_elected = rule.is(HomeState::Active) && rule.elected == rule.region;
        let home = rule.region.as_deref().unwrap_or_default();
        return Ok((!is_elected).then(|| format!("a majority to elect {home}")));
    }
    let Some(rule) = rule.filter(|it| !it.is(HomeState::Active) && !it.is(HomeState::Deleted))
    else {
        return Ok(None);
    };
    let home = rule.region.as_deref().unwrap_or_default();
    ensure!(
        rule.restored || !rule.is(HomeState::Orphaned),
        "{home} has left the cluster; choose another home"
    );
    Ok(Some(match &rule.waiting_for[..] {
        _ if rule.is(HomeState::Unreachable) => format!("the link to {home}"),
        [] => "this region's leader to complete the change".into(),
        regions => format!("{} to accept the change", regions.join(", ")),
    }))
}

/// Names the other majority rules, which have moved too.
fn note_shared_home(target: &Target, rule: &HomeRule, home: &str) {
    let Ok(survey) = Survey::of_cluster(target) else { return };
    let rules = survey.status.all_homes().map(|it| &it.rule);
    let others = rules.filter(|it| it.majority && (it.db, &it.prefix) != (rule.db, &rule.prefix));
    let keys = Vec::from_iter(others.map(HomeRule::keys)).join(" and ");
    if !keys.is_empty() {
        say(&format!("Note: all majority rules share one home, so {home} also has {keys}."));
    }
}

/// The change is complete, so a failure here must not fail the command.
fn note_durability(target: &Target) {
    let survey = Survey::of_cluster(target).ok();
    let home = survey.as_ref().and_then(|it| it.status.all_homes().find(|it| !it.rule.majority));
    let needs = "Each region needs acks other than async, or a single node with fsync always";
    match home.and_then(|it| Some((it.durable?, it.not_durable.join(", ")))) {
        Some((true, _)) => {}
        Some((false, regions)) => say(&format!(
            "Note: guarantee P24 is not met by {regions}, so after a failover or power failure \
             there, a lock can have two holders. {needs}; see `trefoil keyspace alter`."
        )),
        None => say(&format!("Note: guarantee P24 cannot be checked from here. {needs}.")),
    }
}
