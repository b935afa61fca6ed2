//! Publishing messages and keyspace notifications.

use trefoil_commands::Events;
use trefoil_replica::notify;
use trefoil_replica::outbox::Kind;
use trefoil_store::txn::Txn;

use super::Executor;
use super::nested::Nested;

/// A message that a transaction published.
pub(super) struct Publication {
    kind: Kind,
    channel: Box<[u8]>,
    payload: Box<[u8]>,
    /// A keyspace notification, as opposed to a message from PUBLISH.
    is_notification: bool,
}

impl Executor {
    /// Publishes a message, at the end of the transaction if there is one. Returns the number of
    /// subscribers.
    pub fn publish_message(&mut self, kind: Kind, channel: &[u8], payload: &[u8]) -> usize {
        if let Some(Nested { publications, .. }) = &mut self.nested {
            let receivers = self.node.hub.receivers(kind, channel);
            let (channel, payload) = (channel.into(), payload.into());
            publications.push(Publication { kind, channel, payload, is_notification: false });
            return receivers;
        }
        self.node.broadcast(kind, channel, payload, None)
    }

    /// Whether the current transaction has published a message of its own.
    pub(super) fn has_published(&self) -> bool {
        self.nested.iter().flat_map(|it| &it.publications).any(|it| !it.is_notification)
    }

    /// Drops the messages of a script that is restarted. Unless `txn` is rolled back, keys that the
    /// script found expired stay deleted, so their notifications are kept.
    pub(crate) fn discard_script_messages(&mut self, txn: &Txn<'_>) {
        if let Some(Nested { publications, .. }) = &mut self.nested {
            publications.retain(|publication| publication.is_notification && !txn.is_tentative());
        }
    }

    pub(super) fn send_publications(&self, publications: Vec<Publication>) {
        for Publication { kind, channel, payload, is_notification } in publications {
            match is_notification {
                true => self.replica.tell(kind, &channel, &payload),
                false => self.node.broadcast(kind, &channel, &payload, None),
            };
        }
    }

    /// Sends keyspace notifications for the records written since the last call. `newest` holds the
    /// event names of the command that wrote the newest record and the length of its own effects.
    /// Other effects are expirations and evictions.
    #[cold]
    pub(super) fn notify_of_records(&mut self, classes: u64, newest: Option<(Events, usize)>) {
        let log = &self.writer.log;
        let from = std::mem::replace(&mut self.notified_len, log.len());
        let records: Vec<&[u8]> = log.batch().effects_from(from).collect();
        let last = records.len().saturating_sub(1);
        let keyspace = &self.replica.keyspace;
        let mut messages = Vec::new();
        for (at, effects) in records.into_iter().enumerate() {
            let newest = newest.filter(|_| at == last);
            let (call, own_len) = newest.unwrap_or((Events::default(), usize::MAX));
            let own = &effects[..effects.len().min(own_len)];
            let db_of = |table| Some(keyspace.db_of(table));
            messages.append(&mut notify::messages(classes, own, call, db_of));
        }
        self.send_notifications(&messages);
    }

    /// Sends the notifications for part of an unfinished record.
    pub(super) fn notify_of_effects(&mut self, classes: u64, call: Events, changes: &[u8]) {
        let keyspace = &self.replica.keyspace;
        let db_of = |table| Some(keyspace.db_of(table));
        let messages = notify::messages(classes, changes, call, db_of);
        self.send_notifications(&messages);
    }

    fn send_notifications(&mut self, messages: &[(Vec<u8>, Vec<u8>)]) {
        for (channel, payload) in messages {
            // Each replica raises its own notifications, so they are not broadcast.
            if !self.is_nested() {
                self.replica.tell(Kind::Plain, channel, payload);
                continue;
            }
            self.publish_message(Kind::Plain, channel, payload);
            if let Some(held) = self.nested.as_mut().and_then(|it| it.publications.last_mut()) {
                held.is_notification = true;
            }
        }
    }
}
