//! Reports the clients that are still connected to a drained node.

use std::collections::BTreeMap;

use trefoil_status::record::text;

use super::steps::ask;
use crate::progress::say;
use crate::status::Survey;
use crate::target::Target;

const LINES_MAX: usize = 10;

/// Prints the node's connections, grouped by client.
pub(crate) fn report(target: &Target, survey: &Survey, id: &str) {
    let label = survey.label(id);
    match ask(target, survey, id, &["REPLICATION", "DRAIN", "CLIENTS"]) {
        Ok(list) => summary(label, &text(&list).unwrap_or_default()).iter().for_each(|it| say(it)),
        Err(error) => say(&format!("Cannot list the clients of {label}: {error}")),
    }
}

fn summary(label: &str, list: &str) -> Vec<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for line in list.lines() {
        let field = |name| line.split(' ').find_map(|it| it.strip_prefix(name)).unwrap_or_default();
        let host = field("addr=").rsplit_once(':').map_or("", |(host, _)| host);
        let name = Some(field("name=")).filter(|name| !name.is_empty());
        let name = name.map_or(String::new(), |name| format!(", name {name}"));
        *counts.entry(format!("{host} (user {}{name})", field("user="))).or_default() += 1;
    }
    if counts.is_empty() {
        return vec![format!("No clients are connected to {label}.")];
    }
    let total: usize = counts.values().sum();
    let mut lines = vec![format!("Client connections still open on {label}: {total}")];
    let mut clients = Vec::from_iter(counts);
    clients.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    lines.extend(
        clients.iter().take(LINES_MAX).map(|(client, count)| format!("  {count} from {client}")),
    );
    if clients.len() > LINES_MAX {
        lines.push("  REPLICATION DRAIN CLIENTS on that node lists all.".into());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_counted_by_client() {
        assert_eq!(summary("db-1", ""), ["No clients are connected to db-1."]);
        let others = "id=2 addr=10.0.0.7:2 laddr=10.0.0.1:6379 name= cmd=get user=default\n\
                      id=3 addr=[::1]:3 laddr=[::1]:6379 name=web cmd=set user=app lib-name=x\n\
                      id=4 addr=[::1]:4 laddr=[::1]:6379 name=web cmd=get user=app lib-name=x\n";
        let expected = [
            "Client connections still open on db-1: 3",
            "  2 from [::1] (user app, name web)",
            "  1 from 10.0.0.7 (user default)",
        ];
        assert_eq!(summary("db-1", others), expected);
    }
}
