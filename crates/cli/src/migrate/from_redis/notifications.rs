//! Collects the keys that the source's keyspace notifications name.
//!
//! Each primary has a thread, so that the source never buffers messages while keys are copied.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use anyhow::{Result, bail};
use trefoil_commands::parse_u64;
use trefoil_replica::sync::lock;
use trefoil_wire::resp::client::{Value, encode_command};

use super::source::{Endpoint, Source};
use crate::migrate::cluster::Member;
use crate::migrate::keys::{Key, describe};
use crate::progress::say;

/// The source may have either kind of channel switched on.
const SUBSCRIBE: [&str; 3] = ["PSUBSCRIBE", "__keyspace@*__:*", "__keyevent@*__:*"];
const POLL_PAUSE: Duration = Duration::from_millis(20);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// With more changed keys than this, a comparison finds the rest.
const CHANGED_MAX: usize = 1_000_000;

/// What the notifications have said so far.
#[derive(Default)]
pub(super) struct Changes {
    /// The databases and keys that have changed since they were last taken.
    pub(super) keys: BTreeSet<(u64, Key)>,
    /// Whether notifications may have been lost since this was last cleared.
    pub(super) has_gap: bool,
    /// The number of notifications about writes, as opposed to expiry and eviction.
    pub(super) writes: u64,
    /// The database and the key of the last of them.
    last_write: (u64, Key),
    skipped: Vec<Key>,
    /// For each thread, the number of times that it has read all messages, or failed to.
    rounds: Vec<u64>,
}

impl Changes {
    pub(super) fn last_write(&self) -> String {
        describe(self.last_write.0, &self.last_write.1)
    }

    /// `expired` is the hash whose fields have expired in this connection's previous notification.
    fn note(&mut self, channel: &[u8], message: &[u8], expired: &mut Option<(u64, Key)>) {
        let Some((db, key, event)) = parse(channel, message) else { return };
        if event == b"keymiss" || self.skipped.iter().any(|it| it == key) {
            return;
        }
        let changed = (db, key.to_vec());
        match event {
            b"hexpired" => *expired = Some(changed.clone()),
            b"expired" | b"evicted" => {}
            // A hash is deleted with its last field.
            b"del" if expired.as_ref() == Some(&changed) => {}
            _ => {
                (self.writes, self.last_write, *expired) = (self.writes + 1, changed.clone(), None);
            }
        }
        match self.keys.len() < CHANGED_MAX {
            true => _ = self.keys.insert(changed),
            false => self.has_gap = true,
        }
    }
}

/// Returns the database, the key and the event.
fn parse<'m>(channel: &'m [u8], message: &'m [u8]) -> Option<(u64, &'m [u8], &'m [u8])> {
    let (kind, rest) = channel.split_at_checked(SUBSCRIBE[1].find('*')?)?;
    let (db, rest) = rest.split_at(rest.iter().position(|&byte| byte == b'_')?);
    let (db, name) = (parse_u64(db)?, rest.strip_prefix(b"__:")?);
    match kind {
        b"__keyspace@" => Some((db, name, message)),
        b"__keyevent@" => Some((db, message, name)),
        _ => None,
    }
}

/// The subscriptions to all primaries. Dropping it ends their threads.
pub(super) struct Notifications(Arc<Mutex<Changes>>);

impl Notifications {
    /// Returns once every primary that allows it has confirmed the subscription.
    pub(super) fn subscribe(source: &Source, skipped: Vec<Key>) -> Result<Notifications> {
        let changes = Arc::new(Mutex::new(Changes { skipped, ..Changes::default() }));
        for primary in &source.primaries {
            let endpoint = primary.endpoint.clone();
            let Some(node) = subscribe(&endpoint)? else { continue };
            let (at, shared) = (lock(&changes).rounds.len(), Arc::downgrade(&changes));
            lock(&changes).rounds.push(0);
            let thread = std::thread::Builder::new().name("notifications".into());
            thread.spawn(move || listen(&endpoint, node, at, &shared))?;
        }
        Ok(Notifications(changes))
    }

    pub(super) fn changes(&self) -> MutexGuard<'_, Changes> {
        lock(&self.0)
    }

    /// Waits for the notifications that were sent before the call, on connections that work.
    pub(super) fn flush(&self) {
        // The current round may have sent its PING before the call.
        let awaited = Vec::from_iter(self.changes().rounds.iter().map(|it| it + 2));
        while self.changes().rounds.iter().zip(&awaited).any(|(done, awaited)| done < awaited) {
            std::thread::sleep(POLL_PAUSE);
        }
    }
}

/// Returns `None` if the server does not allow the subscription.
pub(super) fn subscribe(endpoint: &Endpoint) -> Result<Option<Member>> {
    let mut node = endpoint.open()?;
    Ok(node.ask_if_allowed(&SUBSCRIBE)?.map(|_| node))
}

fn listen(endpoint: &Endpoint, node: Member, at: usize, shared: &Weak<Mutex<Changes>>) {
    let (mut link, mut expired) = (Some(node), None);
    while let Some(changes) = shared.upgrade() {
        match link.as_mut().map(|node| read_all(node, &changes, &mut expired)) {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                say(&format!("notifications are lost, so all keys will be compared: {error:#}"));
                link = None;
            }
            None => {
                link = subscribe(endpoint).ok().flatten();
                // A comparison covers the gap only if it starts after the new subscription.
                lock(&changes).has_gap |= link.is_some();
            }
        }
        lock(&changes).rounds[at] += 1;
        std::thread::sleep(if link.is_some() { POLL_PAUSE } else { RECONNECT_PAUSE });
    }
}

/// Reads up to the reply to a PING, which also reveals a connection that has gone silent.
fn read_all(
    node: &mut Member,
    changes: &Mutex<Changes>,
    expired: &mut Option<(u64, Key)>,
) -> Result<()> {
    let mut request = Vec::new();
    encode_command(&mut request, &[b"PING"]);
    node.send(&request)?;
    loop {
        let reply = node.receive()?;
        match reply.as_elements() {
            Some([_, _, Value::Bulk(channel), Value::Bulk(message)]) => {
                lock(changes).note(channel, message, expired);
            }
            // The confirmation of the second pattern.
            Some([_, _, Value::Integer(_)]) => {}
            Some([_, _]) | None => return Ok(()),
            Some(_) => bail!("invalid message from {}", node.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_channel_name_keys_and_only_clients_count_as_writers() {
        let mut changes = Changes { skipped: vec![b"beat".into()], ..Changes::default() };
        let mut expired = None;
        for (channel, message, writes) in [
            ("__keyspace@12__:a__:b", "set", 1),
            ("__keyevent@0__:expired", "", 1),
            ("__keyspace@0__:h", "hexpired", 1),
            ("__keyevent@0__:del", "h", 1),
            ("__keyevent@1__:del", "h", 2),
            ("__keyevent@0__:keymiss", "absent", 2),
            ("__keyevent@0__:set", "beat", 2),
            ("__keyevent@x__:set", "odd", 2),
            ("__key", "odd", 2),
        ] {
            changes.note(channel.as_bytes(), message.as_bytes(), &mut expired);
            assert_eq!(changes.writes, writes, "{channel} {message}");
        }
        let keys = [(0, ""), (0, "h"), (1, "h"), (12, "a__:b")].map(|(db, key)| (db, key.into()));
        assert_eq!(changes.keys, BTreeSet::from(keys));
    }
}
