//! Combines the figures of several nodes into the INFO of one server.
//!
//! Sizes and keys count once however many nodes store them. Counters of commands are added up,
//! because each command runs on one node.

use trefoil_clock::SortedMap;
use trefoil_node::figures::{Figures, FiguresView, KeyCounts};

use super::text::Lines;

/// The fields of INFO stats that count work, on whichever node it was done.
const COUNTERS: &[&str] = &[
    "total_commands_processed",
    "instantaneous_ops_per_sec",
    "total_error_replies",
    "keyspace_hits",
    "keyspace_misses",
    "expired_keys",
    "expired_fields",
    "expired_subkeys",
    "evicted_keys",
    "expired_time_cap_reached_count",
    "expire_cycle_cpu_milliseconds",
    "active_defrag_hits",
    "active_defrag_misses",
    "total_active_defrag_time",
    "total_eviction_exceeded_time",
    "total_records_logged",
    "cross_slot_calls",
    "exclusive_script_runs",
    "slow_script_restarts",
    "script_lock_conflicts",
];
/// The fields of INFO stats that only a node with data has a value for. They are those of the
/// proxy's leader.
const OF_LEADER: &[&str] = &[
    "expired_stale_perc",
    "current_active_defrag_time",
    "current_eviction_exceeded_time",
    "slowlog_len",
];
/// The fields of INFO memory that are not added up, although they are integers.
const NOT_ADDED: &[&str] = &[
    "maxmemory_derived",
    "active_defrag_running",
    "number_of_cached_scripts",
    "number_of_libraries",
];
/// The fields of INFO persistence that are amounts.
const AMOUNTS: &[&str] = &["rdb_changes_since_last_save", "aof_current_size", "aof_buffer_length"];

type Fields<'a> = Vec<(&'a str, &'a str)>;

/// The nodes' figures. In both lists, those that respond come first, led by the proxy's leader.
pub(super) struct Cluster<'a> {
    all: Vec<&'a Figures>,
    /// The nodes that describe the data, and when each was asked. One that is down counts only if
    /// no other has one of its shards.
    holders: Vec<(&'a Figures, u64)>,
    /// The keys of each shard, from its first holder.
    shards: SortedMap<u32, &'a KeyCounts>,
}

impl<'a> Cluster<'a> {
    pub(super) fn of(view: &'a FiguresView) -> Cluster<'a> {
        let mut received: Vec<_> = view.received.iter().collect();
        let place = |node| view.sources.iter().position(|(it, is_up)| it == node && *is_up);
        received.sort_by_key(|(node, _)| place(*node).unwrap_or(usize::MAX));
        let mut cluster =
            Cluster { all: Vec::new(), holders: Vec::new(), shards: SortedMap::new() };
        for (node, (figures, asked_ms)) in received {
            let known = cluster.shards.len();
            for (shard, counts) in &figures.shards {
                cluster.shards.entry(*shard).or_insert(counts);
            }
            if cluster.shards.len() > known || place(node).is_some() && !figures.shards.is_empty() {
                cluster.holders.push((figures, *asked_ms));
            }
            cluster.all.push(figures);
        }
        cluster
    }

    /// When the oldest figures about data were asked for.
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        self.holders.iter().map(|(_, asked_ms)| *asked_ms).min()
    }

    /// The fields of the first holder, each with the values of all holders.
    fn columns(&self, title: &str) -> Vec<(&'a str, Vec<&'a str>)> {
        let rows: Vec<_> = self.holders.iter().map(|(it, _)| section(it, title)).collect();
        let values = |name| rows.iter().filter_map(|row| value_of(row, name)).collect();
        rows.first().into_iter().flatten().map(|&(name, _)| (name, values(name))).collect()
    }

    /// The sum of the holders' amounts, divided by the number of copies that they have together.
    fn once(&self, amounts: &[i128]) -> i128 {
        let stored: usize = self.holders.iter().map(|(it, _)| it.shards.len()).sum();
        amounts.iter().sum::<i128>() * self.shards.len() as i128 / stored.max(1) as i128
    }

