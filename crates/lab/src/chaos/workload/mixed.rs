//! A workload whose transactions write the same value to one key of each type. These keys are
//! checked together as one register.

use rand::RngExt as _;
use trefoil_check::{Action, Reply as HistoryReply};

use super::client::{Client, LINEAR};
use super::registers::{current_group, exec, joined};
use crate::chaos::record::View;
use crate::resp::Reply;

/// The suffixes that turn a register's name into its entries in the final data.
const PLACES: [&str; 4] = [":string", ":hash/f", ":list", ":sorted/m"];

/// The client's main loop.
pub(super) fn run(client: &mut Client, index: u64) {
    let mut written = 0_u64;
    while !client.is_over() {
        client.rest();
        // A read on a follower must also see a single point in time.
        let view = match client.rng.random_range(0..3) {
            0 => View::Moment,
            _ => View::Linear,
        };
        if view == View::Linear {
            client.go_to_leader();
        } else {
            client.go_anywhere();
        }
        if !client.is_connected(LINEAR) {
            continue;
        }
        let (period, key) = current_group(client);
        let name = format!("mixed:{period}:{key}");
        let [string, hash, list, sorted] =
            ["string", "hash", "list", "sorted"].map(|kind| format!("{name}:{kind}"));
        written += 1;
        let asked = client.begin();
        if view == View::Linear && client.rng.random_bool(0.4) {
            let new = (index * 1_000_000 + written).to_string();
            let answer = exec(
                client,
                &[
                    &["SET", &string, &new],
                    &["HSET", &hash, "f", &new],
                    &["DEL", &list],
                    &["RPUSH", &list, &new],
                    &["ZADD", &sorted, &new, "m"],
                ],
            );
            let convert =
                |reply: &Reply| (reply.elements().len() == 5).then_some(HistoryReply::Done);
            client.record(view, (name, Action::Set(new)), &asked, &answer, convert);
        } else {
            let answer = exec(
                client,
                &[
                    &["GET", &string],
                    &["HGET", &hash, "f"],
                    &["LINDEX", &list, "0"],
                    &["ZSCORE", &sorted, "m"],
                ],
            );
            let convert = |reply: &Reply| {
                let parts = reply.elements().iter().map(|part| part.text().map(str::to_owned));
                let parts: Vec<Option<String>> = parts.collect();
                (parts.len() == PLACES.len()).then(|| HistoryReply::Value(joined(&parts)))
            };
            client.record(view, (name, Action::Get), &asked, &answer, convert);
        }
    }
}

/// If this entry of the final data belongs to a mixed register, returns the register's name and all
/// its entries.
pub(in crate::chaos) fn places(place: &str) -> Option<(&str, Vec<String>)> {
    let name = PLACES.iter().find_map(|end| place.strip_suffix(end))?;
    let places = PLACES.iter().map(|end| format!("{name}{end}")).collect();
    name.starts_with("mixed:").then_some((name, places))
}
