//! One node's or proxy's figures about homes, for INFO and the metrics.

use trefoil_clock::SortedMap;
use trefoil_replica::merging::homes::Forwarded;
use trefoil_replica::{HomeState, HomeStatus, Replica};
use trefoil_replication::multi_leader::homes::{HomeTable, LOCAL, Prefix, RuleState};

/// They name no prefixes, because the metrics need no login.
pub struct HomeFigures {
    /// The default home and its state, if the cluster has one.
    pub default: Option<(String, HomeState)>,
    /// The home and the state of each rule. A rule that is being deleted has an empty home.
    pub rules: Vec<(String, HomeState)>,
    /// The forced changes that some region has not learned of. A proxy does not know them.
    pub overlaps: Option<usize>,
    /// The commands that were forwarded to each home.
    pub forwarded: SortedMap<String, Forwarded>,
}

impl HomeFigures {
    /// The home of a local rule, as the HOME command takes it. No region can have this name.
    pub const LOCAL: &str = "*";

    /// The states that are counted.
    pub const STATES: [HomeState; 4] =
        [HomeState::Active, HomeState::Changing, HomeState::Unreachable, HomeState::Orphaned];

    /// `None` until there has been a rule or a default home.
    #[must_use]
    pub fn of(replica: &Replica) -> Option<HomeFigures> {
        let table = replica.home_table()?;
        let by_home = replica.homes.forwarding.by_home().into_iter();
        // A region that was replaced has left its name to a later id.
        let named = by_home.map(|(home, figures)| (table.name(home).to_owned(), figures));
        let forwarded = named.collect();
        let mut figures =
            HomeFigures { default: None, rules: Vec::new(), overlaps: None, forwarded };
        if replica.topology().merges() {
            let mut all = replica.home_statuses();
            all.extend(replica.default_home_status());
            let open = all.iter().filter(|it| it.overlaps.iter().any(|(_, end)| end.is_none()));
            figures.overlaps = Some(open.count());
            all.iter().for_each(|rule| figures.add(&rule.prefix, on_node(rule)));
        } else {
            for (prefix, rule) in &table.directory().rules {
                figures.add(prefix, on_proxy(&table, rule));
            }
        }
        Some(figures)
    }

    fn add(&mut self, prefix: &Prefix, (home, state): (String, HomeState)) {
        if *prefix == Prefix::DEFAULT {
            self.default = Some((home, state));
        } else if state != HomeState::Deleted {
            self.rules.push((home, state));
        }
    }
}

fn on_node(rule: &HomeStatus) -> (String, HomeState) {
    let home = if rule.is_local { Some(HomeFigures::LOCAL) } else { rule.home.as_deref() };
    (home.unwrap_or_default().into(), rule.state)
}

/// A proxy cannot tell a removed home from an unreachable one.
fn on_proxy(table: &HomeTable, rule: &RuleState) -> (String, HomeState) {
    let is_reachable = |it| it == table.directory().own || table.reachable_leader(it).is_some();
    let (name, state) = match rule.home {
        None => ("", HomeState::Deleted),
        Some(LOCAL) => (HomeFigures::LOCAL, HomeState::Active),
        Some(home) if is_reachable(home) => (table.name(home), HomeState::Active),
        Some(home) => (table.name(home), HomeState::Unreachable),
    };
    (name.into(), if rule.is_active { state } else { HomeState::Changing })
}
