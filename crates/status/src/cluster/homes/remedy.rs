//! The `trefoil home` commands that alerts suggest.
//!
//! Clients choose the keys, and operators paste these commands into a shell. So a prefix appears
//! either in single quotes, with only characters that every shell takes literally there, or in hex.

use trefoil_clock::SortedSet;

use crate::cluster::Status;
use crate::cluster::access::quote;
use crate::report::{DuplicatedKey, HomeChoice, HomeRule};

/// The command that makes this choice for a rule's keys. It lacks `--force`, so a forced change
/// first prints its risks.
pub(super) fn change_command(
    status: &Status,
    rule @ HomeRule { prefix, db, .. }: &HomeRule,
    choice: HomeChoice<'_>,
    without: &SortedSet<&str>,
) -> String {
    let prefix = if rule.hidden_id.is_some() { "PREFIX".into() } else { prefix_words(&prefix.0) };
    let verb = if rule.is_default() { "default".into() } else { format!("set {prefix}") };
    let mut words = vec![match choice {
        HomeChoice::Region(home) => format!("home {verb} {}", quote(home)),
        HomeChoice::Majority(home) => format!("home {verb} {} --majority", quote(home)),
        HomeChoice::Local => format!("home {verb} --local"),
        HomeChoice::NoRule => format!("home remove {prefix}"),
    }];
    words.extend(db.filter(|db| *db != 0).map(|db| format!("--db {db}")));
    let lost = Vec::from_iter(without.iter().copied()).join(",");
    words.extend((!lost.is_empty()).then(|| format!("--without {}", quote(&lost))));
    status.access.trefoil(&words.join(" "), &status.local.address)
}

pub(super) fn prefix_words(prefix: &[u8]) -> String {
    let is_literal = |byte: &u8| byte.is_ascii_graphic() && !b"'\\!".contains(byte);
    if prefix.iter().all(is_literal) && !prefix.starts_with(b"-") {
        return quote(&String::from_utf8_lossy(prefix));
    }
    format!("--hex {}", hex::encode(prefix))
}

/// The commands that undo the local rules under which every region writes these keys.
pub(in crate::cluster) fn against_duplicates(
    status: &Status,
    keys: &[&DuplicatedKey],
) -> Vec<String> {
    let mut commands = SortedSet::new();
    for key in keys {
        let applies = |rule: &&HomeRule| {
            rule.choice() != HomeChoice::NoRule
                && rule.db.is_none_or(|db| db == key.db && key.key.0.starts_with(&rule.prefix.0))
        };
        // These rules are sorted from the shortest to the longest, and each uncovers the previous.
        let rules = Vec::from_iter(status.all_homes().map(|it| &it.rule).filter(applies));
        for rule in rules.into_iter().rev().take_while(|rule| rule.local) {
            let here = HomeChoice::Region(&status.local.name);
            let choice = if rule.is_default() { here } else { HomeChoice::NoRule };
            commands.insert(change_command(status, rule, choice, &SortedSet::new()));
        }
    }
    commands.into_iter().collect()
}
