//! The alert about a parameter whose value differs between nodes.
//!
//! Each node reports only the parameters that it should share with others, so witnesses take no
//! part in a comparison.

use trefoil_clock::SortedMap;

use super::Status;
use super::alerts::{Found, Health, Kind};
use crate::answer::Answer;
use crate::reader::HIDDEN_VALUE;
use crate::report::ParameterValue;

/// The nodes of one value that an alert names.
const NAMES_MAX: usize = 5;

pub(super) fn about_parameters(status: &Status, answers: &[&Answer], found: &mut Found) {
    // By parameter and region: each node's name and value.
    let mut compared: SortedMap<(&str, &str), Vec<(&str, &ParameterValue)>> = SortedMap::new();
    for answer in answers.iter().filter(|answer| answer.trouble.is_none()) {
        let id = answer.node().unwrap_or_default();
        let Some(node) = status.nodes.iter().find(|node| node.node == id) else { continue };
        for row in &answer.report.parameters {
            let is_regional = row.per_region && status.mode == "multi-leader";
            let region = answer.region().filter(|_| is_regional).unwrap_or_default();
            compared.entry((&row.name, region)).or_default().push((&node.display_name, row));
        }
    }
    for ((name, region), mut rows) in compared {
        // A hidden value cannot be compared with one that another node shows.
        let is_hidden = |(_, row): &(&str, &ParameterValue)| row.value.starts_with(HIDDEN_VALUE);
        if rows.iter().any(is_hidden) {
            rows.retain(is_hidden);
        }
        let Some(values) = describe(&rows) else { continue };
        let among = if region.is_empty() { String::new() } else { format!(" in region {region}") };
        let text = format!("{name} differs between nodes{among}: {values}");
        let (health, advice) = if rows.iter().any(|(_, row)| row.critical) {
            let remedy = format!("trefoil keyspace alter default {name}=VALUE");
            (Health::Degraded, format!("reads may miss acknowledged writes; run `{remedy}`"))
        } else {
            let advice = "unless this is intended or a rolling restart is under way, set one value \
                          with ";
            (Health::Healthy, format!("{advice}`trefoil config set {name} VALUE`"))
        };
        found.at(&status.asked).add_verbatim(Kind::Parameters, health, text, advice);
        if let Some(alert) = found.alerts.last_mut() {
            alert.command.push_str(&format!(" {name}"));
        }
    }
}

/// Each value with its nodes, the most common one first. None: all nodes agree.
fn describe(rows: &[(&str, &ParameterValue)]) -> Option<String> {
    let mut by_value: SortedMap<&str, Vec<&str>> = SortedMap::new();
    for (node, row) in rows {
        by_value.entry(&row.value).or_default().push(node);
    }
    let mut values = Vec::from_iter(by_value);
    values.sort_by_key(|(_, nodes)| std::cmp::Reverse(nodes.len()));
    let describe = |(value, mut nodes): (&str, Vec<&str>)| {
        nodes.sort_unstable();
        let more = nodes.split_off(nodes.len().min(NAMES_MAX)).len();
        let more = if more == 0 { String::new() } else { format!(" and {more} more") };
        let value = if value.is_empty() { "\"\"" } else { value };
        format!("{value} on {}{more}", nodes.join(", "))
    };
    (values.len() > 1).then(|| Vec::from_iter(values.into_iter().map(describe)).join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_value_comes_first_and_long_lists_are_cut() {
        let [usual, empty] =
            ["KEA", ""].map(|value| ParameterValue { value: value.into(), ..Default::default() });
        let mut rows = Vec::from_iter(["g", "f", "e", "d", "c", "b"].map(|node| (node, &usual)));
        assert_eq!(describe(&rows), None);
        rows.insert(0, ("a", &empty));
        assert_eq!(describe(&rows).as_deref(), Some("KEA on b, c, d, e, f and 1 more; \"\" on a"));
    }
}
