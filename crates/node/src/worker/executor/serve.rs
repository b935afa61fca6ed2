//! Serves blocked clients on the worker that wrote their key.
//!
//! A transaction records the keys that may have blocked clients. Before it unlocks its stripes, it
//! runs those clients' commands in FIFO order, so no other client sees the popped elements and
//! everything is one record. An element that EXEC adds and removes again wakes no client.
//!
//! A command that needs another stripe, such as BLMOVE's destination, takes it if it is free and
//! the key there has not changed meanwhile. Otherwise the client is served in a separate
//! transaction that locks all its stripes in order.

use std::sync::Arc;
use std::time::Instant;

use trefoil_clock::Shards;
use trefoil_commands::Flags;
use trefoil_replica::feed::notify::names_of;
use trefoil_store::txn::{StripeId, Txn, WriteOrder};
use trefoil_store::{Arrival, Kind};
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::Executor;
use super::publish::{events_since, stamp_of};
use crate::invoke::Invocation;
use crate::journal::Recorded;
use crate::mail::Mail;
use crate::node::Node;
use crate::tracking::as_served_client;
use crate::waiters::{Answer, Next, State, Waiter};
use crate::worker::route::withdraw_if_deposed;

/// A blocked client that has been served, and its reply.
pub(super) struct Served {
    waiter: Arc<Waiter>,
    answer: Answer,
}

/// Serves the clients blocked on keys that this or an earlier transaction wrote. Keys whose stripes
/// cannot be locked stay in [`Txn::arrivals`].
#[cold]
pub(super) fn serve(node: &Node, txn: &mut Txn<'_>, served: &mut Vec<Served>) {
    let mut left = Vec::new();
    // A BLMOVE can fill a list that has blocked clients of its own.
    while !txn.arrivals().is_empty() {
        for arrival in std::mem::take(txn.arrivals()) {
            match &arrival {
                Arrival::Key { table, key } => {
                    let db = node.replica.keyspace.db_of(*table);
                    if !serve_key(node, txn, (db, key), served) {
                        left.push(arrival);
                    }
                }
                Arrival::Swap { a, b } => recheck_all(node, txn, [*a, *b]),
                Arrival::Flush { table } => {
                    recheck_all(node, txn, [node.replica.keyspace.db_of(*table); 2]);
                }
            }
        }
    }
    *txn.arrivals() = left;
}

/// Schedules every key of these databases that has a blocked client.
fn recheck_all(node: &Node, txn: &mut Txn<'_>, databases: [u8; 2]) {
    for (db, key) in node.waiters.keys_of(databases) {
        let table = node.replica.keyspace.table_of(db);
        txn.arrivals().push(Arrival::Key { table, key });
    }
}

/// Serves a key's blocked clients while it has elements. Returns false if a stripe could not be
/// locked.
fn serve_key(
    node: &Node,
    txn: &mut Txn<'_>,
    (db, key): (u8, &[u8]),
    served: &mut Vec<Served>,
) -> bool {
    if node.topology().merges() {
        node.waiters.on_key(key).iter().for_each(|waiter| withdraw_if_deposed(node, waiter));
    }
    let place = node.replica.keyspace.key(key);
    if !txn.try_reach(db, &place) {
        return false;
    }
    txn.select(db);
    let is_read_only = node.replica.follows_redis() || node.replica.is_importing();
    // Each reader has its own position, so one that has to keep waiting does not hold up the
    // others.
    for waiter in node.waiters.readers(db, key) {
        let before = txn.record_len();
        let is_barred = is_read_only && waiter.request.entry.spec.flags.has(Flags::WRITE);
        let args = waiter.request.args();
        let is_ready =
            |txn: &mut _| waiter.blocking().is_some_and(|it| (it.is_ready)(txn, args, key));
        if is_barred || !(is_ready(txn) || poll_timer(node, txn, &waiter, key)) {
            continue;
        }
        if !reach_keys(node, txn, &waiter) {
            return false;
        }
        if waiter.claim(State::Served) {
            served.push(serve_claimed(node, txn, waiter, before));
        }
    }
    if is_read_only {
        // A pop is a write, so these clients wait until the cutover.
        return true;
    }
    loop {
        let before = txn.record_len();
        txn.select(db);
        let meta = txn.peek(&place).filter(|it| it.kind.registered().is_none());
        let Some(meta) = meta else { return true };
        let reaches = |waiter: &Waiter| reach_keys(node, txn, waiter);
        match node.waiters.claim_next((db, key), meta.kind, reaches) {
            Next::Nobody => return true,
            Next::OutOfReach => return false,
            Next::Claimed(waiter) => served.push(serve_claimed(node, txn, waiter, before)),
        }
    }
}

