//! Single-key commands on any node, for clusters with several groups.
//!
//! A region orders only its own plain writes, so each multi-leader client stays in one region and
//! shares its registers only with the clients there. The default home runs the commands on locks
//! and counters, which are common to all.

use rand::RngExt as _;
use trefoil_check::{Action, Reply as HistoryReply};

use super::client::{Client, LINEAR};
use crate::chaos::record::View;
use crate::chaos::topology::Topology;
use crate::resp::Reply;

pub(super) const CLIENTS: u64 = 8;
/// The keys of each kind that are in use at a time.
const KEYS: u64 = 6;
/// Locks and registers get new keys this often, so that their histories can be searched.
const PERIOD_US: u64 = 1_000_000;

/// The client's main loop, which mixes write-once keys, counters, locks and registers.
pub(super) fn run(client: &mut Client, index: u64) {
    let topology = client.run_state.nodes.topology();
    let region = (topology == Topology::MultiLeader).then_some(index as usize % 2);
    let handshake = if topology == Topology::Leaderless { &[] } else { LINEAR };
    let go_elsewhere = |client: &mut Client| loop {
        client.go_anywhere();
        if region.is_none_or(|region| region == topology.group_of(client.node)) {
            break;
        }
    };
    go_elsewhere(client);
    let (mut written, mut acknowledged) = (0_u64, None);
    while !client.is_over() {
        (0..4).for_each(|_| client.rest());
        let choice = client.rng.random_range(0..100);
        if choice < 5 {
            go_elsewhere(client);
        }
        if !client.is_connected(handshake) {
            go_elsewhere(client);
            continue;
        }
        let key = client.rng.random_range(0..KEYS);
        let shared = format!("{}:{key}", client.run_state.now_us() / PERIOD_US);
        let register = format!("reg:{}:{shared}", region.unwrap_or(0));
        written += 1;
        let value = format!("c{index}#{written}");
        match choice {
            0..15 => acknowledged.iter().for_each(|key: &String| client.get(View::Linear, key)),
            15..40 => {
                let key = format!("once:{index}:{written}");
                client.set(View::Linear, &key, value);
                acknowledged = client.was_answered().then_some(key).or(acknowledged);
            }
            40..55 => client.increment(View::Linear, &format!("count:{key}")),
            55..70 => lock(client, format!("lock:{shared}"), value),
            // Quorums do not make plain writes linearizable.
            _ if topology == Topology::Leaderless => {}
            70..85 => client.set(View::Linear, &register, value),
            _ => client.get(View::Linear, &register),
        }
    }
}

fn lock(client: &mut Client, key: String, owner: String) {
    let words = ["SET", &key.clone(), &owner.clone(), "NX"];
    let convert = |reply: &Reply| Some(HistoryReply::Number(reply.text().is_some().into()));
    client.request(&words, (key, Action::SetIfAbsent(owner)), convert);
}
