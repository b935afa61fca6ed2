//! A workload of lists used as queues: clients push at the tail and pop from the head, also with
//! blocking commands.

use rand::RngExt as _;
use trefoil_check::{Action, Reply as HistoryReply};

use super::client::{Answer, Client, LINEAR, number, value};
use super::registers::current_group;
use crate::chaos::record::View;
use crate::resp::Reply;

/// The number of queues in use at a time.
const QUEUES: u64 = 3;

/// The client's main loop.
pub(super) fn run(client: &mut Client, index: u64) {
    let mut written = 0_u64;
    while !client.is_over() {
        client.rest();
        if client.rng.random_bool(0.1) {
            client.go_anywhere();
        } else {
            client.go_to_leader();
        }
        if !client.is_connected(LINEAR) {
            continue;
        }
        let (period, key) = current_group(client);
        let key = key % QUEUES;
        let queue = format!("queue:{period}:{key}");
        written += 1;
        let new = format!("q{index}#{written}");
        match client.rng.random_range(0..100) {
            0..42 => {
                let push = (queue.clone(), Action::Push(new.clone()));
                client.request(&["RPUSH", &queue, &new], push, number);
            }
            42..60 => client.request(&["LPOP", &queue], (queue.clone(), Action::Pop), value),
            60..80 => {
                let other = format!("queue:{period}:{}", (key + 1) % QUEUES);
                wait_for_either(client, [queue, other]);
            }
            80..90 => {
                let words = ["BLMOVE", &queue, &queue, "LEFT", "RIGHT", "0.05"];
                client.request(&words, (queue.clone(), Action::Rotate), value);
            }
            _ => {
                let words = ["LRANGE", &queue, "0", "-1"];
                client.request(&words, (queue.clone(), Action::Get), |reply| {
                    Some(HistoryReply::Value(values_of(reply)))
                });
            }
        }
        client.go_to_leader();
    }
}

/// Runs BLPOP on two queues. Unless the value came from the first queue, that one is recorded as
/// empty.
fn wait_for_either(client: &mut Client, queues: [String; 2]) {
    let asked = client.begin();
    let answer = client.ask(&["BLPOP", &queues[0], &queues[1], "0.05"]);
    for queue in queues {
        let source = match &answer {
            Answer::Replied(reply) => reply.elements().first().and_then(Reply::text),
            Answer::Refused | Answer::Unknown => None,
        };
        let is_source = source == Some(&queue);
        let convert = |reply: &Reply| {
            let taken = reply.elements().get(1).filter(|_| is_source).and_then(Reply::text);
            Some(HistoryReply::Value(taken.map(str::to_owned)))
        };
        client.record(View::Linear, (queue, Action::Pop), &asked, &answer, convert);
        if is_source {
            return;
        }
    }
}

/// A queue's values in the history's format: separated by spaces, or `None` if it is empty.
pub(in crate::chaos) fn values_of(reply: &Reply) -> Option<String> {
    let values: Vec<&str> = reply.elements().iter().filter_map(Reply::text).collect();
    (!values.is_empty()).then(|| values.join(" "))
}
