//! Publishing messages and keyspace notifications.

use trefoil_clock::Hlc;
use trefoil_commands::Events;
use trefoil_replica::feed::notify::{Deriver, Event};
use trefoil_replica::feed::outbox::Kind;
use trefoil_store::crdt::Basis;
use trefoil_store::txn::Txn;

use super::Executor;
use super::nested::Nested;
use crate::journal::Journal;
use crate::node::pubsub::messages::{Content, Id, Publisher};
use crate::session::Session;

/// Something that a transaction sends when it ends.
pub(super) enum Publication {
    /// A message from PUBLISH.
    Message(Content),
    /// The keyspace events of one command.
    Events(Vec<Event>),
}

impl Executor {
    /// Publishes a message, at the end of the transaction if there is one. Returns the number of
    /// subscribers.
    pub fn publish_message(
        &mut self,
        session: &mut Session,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
    ) -> usize {
        if let Some(Nested { publications, .. }) = &mut self.nested {
            let receivers = self.node.hub.receivers(kind, channel);
            publications.push(Publication::Message(Content::new(kind, channel, payload)));
            return receivers;
        }
        let (receivers, ticket) = self.node.publish(kind, channel, payload, session.publisher());
        session.await_message(ticket);
        receivers
    }

    /// Has the current transaction's messages logged with its reply, so that the next leader can
    /// publish them. Returns the id of the first one.
    pub(super) fn log_messages(&self, journal: &mut Journal) -> Option<Id> {
        if !self.has_published() {
            return None;
        }
        let messages = self.nested.as_ref()?.publications.iter().filter_map(|it| match it {
            Publication::Message(content) => Some(content),
            Publication::Events(_) => None,
        });
        let encoded = Content::encode_for_log(&Vec::from_iter(messages));
        let (stream, command) = journal.add_messages(&encoded);
        Some(Id::in_command(stream, command, 0))
    }

    /// Whether the current transaction has published a message of its own.
    pub(super) fn has_published(&self) -> bool {
        let mut publications = self.nested.iter().flat_map(|it| &it.publications);
        publications.any(|it| matches!(it, Publication::Message(_)))
    }

    /// Drops the messages of a script that is restarted. Unless `txn` is rolled back, keys that the
    /// script found expired stay deleted, so their notifications are kept.
    pub(crate) fn discard_script_messages(&mut self, txn: &Txn<'_>) {
        if let Some(Nested { publications, .. }) = &mut self.nested {
            publications.retain(|it| matches!(it, Publication::Events(_)) && !txn.is_tentative());
        }
    }

    /// Sends the publications of a transaction. `command` is the result of
    /// [`Executor::log_messages`].
    pub(super) fn send_publications(
        &mut self,
        session: &mut Session,
        publications: Vec<Publication>,
        txn: &Txn<'_>,
        mut command: Option<Id>,
    ) {
        if publications.is_empty() {
            return;
        }
        let stamp = stamp_of(txn);
        let basis = txn.basis();
        if let Basis::Read(lsn, _) = basis {
            // If the messages are dropped, their publisher must get -UNKNOWN.
            self.depend_on(lsn);
        }
        for publication in publications {
            match publication {
                Publication::Message(it) => {
                    let is_transactional = stamp != Hlc::default();
                    let publisher =
                        Publisher { is_transactional, basis, command, ..session.publisher() };
                    let (_, ticket) =
                        self.node.publish(it.kind(), &it.channel, &it.payload, publisher);
                    session.await_message(ticket);
                    command = command.map(|id| Id { number: id.number + 1, ..id });
                }
                Publication::Events(events) => self.replica.notify(events, stamp, basis),
            }
        }
    }

    /// Sends the keyspace events of the records that no command has written, such as expiries.
    #[cold]
    pub(super) fn notify_of_records(&mut self, classes: u64) {
        let (log, deadlines) = (&self.writer.log, self.writer.expiry_deadlines.as_ref());
        let deriver = Deriver { classes, keyspace: &self.replica.keyspace, deadlines };
        let from = std::mem::replace(&mut self.notified_len, log.len());
        for (stamp, effects) in log.batch().records_from(from) {
            let events = deriver.of_command(effects, Events::default());
            self.replica.notify(events, stamp.hlc, Basis::Record(stamp.lsn));
        }
    }

    /// Keeps a command's events until its transaction ends.
    pub(super) fn hold_events(&mut self, events: Vec<Event>) {
        if let Some(nested) = self.nested.as_mut().filter(|_| !events.is_empty()) {
            nested.publications.push(Publication::Events(events));
        }
    }
}

/// The events of the command that began when [`Txn::record_len`] was `start`.
#[cold]
pub(super) fn events_since(txn: &Txn<'_>, start: usize, classes: u64, call: Events) -> Vec<Event> {
    let deriver = Deriver { classes, keyspace: txn.keyspace(), deadlines: txn.expiry_deadlines() };
    deriver.of_command(txn.effects_since(start), call)
}

/// The timestamp of a transaction's record. One without a record has no events.
pub(super) fn stamp_of(txn: &Txn<'_>) -> Hlc {
    txn.stamp().map(|(_, stamp)| stamp).unwrap_or_default()
}