    pub(super) fn memory(&self, lines: &mut Lines) {
        let columns = self.columns("Memory");
        for (name, values) in columns.iter().filter(|(name, _)| !name.ends_with("_human")) {
            let Some(numbers) = integers(values).filter(|_| !NOT_ADDED.contains(name)) else {
                lines.field(name, mean(values).unwrap_or_else(|| values[0].to_owned()));
                continue;
            };
            // One node without a limit makes the cluster unlimited.
            let is_limit = matches!(*name, "maxmemory" | "cgroup_memory_limit");
            let total = if is_limit && numbers.contains(&0) { 0 } else { self.once(&numbers) };
            let has_twin = columns.iter().any(|(it, _)| it.strip_suffix("_human") == Some(name));
            match u64::try_from(total) {
                Ok(bytes) if has_twin => lines.bytes(name, bytes),
                _ => lines.field(name, total),
            }
        }
    }

    /// Writes Redis's fields, for the node that is worst off. The others concern one node's log.
    pub(super) fn persistence(&self, lines: &mut Lines) {
        let is_shown =
            |name: &str| ["rdb_", "aof_", "async_"].iter().any(|it| name.starts_with(it));
        for (name, values) in self.columns("Persistence").iter().filter(|it| is_shown(it.0)) {
            let Some(numbers) = integers(values) else {
                lines.field(name, values.iter().find(|it| **it != "ok").unwrap_or(&values[0]));
                continue;
            };
            let number = match *name {
                _ if AMOUNTS.contains(name) => Some(self.once(&numbers)),
                "rdb_last_save_time" | "aof_enabled" => numbers.into_iter().min(),
                _ => numbers.into_iter().max(),
            };
            lines.field(name, number.unwrap_or_default());
        }
    }

    /// Writes a section of counters, given the proxy's `own` text of it.
    pub(super) fn add_counters(&self, title: &str, own: &str, lines: &mut Lines) {
        let mut totals: Vec<(&str, String)> =
            fields(own.lines()).into_iter().map(|(name, value)| (name, value.to_owned())).collect();
        for (at, figures) in self.all.iter().enumerate() {
            for (name, value) in section(figures, title) {
                let is_added = title != "Stats" || COUNTERS.contains(&name);
                match totals.iter_mut().find(|(it, _)| *it == name) {
                    Some((_, total)) if is_added => *total = add(total, value),
                    Some((_, total)) if at == 0 && OF_LEADER.contains(&name) => {
                        *total = value.into();
                    }
                    Some((_, total)) if name == "cross_slot_last_ms_ago" => {
                        let ages = [total.as_str(), value].map(|it| it.parse::<u64>().ok());
                        *total =
                            ages.into_iter().flatten().min().map_or(-1, i128::from).to_string();
                    }
                    None if is_added => totals.push((name, value.to_owned())),
                    _ => {}
                }
            }
        }
        totals.iter().for_each(|(name, total)| lines.field(name, total));
    }

    /// Percentiles cannot be added, so each command has those of the first node that has run it.
    pub(super) fn latencystats(&self, lines: &mut Lines) {
        let mut first = SortedMap::new();
        for (name, value) in self.all.iter().flat_map(|it| section(it, "Latencystats")) {
            first.entry(name).or_insert(value);
        }
        first.iter().for_each(|(name, value)| lines.field(name, value));
    }

    pub(super) fn keyspace(&self, lines: &mut Lines) {
        let mut totals = KeyCounts::new();
        for (db, (keys, expires)) in self.shards.values().copied().flatten() {
            let total = totals.entry(*db).or_default();
            *total = (total.0 + keys, total.1 + expires);
        }
        for (db, (keys, expires)) in totals.into_iter().filter(|(_, (keys, _))| *keys > 0) {
            lines
                .field(&format!("db{db}"), format_args!("keys={keys},expires={expires},avg_ttl=0"));
        }
    }
}

fn section<'a>(figures: &'a Figures, title: &str) -> Fields<'a> {
    let lines = figures.sections.lines().skip_while(|line| line.strip_prefix("# ") != Some(title));
    fields(lines.skip(1).take_while(|line| !line.is_empty()))
}

fn fields<'a>(lines: impl Iterator<Item = &'a str>) -> Fields<'a> {
    lines.filter_map(|line| line.split_once(':')).collect()
}

fn value_of<'a>(fields: &Fields<'a>, name: &str) -> Option<&'a str> {
    fields.iter().find(|(it, _)| *it == name).map(|(_, value)| *value)
}

