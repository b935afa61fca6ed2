//! The threads that carry the
//! [`WalReceiver`](trefoil_replica::merging::multi_leader::WalReceiver)s.
//!
//! There are no more of them than workers, however many peers the node has. The messages that one
//! thread finds at a wake-up share one write to the log and one round of messages (ADR 85).

mod connection;
mod mailbox;
mod thread;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use trefoil_node::node::Node;
use trefoil_replica::merging::state::Merging;
use trefoil_transport::Connector;

use crate::combiner::Combiner;
use crate::spawn::{join, or_exit, spawn};
use mailbox::Mailbox;
use thread::{Context, ReceiverThread};

/// Long enough for a worker to leave the exclusive gate after a few tries.
const GATE_RETRY: Duration = Duration::from_micros(50);

/// The running receiver threads.
#[derive(Default)]
pub(crate) struct WalReceivers {
    mailboxes: Arc<[Arc<Mailbox>]>,
    threads: Vec<JoinHandle<()>>,
}

impl WalReceivers {
    pub(crate) fn start(
        node: &Arc<Node>,
        combiner: &Combiner,
        connector: &Connector,
        client_port: u16,
    ) -> Result<WalReceivers> {
        if !node.topology().merges() {
            return Ok(WalReceivers::default());
        }
        let count = Merging::receiver_threads(node.replica.workers);
        let (polls, mailboxes): (Vec<_>, Vec<_>) =
            (0..count).map(|_| Mailbox::new()).collect::<Result<_, _>>()?;
        let mailboxes: Arc<[_]> = mailboxes.into();
        let woken = Arc::clone(&mailboxes);
        node.replica.merging.on_receivers_due(move || woken.iter().for_each(|it| it.wake()));
        node.replica.merging.on_gate_busy(|| std::thread::sleep(GATE_RETRY));
        let mut threads = Vec::new();
        for (index, poll) in polls.into_iter().enumerate() {
            let context = Context {
                replica: Arc::clone(&node.replica),
                combiner: combiner.clone(),
                connector: connector.clone(),
                client_port,
                mailboxes: Arc::clone(&mailboxes),
            };
            let run = move || or_exit(ReceiverThread::new(context, index, poll).run());
            threads.push(spawn(format!("receiver-{index}"), run)?);
        }
        Ok(WalReceivers { mailboxes, threads })
    }

    pub(crate) fn stop(self) -> Result<()> {
        self.mailboxes.iter().for_each(|mailbox| mailbox.send(mailbox::Mail::Stop));
        self.threads.into_iter().try_for_each(join)
    }
}