/// Returns whether a reader's time to read from `key` has come. Otherwise schedules it.
fn poll_timer(node: &Node, txn: &mut Txn<'_>, waiter: &Waiter, key: &[u8]) -> bool {
    let Some(due_ms) = waiter.due_ms_of(txn, key) else { return false };
    let is_due = due_ms <= txn.now_ms();
    if !is_due && waiter.run_again_by(due_ms) {
        node.post.post(waiter.address.worker, Mail::Resume(waiter.address));
    }
    is_due
}

/// How a change of primary must affect a client's write, without the terms.
fn order_of(waiter: &Waiter) -> WriteOrder {
    let led = waiter.term.map_or(Shards::NONE, |term| term.shards);
    WriteOrder { terms: None, led, lacks_majority: waiter.lacks_majority, is_ordered: false }
}

/// Tries to lock all keys of a client's command without waiting. In leaderless mode, the client may
/// also need a record of its own.
fn reach_keys(node: &Node, txn: &mut Txn<'_>, waiter: &Waiter) -> bool {
    txn.may_write_for(&order_of(waiter))
        && waiter
            .request
            .keys()
            .all(|key| txn.try_reach(waiter.db, &node.replica.keyspace.key(key)))
}

/// Runs a claimed client's command. The record's bytes from `before` on count as its changes.
fn serve_claimed(node: &Node, txn: &mut Txn<'_>, waiter: Arc<Waiter>, before: usize) -> Served {
    let terms = waiter.term.is_some().then(|| node.replica.merging.won_terms());
    txn.change_author(waiter.author);
    let answer =
        txn.write_for(WriteOrder { terms, ..order_of(&waiter) }, |txn| match waiter.term {
            Some(_) => txn.without_claims(|txn| run_for(node, txn, &waiter)),
            None => run_for(node, txn, &waiter),
        });
    let call = waiter.request.entry.spec.events(waiter.request.args());
    let classes = node.replica.notifier.classes();
    if classes != 0 {
        node.replica.notify(events_since(txn, before, classes, call), stamp_of(txn), txn.basis());
    }
    txn.log_event_names(before, names_of(call));
    txn.set_author(0);
    Served { waiter, answer }
}

/// The stripes of all keys of a client's command.
fn stripes(node: &Node, waiter: &Waiter) -> impl Iterator<Item = StripeId> {
    let (keyspace, db) = (&node.replica.keyspace, waiter.db);
    waiter.request.keys().map(move |key| StripeId::of(keyspace, db, &keyspace.key(key)))
}

/// Runs a blocked client's command. It was admitted when it blocked.
fn run_for(node: &Node, txn: &mut Txn<'_>, waiter: &Waiter) -> Answer {
    assert_eq!(waiter.state(), State::Served, "only the worker that claims a client serves it");
    let (request, replica) = (&waiter.request, &node.replica);
    let (begun, mut out) = (Instant::now(), ReplyBuf::new());
    let invocation = Invocation::new(request.entry, request.args(), waiter.db, &replica.settings);
    let result = as_served_client(waiter.address.id, || {
        invocation.run(txn, Reply::new(&mut out, waiter.protocol))
    });
    if let Err(error) = result {
        out.clear();
        node.counters.on_error(&error.text());
        Reply::new(&mut out, waiter.protocol).error(&error.text());
    }
    let (reply, written) = (out.into_bytes(), txn.stamp().map(|(lsn, _)| lsn));
    if let Some(journal) = waiter.journal.as_ref().filter(|_| written.is_some()) {
        journal.clone().record(txn, Recorded::Bytes(&reply));
    }
    Answer {
        reply,
        depends_on: written.unwrap_or_else(|| replica.keyspace.sequencer().last_lsn()),
        role_generation: replica.replication.role_generation(),
        corrections: replica.corrections(),
        took: begun.elapsed(),
    }
}

