//! The commands that clients send.

use trefoil_check::Action;

use crate::data::{Lengths, draw};
use crate::invariants::{
    COUNTER, History, KEYS, LEDGER, LOCK, QUEUE, Races, TALLY, WriteId, element, key_name,
    typed_keys,
};
use crate::world::{Host, MS, START_MS, World, words};

const APPEND_TWICE: &str =
    "return {redis.call('RPUSH', KEYS[1], ARGV[1]), redis.call('RPUSH', KEYS[2], ARGV[1])}";

/// What a reply will answer.
#[derive(Clone, Debug)]
pub(super) enum Request {
    Append {
        id: WriteId,
        keys: Vec<usize>,
        is_script: bool,
    },
    Read(usize),
    /// An operation on the lock, with its index in the lock's history.
    Lock(usize),
    Pop,
    /// An INCR of this key, or an EXEC whose last reply counts its members.
    Count(&'static str),
    Token,
    Resume,
    /// A command whose reply is not checked.
    Other,
}

/// Adds one random operation to `commands`, and returns a request for each of its commands.
pub(super) fn draw_request(
    world: &mut World,
    history: &mut History,
    commands: &mut Vec<Vec<String>>,
) -> Vec<Request> {
    let rng = &mut world.rng;
    let key = rng.below(KEYS as u64) as usize;
    let keys = match rng.below(12) {
        0..=3 => {
            commands.push(words(&format!("LRANGE {} 0 -1", key_name(key))));
            return vec![Request::Read(key)];
        }
        4..=6 => {
            let keys: Vec<_> = typed_keys().collect();
            let (kind, name) = keys[rng.below(keys.len() as u64) as usize];
            commands.push(typed_command(&draw(
                kind,
                name,
                START_MS + world.now / MS,
                Lengths::Short,
                rng,
            )));
            return vec![Request::Other];
        }
        7 => vec![key, key ^ 1],
        _ => vec![key],
    };
    let id = history.begin_write(keys.clone());
    let element = element(id, rng.one_of([0, 0, 20, 300]));
    let append = |key: &usize| words(&format!("RPUSH {} {element}", key_name(*key)));
    let mut requests = Vec::new();
    let is_script = keys.len() > 1 && rng.one_in(4);
    if keys.len() == 1 {
        commands.push(append(&key));
    } else if is_script {
        let script = ["EVAL", APPEND_TWICE, "2"].map(str::to_owned).into_iter();
        commands.push(script.chain(keys.iter().copied().map(key_name)).chain([element]).collect());
    } else {
        commands.push(words("MULTI"));
        commands.extend(keys.iter().map(append));
        commands.push(words("EXEC"));
        requests = vec![Request::Other; 3];
    }
    requests.push(Request::Append { id, keys, is_script });
    requests
}

/// Draws the commands with which clients race for a count. A plain INCR has a number of its own
/// only if the cluster `orders_writes`.
pub(super) fn draw_count(
    world: &mut World,
    races: &mut Races,
    orders_writes: bool,
) -> Vec<(Request, String)> {
    if orders_writes && world.rng.one_in(2) {
        return vec![(Request::Count(COUNTER), format!("INCR {COUNTER}"))];
    }
    vec![
        (Request::Other, "MULTI".to_owned()),
        (Request::Other, format!("SADD {TALLY} {}", races.new_name())),
        (Request::Other, format!("SCARD {TALLY}")),
        (Request::Count(TALLY), "EXEC".to_owned()),
    ]
}

/// Draws a command with which clients race for the lock, for a job or to run a ONCE.
pub(super) fn draw_race(world: &mut World, races: &mut Races, host: Host) -> (Request, String) {
    if world.rng.one_in(5) {
        // Most calls repeat a recent one, which may still be waiting on another node.
        races.once_ids += u64::from(world.rng.one_in(3));
        let id = races.once_ids.saturating_sub(world.rng.one_of([0, 0, 1, 2, 3]));
        return (Request::Other, format!("ONCE {id} RPUSH {LEDGER} {id}"));
    }
    let (name, owners) = (races.new_name(), races.possible_owners());
    let owner = if world.rng.one_in(2) { owners.first() } else { world.rng.pick(&owners) };
    let (action, line) = match (world.rng.below(7), owner) {
        (0, _) => return (Request::Other, format!("RPUSH {QUEUE} {name}")),
        (1 | 2, _) => return (Request::Pop, format!("LPOP {QUEUE}")),
        (3 | 4, Some(owner)) => {
            (Action::DeleteIfEqual((*owner).to_owned()), format!("DELIFEQ {LOCK} {owner}"))
        }
        _ => (Action::SetIfAbsent(name.clone()), format!("SET {LOCK} {name} NX")),
    };
    (Request::Lock(races.begin(world.now, host, action)), line)
}

/// Turns a drawn line into a command. `EVAL key a ; b ;` stands for a script that runs both
/// commands.
pub(super) fn typed_command(line: &str) -> Vec<String> {
    let Some((key, commands)) = line.strip_prefix("EVAL ").and_then(|rest| rest.split_once(' '))
    else {
        return words(line);
    };
    let calls = commands
        .split_terminator(';')
        .map(|it| format!("redis.pcall('{}')\n", it.trim().replace(' ', "','")));
    vec!["EVAL".to_owned(), calls.collect(), "1".to_owned(), key.to_owned()]
}
