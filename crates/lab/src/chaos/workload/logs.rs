//! A workload that writes each key only once, so that the final data shows which writes were lost.

use rand::RngExt as _;
use trefoil_check::{Action, Reply as HistoryReply};

use super::client::{Answer, Client, LINEAR};
use super::registers::exec;
use crate::chaos::record::View;
use crate::resp::Reply;

/// The client's main loop.
pub(super) fn run(client: &mut Client, id: u64) {
    let mut written = 0_u64;
    while !client.is_over() {
        client.rest();
        if client.rng.random_bool(0.2) {
            client.go_anywhere();
        } else {
            client.go_to_leader();
        }
        if !client.is_connected(LINEAR) {
            continue;
        }
        written += 1;
        if client.rng.random_bool(0.8) {
            client.set(View::Linear, &format!("once:{id}:{written}"), format!("{id}#{written}"));
        } else {
            set_several(client, id, written);
        }
    }
}

/// Writes three keys in one transaction.
fn set_several(client: &mut Client, id: u64, written: u64) {
    let keys: Vec<String> = (0..3).map(|part| format!("once:{id}:{written}:{part}")).collect();
    let value = format!("{id}#{written}");
    let asked = client.begin();
    let commands: Vec<[&str; 3]> = keys.iter().map(|key| ["SET", key.as_str(), &value]).collect();
    let commands: Vec<&[&str]> = commands.iter().map(<[&str; 3]>::as_slice).collect();
    let answer: Answer = exec(client, &commands);
    let convert = |reply: &Reply| (reply.elements().len() == 3).then_some(HistoryReply::Done);
    for key in keys {
        let what = (key, Action::Set(value.clone()));
        client.record(View::Linear, what, &asked, &answer, convert);
    }
    client.join_last(3);
}
