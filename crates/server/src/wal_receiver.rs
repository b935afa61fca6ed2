//! One thread and connection for each [`WalReceiver`].

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use mio::net::TcpStream;
use trefoil_clock::RegionId;
use trefoil_node::node::Node;
use trefoil_replica::merging::multi_leader::{ReceiverHost, ReceiverSet, WalReceiver};
use trefoil_replica::peers::link::Dial;
use trefoil_transport::socket::Transport;
use trefoil_transport::{Connector, Ends, tcp};
use trefoil_wire::peer::Credentials;

use crate::carrier::{Connection, Signal, carry, now};
use crate::combiner::Combiner;
use crate::peers::connect;
use crate::spawn::{join, or_exit, spawn};

const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough for a worker to leave the exclusive gate after a few tries.
const GATE_RETRY: Duration = Duration::from_micros(50);

/// The running receiver threads.
pub(crate) struct WalReceivers {
    signal: Arc<Signal>,
    /// It has its own signal, because the receivers wake each other often.
    supervisor: Option<(JoinHandle<()>, Arc<Signal>)>,
}

#[derive(Clone)]
struct Carrier {
    node: Arc<Node>,
    combiner: Combiner,
    connector: Connector,
    client_port: u16,
    signal: Arc<Signal>,
}

struct ThreadHost<'c> {
    carrier: &'c Carrier,
    /// The addresses of the last connection.
    ends: &'c Cell<Option<Ends>>,
}

impl WalReceivers {
    pub(crate) fn start(
        node: &Arc<Node>,
        combiner: &Combiner,
        connector: &Connector,
        client_port: u16,
    ) -> Result<WalReceivers> {
        let signal = Arc::new(Signal::default());
        if !node.topology().merges() {
            return Ok(WalReceivers { signal, supervisor: None });
        }
        let woken = Arc::clone(&signal);
        node.replica.merging.on_receivers_due(move || woken.wake());
        node.replica.merging.on_gate_busy(|| thread::sleep(GATE_RETRY));
        let carrier = Carrier {
            node: Arc::clone(node),
            combiner: combiner.clone(),
            connector: connector.clone(),
            client_port,
            signal: Arc::clone(&signal),
        };
        let own = Arc::new(Signal::default());
        let stop = Arc::clone(&own);
        let run = move || or_exit(carrier.supervise(&own).map_err(io::Error::other));
        Ok(WalReceivers { signal, supervisor: Some((spawn("receivers".into(), run)?, stop)) })
    }

    pub(crate) fn stop(self) -> Result<()> {
        self.signal.stop();
        let Some((thread, signal)) = self.supervisor else { return Ok(()) };
        signal.stop();
        join(thread)
    }
}

impl Carrier {
    fn supervise(&self, signal: &Signal) -> Result<()> {
        let merging = &self.node.replica.merging;
        let (mut set, mut threads) = (ReceiverSet::default(), Vec::new());
        while let Some(deadline_us) = set.deadline_us().filter(|_| !signal.is_stopped()) {
            signal.sleep(deadline_us, || false);
            for peer in set.step(&self.node.replica, now()) {
                let (name, carrier) = (format!("from-{}", merging.map().name(peer)), self.clone());
                threads.push(spawn(name, move || carrier.receive(peer))?);
            }
        }
        threads.into_iter().try_for_each(join)
    }

    fn receive(&self, peer: RegionId) {
        let ends = &Cell::new(None);
        let host = ThreadHost { carrier: self, ends };
        let replica = Arc::clone(&self.node.replica);
        let mut receiver = WalReceiver::new(replica, peer, self.client_port, host);
        let counts = &self.node.replica.traffic.replication;
        carry(&mut receiver, None, &self.signal, counts, |target| self.dial(target, ends));
        receiver.stop(now());
    }

    fn dial(&self, target: Dial, ends: &Cell<Option<Ends>>) -> io::Result<Connection> {
        let Dial::Replication { host, port } = target else {
            return Err(ErrorKind::Unsupported.into());
        };
        let stream = connect(&host, port).map_err(io::Error::other)?;
        tcp::tune(&stream);
        let Some(tls) = self.connector.tls() else {
            let stream = TcpStream::from_std(stream);
            ends.set(Ends::of(&stream));
            return Connection::new(Transport::Plain(stream));
        };
        // The TLS handshake can't resume after a read timeout.
        stream.set_read_timeout(Some(TLS_HANDSHAKE_TIMEOUT))?;
        let stream = tls.connect(stream, &host).map_err(io::Error::other)?;
        Connection::new(Transport::tls(TcpStream::from_std(stream.sock), stream.conn))
    }
}

impl ReceiverHost for ThreadHost<'_> {
    fn nonce(&mut self) -> [u8; 32] {
        rand::random()
    }

    fn credentials(&mut self) -> Credentials {
        self.carrier.connector.credentials(self.ends.get())
    }

    fn write_after(&mut self, work: impl FnOnce()) {
        self.carrier.combiner.run(work);
    }
}
