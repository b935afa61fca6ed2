//! One node's or proxy's figures about homed keys, for INFO and the metrics.

use trefoil_clock::SortedMap;
use trefoil_replica::merging::homes::Forwarded;
use trefoil_replica::{HomeState, Replica};
use trefoil_replication::multi_leader::homes::{HomeTable, RuleState};

/// They name no prefixes, because the metrics need no login.
pub struct HomeFigures {
    /// The home and the state of each rule. A rule that is being deleted has an empty home.
    pub rules: Vec<(String, HomeState)>,
    /// The forced changes that some region has not learned of. A proxy does not know them.
    pub overlaps: Option<usize>,
    /// The commands that were forwarded to each home.
    pub forwarded: SortedMap<String, Forwarded>,
}

impl HomeFigures {
    /// The states that are counted.
    pub const STATES: [HomeState; 4] =
        [HomeState::Active, HomeState::Changing, HomeState::Unreachable, HomeState::Orphaned];

    /// `None` until there has been a rule.
    #[must_use]
    pub fn of(replica: &Replica) -> Option<HomeFigures> {
        let table = replica.home_table()?;
        let (mut rules, overlaps): (Vec<_>, _) = if replica.topology().merges() {
            let all = replica.home_statuses();
            let open = all.iter().filter(|it| it.overlaps.iter().any(|(_, end)| end.is_none()));
            let open = Some(open.count());
            (all.into_iter().map(|it| (it.home.unwrap_or_default(), it.state)).collect(), open)
        } else {
            (table.directory().rules.values().map(|it| on_proxy(&table, it)).collect(), None)
        };
        rules.retain(|(_, state)| *state != HomeState::Deleted);
        let by_home = replica.homes.forwarding.by_home().into_iter();
        // A region that was replaced has left its name to a later id.
        let named = by_home.map(|(home, figures)| (table.name(home).to_owned(), figures));
        let forwarded = named.collect();
        Some(HomeFigures { rules, overlaps, forwarded })
    }
}

/// A proxy cannot tell a removed home from an unreachable one.
fn on_proxy(table: &HomeTable, rule: &RuleState) -> (String, HomeState) {
    let is_reachable = |it| it == table.directory().own || table.reachable_leader(it).is_some();
    let state = match rule.home {
        _ if !rule.is_active => HomeState::Changing,
        None => HomeState::Deleted,
        Some(home) if is_reachable(home) => HomeState::Active,
        Some(_) => HomeState::Unreachable,
    };
    (rule.home.map_or("", |home| table.name(home)).into(), state)
}
