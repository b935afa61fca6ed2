//! The passages of `--help` that docs/cli.md leaves to another page of the manual.
//!
//! `--help` and the man pages must be useful alone, so they repeat parts of the guides.

/// The passages of one command's help whose facts or examples a guide has too.
pub(super) struct Covered {
    /// The command, without `trefoil`.
    command: &'static str,
    /// A Markdown link to the guide.
    pub(super) guide: &'static str,
    /// The start of each omitted paragraph, or of an omitted line of an indented block.
    openings: &'static [&'static str],
}

const fn covered(
    command: &'static str,
    guide: &'static str,
    openings: &'static [&'static str],
) -> Covered {
    Covered { command, guide, openings }
}

const EXAMPLES: &str = "Examples:";

const COVERED: &[Covered] = &[
    covered(
        "server",
        "[configuration](configuration.md)",
        &["Pass any configuration parameter", "Many other Redis parameters"],
    ),
    covered("witness", "[two nodes](failover.md#two-nodes)", &["A two-node cluster"]),
    covered(
        "proxy",
        "[the guide](proxy.md) and [its parameters](configuration.md#proxy-trefoil-proxy-only)",
        &["--cluster HOST:PORT", "trefoil proxy --cluster"],
    ),
    covered(
        "memcached",
        "[memcached clients](memcached.md)",
        &["Nothing is written", "trefoil memcached -m"],
    ),
    covered("cluster", "[the tutorial](tutorial/replication.md)", &[EXAMPLES]),
    covered(
        "cluster members",
        "[adding a node](maintenance.md#adding-a-node)",
        &["To add a member", "It copies the data"],
    ),
    covered(
        "cluster remove",
        "[removing members](membership.md#removing-and-replacing-members)",
        &["A leaderless node or a region keeps"],
    ),
    covered("cluster drain", "[restarting nodes](maintenance.md#restarting-nodes)", &[EXAMPLES]),
    covered(
        "cluster scale",
        "[numbered nodes](maintenance.md#numbered-nodes)",
        &["trefoil cluster scale --prefix db- --nodes 3  "],
    ),
    covered(
        "cluster add-shard",
        "[adding shards](sharding.md#adding-and-removing-shards)",
        &["Afterwards, start its nodes"],
    ),
    covered(
        "cluster recover",
        "[losing the majority](failover.md#losing-the-majority)",
        &["Use it when a majority"],
    ),
    covered(
        "status",
        "[monitoring](monitoring.md#trefoil-status)",
        &["trefoil status  ", "trefoil status --host", "trefoil status --wait"],
    ),
    covered("console", "[the guide](console.md#open-the-console)", &[EXAMPLES]),
    covered(
        "failover",
        "[planned failover](failover.md#planned-failover)",
        &["During a planned failover", "trefoil failover --plan", "trefoil failover  "],
    ),
    covered("top", "[the guide](top.md)", &["Each key counts once", EXAMPLES]),
    covered(
        "keyspace alter",
        "[all policies](data-directory.md#policies). Those that are not listed here take the \
         values of the [parameters](configuration.md) of the same names",
        &["Policies for durability", EXAMPLES],
    ),
    covered(
        "home default",
        "[homes](homes.md#the-default-home)",
        &["trefoil home default eu  ", "trefoil home default eu --majority"],
    ),
    covered(
        "home set",
        "[homes](homes.md#set-a-home)",
        &["trefoil home set lock: us", "trefoil home set views:"],
    ),
    covered(
        "region evacuate",
        "[evacuating a region](regions-in-production.md#evacuating-a-region)",
        &[EXAMPLES],
    ),
    covered(
        "region fail",
        "[losing a region](regions-in-production.md#losing-a-region)",
        &["If the region returns", EXAMPLES],
    ),
    covered(
        "changes",
        "[the guide](changes.md#commands-and-webhooks)",
        &["redis-cli CHANGES SLOT", "trefoil changes --follow --slot"],
    ),
    covered(
        "diverged list",
        "[recovering lost writes](failover.md#recovering-lost-writes)",
        &["After a failover with asynchronous", EXAMPLES],
    ),
    covered("repair", "[repairing replicas](self-repair.md#repairing-replicas)", &[EXAMPLES]),
    covered("migrate", "[changing the mode](modes.md#changing-the-mode)", &[EXAMPLES]),
];

impl Covered {
    /// The entry for a command such as `trefoil cluster drain`.
    pub(super) fn of(full_name: &str) -> Option<&'static Self> {
        COVERED.iter().find(|it| full_name.strip_prefix("trefoil ") == Some(it.command))
    }

    /// Removes the covered passages from the two parts of a command's help.
    ///
    /// # Panics
    ///
    /// If the help lacks one of them. It was then reworded, and may say more than the guide.
    pub(super) fn remove_from(&self, parts: [String; 2]) -> [String; 2] {
        for opening in self.openings {
            let mut lines = parts.iter().flat_map(|it| it.lines());
            let found = lines.any(|it| it.trim_start().starts_with(opening));
            assert!(found, "the help of `{}` has no passage {opening:?}", self.command);
        }
        let stays = |text: &&str| !self.openings.iter().any(|it| text.trim_start().starts_with(it));
        parts.map(|help| {
            let paragraphs = help.split("\n\n").filter(stays);
            let kept = paragraphs.map(|it| it.lines().filter(stays).collect::<Vec<_>>().join("\n"));
            kept.collect::<Vec<_>>().join("\n\n")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covered_paragraphs_and_lines_are_removed() {
        let parts = ["One.\n\nTwo\nlines.", "Examples:\n  a  first\n  b  second"].map(String::from);
        let kept = covered("x", "", &["Two", "a  "]).remove_from(parts);
        assert_eq!(kept, ["One.", "Examples:\n  b  second"]);
    }

    #[test]
    #[should_panic(expected = "has no passage")]
    fn a_reworded_passage_is_noticed() {
        covered("x", "", &["Two"]).remove_from(["One.".to_string(), String::new()]);
    }
}