fn integers(values: &[&str]) -> Option<Vec<i128>> {
    values.iter().map(|value| value.parse().ok()).collect()
}

/// The mean of ratios or of percentages.
fn mean(values: &[&str]) -> Option<String> {
    let unit = if values[0].ends_with('%') { "%" } else { "" };
    let parse =
        |it: &&str| it.strip_suffix(unit).filter(|it| it.contains('.'))?.parse::<f64>().ok();
    let sum: f64 = values.iter().map(parse).sum::<Option<f64>>()?;
    Some(format!("{:.2}{unit}", sum / values.len() as f64))
}

/// Adds two counters, or two lists of them such as `calls=1,usec=2`.
fn add(total: &str, more: &str) -> String {
    let number = |text: &str| text.parse::<u64>().unwrap_or(0);
    if !total.contains('=') {
        return number(total).saturating_add(number(more)).to_string();
    }
    let sum = |name: &str| -> u64 {
        let pairs = total.split(',').chain(more.split(',')).filter_map(|it| it.split_once('='));
        pairs.filter(|(it, _)| *it == name).map(|(_, value)| number(value)).sum()
    };
    let pair = |(name, _)| match name {
        "usec_per_call" => format!("{name}={:.2}", sum("usec") as f64 / sum("calls").max(1) as f64),
        _ => format!("{name}={}", sum(name)),
    };
    total.split(',').filter_map(|it| it.split_once('=')).map(pair).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use trefoil_clock::NodeId;

    use super::*;

    /// One node for each entry: its shards, each with 10 keys, its sections, and whether it is up.
    fn view(nodes: &[(&[u32], &str, bool)]) -> FiguresView {
        let mut view = FiguresView::default();
        for (node, &(shards, sections, is_up)) in (0..).map(NodeId).zip(nodes) {
            let shards = shards.iter().map(|shard| (*shard, [(0, (10, 1))].into())).collect();
            let figures = Figures { sections: sections.replace('|', "\r\n"), shards };
            view.sources.push((node, is_up));
            view.received.insert(node, (Arc::new(figures), 0));
        }
        view
    }

    fn text(view: &FiguresView, write: impl Fn(&Cluster<'_>, &mut Lines)) -> String {
        let mut lines = Lines::default();
        write(&Cluster::of(view), &mut lines);
        lines.into_text().replace("\r\n", " ")
    }

    #[test]
    fn copies_count_once_whichever_nodes_are_up() {
        let memory = "# Memory|used:2048|used_human:2.00K|maxmemory:0|policy:lru|perc:50.00%|";
        for up in [[true; 3], [true, true, false], [false, false, true], [false; 3]] {
            let view = view(&[
                (&[1, 2], memory, up[0]),
                (&[2, 3], memory, up[1]),
                (&[3, 1], memory, up[2]),
            ]);
            assert_eq!(
                text(&view, |it, lines| it.memory(lines)),
                "used:3072 used_human:3.00K maxmemory:0 policy:lru perc:50.00% "
            );
            let keys = text(&view, |it, lines| it.keyspace(lines));
            assert_eq!(keys, "db0:keys=30,expires=3,avg_ttl=0 ");
        }
    }

    #[test]
    fn counters_are_added_and_the_worst_status_shows() {
        let node = |status: &str, time: u8| {
            format!(
                "# Persistence|rdb_status:{status}|rdb_last_save_time:{time}|log_epoch:1||\
                 # Commandstats|cmdstat_get:calls=2,usec={time},usec_per_call=0.00||\
                 # Stats|keyspace_hits:2|rejected_connections:5|"
            )
        };
        let view = view(&[(&[0], &node("ok", 7), true), (&[1], &node("err", 3), true)]);
        assert_eq!(
            text(&view, |it, lines| it.persistence(lines)),
            "rdb_status:err rdb_last_save_time:3 "
        );
        assert_eq!(
            text(&view, |it, lines| it.add_counters("Commandstats", "", lines)),
            "cmdstat_get:calls=4,usec=10,usec_per_call=2.50 "
        );
        let own = "keyspace_hits:0\r\nrejected_connections:1\r\n";
        assert_eq!(
            text(&view, |it, lines| it.add_counters("Stats", own, lines)),
            "keyspace_hits:4 rejected_connections:1 "
        );
    }
}