impl Executor {
    /// Serves the clients whose stripes a transaction could not lock. No lock is held now, so the
    /// stripes can be locked in order.
    #[cold]
    pub(super) fn serve_left(&mut self) {
        if !self.gate.is_inside() {
            // This happens at the end of a turn.
            return;
        }
        if self.is_following() {
            // The new leader has the elements, and the blocked clients move there.
            self.writer.arrivals.clear();
        }
        let node = Arc::clone(&self.node);
        let classes = node.replica.notifier.classes();
        if classes != 0 {
            self.notify_of_records(classes);
        }
        while let Some(arrival) = self.writer.arrivals.first() {
            self.stripes.clear();
            if let Arrival::Key { table, key } = arrival {
                let db = node.replica.keyspace.db_of(*table);
                self.stripes.push(StripeId::of(
                    &node.replica.keyspace,
                    db,
                    &node.replica.keyspace.key(key),
                ));
                for waiter in node.waiters.readers(db, key) {
                    self.stripes.extend(stripes(&node, &waiter));
                }
                for kind in [Kind::List, Kind::SortedSet] {
                    let first = node.waiters.first(db, key, kind);
                    self.stripes.extend(first.iter().flat_map(|waiter| stripes(&node, waiter)));
                }
            }
            let mut txn =
                Txn::several(&node.replica.keyspace, &mut self.writer, 0, &mut self.stripes);
            serve(&node, &mut txn, &mut self.served);
            txn.commit();
            self.notified_len = self.writer.log.len();
        }
    }

    /// Delivers the replies of served clients. Their records are in the log queue by now.
    pub(super) fn deliver_served_replies(&mut self) {
        debug_assert!(self.writer.log.is_empty(), "a record is queued before its reply leaves");
        for Served { waiter, answer, .. } in self.served.drain(..) {
            waiter.answer(answer);
            self.node.post.post(waiter.address.worker, Mail::Resume(waiter.address));
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_store::txn::Writer;

    use super::*;
    use crate::testing::{START_MS, TestNode};

    #[test]
    fn a_client_that_needs_a_locked_stripe_is_served_once_it_is_free() {
        crate::worker::install_commands(std::iter::empty(), &[]);
        let mut test = TestNode::with_workers(2);
        let (mut first, mut second) = (test.client(), test.client());
        test.check(&mut first, &[("BLMOVE from to LEFT LEFT 0", "")]);
        test.check(&mut second, &[("BLPOP from 0", "")]);
        let node = Arc::clone(&test.node);
        let (from, to) = (node.replica.keyspace.key(b"from"), node.replica.keyspace.key(b"to"));
        let mut elsewhere = Writer::new(1, 1);
        let busy = Txn::single(&node.replica.keyspace, &mut elsewhere, 0, &to);

        let worker = &mut test.workers[0].executor;
        worker.begin_turn(START_MS);
        let mut txn = Txn::single(&node.replica.keyspace, &mut worker.writer, 0, &from);
        txn.edit_list(&from).expect("the key is missing").push(b"x");
        serve(&node, &mut txn, &mut worker.served);
        txn.commit();
        assert!(worker.served.is_empty(), "no client overtakes the first one");
        assert_eq!(worker.writer.arrivals.len(), 1);

        busy.commit();
        worker.serve_left();
        assert_eq!((worker.served.len(), worker.writer.arrivals.len()), (1, 0));
        let _wake = worker.end_turn();
        test.check(&mut first, &[("BLMOVE from to LEFT LEFT 0", "$1 x"), ("LLEN to", ":1")]);
        test.check(&mut second, &[("BLPOP from 0", "")]);
    }
}
