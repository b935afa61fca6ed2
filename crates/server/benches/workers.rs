//! Measures how throughput grows with the number of workers: `cargo bench -p trefoil-server`.
//!
//! A real node runs with its log, but its clients are in-memory sockets. No core is spent on a load
//! generator or on the network, so even two cores show what the workers lose to the memory that
//! they share.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use trefoil_config::settings::Settings;
use trefoil_node::event_loop::{Endpoints, ListenerKind, Mailboxes, Message, Socket};
use trefoil_node::node::Node;
use trefoil_wire::resp::client::encode_command;

const KEYS: u32 = 1_000_000;
const KEY: &[u8] = b"key:000000000000";
const VALUE: &[u8] = &[b'x'; 64];
const CLIENTS_PER_WORKER: usize = 25;
const PIPELINE: usize = 16;
const SAMPLE: Duration = Duration::from_secs(1);
const ROUNDS: usize = 5;

/// A command on one key, and its expected reply.
#[derive(Clone)]
struct Request {
    name: &'static str,
    bytes: Vec<u8>,
    /// The offset after the key.
    key_end: usize,
    reply: Vec<u8>,
}

impl Request {
    fn new(name: &'static str, value: Option<&[u8]>, reply: &[u8]) -> Request {
        let words: Vec<&[u8]> = [name.as_bytes(), KEY].into_iter().chain(value).collect();
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &words);
        let key_at = bytes.windows(KEY.len()).position(|it| it == KEY).expect("it has the key");
        Request { name, bytes, key_end: key_at + KEY.len(), reply: reply.to_vec() }
    }
}

/// A client that sends a pipeline in each turn of its worker, until it runs out of keys or time.
struct Client<K> {
    request: Request,
    keys: K,
    until: Option<Instant>,
    received: usize,
    /// Takes the number of replies when the connection closes.
    done: Sender<usize>,
}

impl<K: Iterator<Item = u32> + Send + 'static> Socket for Client<K> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.until.is_some_and(|until| Instant::now() >= until) {
            return Ok(0);
        }
        let Request { bytes, key_end, .. } = &self.request;
        let mut len = 0;
        for (out, mut key) in
            buffer.chunks_exact_mut(bytes.len()).take(PIPELINE).zip(&mut self.keys)
        {
            out.copy_from_slice(bytes);
            for digit in out[key_end - 6..*key_end].iter_mut().rev() {
                *digit = b'0' + (key % 10) as u8;
                key /= 10;
            }
            len += out.len();
        }
        Ok(len)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let reply = &self.request.reply;
        let is_expected = bytes.len().is_multiple_of(reply.len()) && bytes.ends_with(reply);
        assert!(is_expected, "unexpected reply: {}", bytes.escape_ascii());
        self.received += bytes.len();
        Ok(bytes.len())
    }

    fn reads_in_pieces(&self) -> bool {
        true
    }
}

impl<K> Drop for Client<K> {
    fn drop(&mut self) {
        let _ = self.done.send(self.received / self.request.reply.len());
    }
}

/// The node under test.
struct Bench<'n> {
    node: &'n Node,
    mailboxes: &'n Mailboxes,
}

impl Bench<'_> {
    fn connect(&self, worker: usize, client: impl Socket) {
        let admitted = self.node.client_counts.admit(u64::MAX, |other| other != worker);
        assert_eq!(admitted, Some(worker), "the other workers were excluded");
        let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let ends = Endpoints { kind: ListenerKind::Resp, peer: nowhere, local: nowhere };
        self.mailboxes.of(worker).send(Message::Accepted(Box::new(client), Box::new(ends)));
    }

    fn preload(&self, set: &Request) {
        let (done, replies) = channel();
        self.connect(
            0,
            Client { request: set.clone(), keys: 0..KEYS, until: None, received: 0, done },
        );
        assert_eq!(replies.recv(), Ok(KEYS as usize), "all keys were written");
    }

    /// Returns the requests per second of the first `workers` workers.
    fn sample(&self, request: &Request, workers: usize) -> f64 {
        let ((done, replies), began) = (channel(), Instant::now());
        for client in 0..workers * CLIENTS_PER_WORKER {
            let mut random = SmallRng::seed_from_u64(rand::random());
            let keys = std::iter::repeat_with(move || random.random_range(0..KEYS));
            let (request, until, done) = (request.clone(), Some(began + SAMPLE), done.clone());
            self.connect(client % workers, Client { request, keys, until, received: 0, done });
        }
        drop(done);
        replies.iter().sum::<usize>() as f64 / began.elapsed().as_secs_f64()
    }

    /// Prints the median and range of each worker count's rate, and of its ratio to one worker in
    /// the same round.
    fn compare(&self, request: &Request) {
        let counts: Vec<usize> =
            (0..=self.node.replica.workers.ilog2()).map(|bits| 1 << bits).collect();
        let round = |_| counts.iter().map(|workers| self.sample(request, *workers)).collect();
        let rounds: Vec<Vec<f64>> = (0..ROUNDS).map(round).collect();
        for (at, workers) in counts.iter().enumerate() {
            let rate = spread(rounds.iter().map(|rates| rates[at] / 1e6));
            let ratio = spread(rounds.iter().map(|rates| rates[at] / rates[0]));
            println!("{} on {workers}: {rate} million a second, {ratio} times one", request.name);
        }
    }
}

fn spread(samples: impl Iterator<Item = f64>) -> String {
    let mut samples: Vec<f64> = samples.collect();
    samples.sort_by(f64::total_cmp);
    format!("{:.2} ({:.2} to {:.2})", samples[ROUNDS / 2], samples[0], samples[ROUNDS - 1])
}

fn main() -> Result<()> {
    trefoil_admin::install_commands();
    let (settings, folder) = (Settings::default(), tempfile::tempdir()?);
    let data_dir = folder.path().as_os_str().as_encoded_bytes();
    trefoil_config::put(&settings, &[(b"data-dir", data_dir)])?;
    // The disk's speed is not the subject, so the log is written but not synced.
    for (name, value) in [("fsync", "no"), ("snapshot", "off"), ("http", "off"), ("peer", "off")] {
        trefoil_config::put(&settings, &[(name.as_bytes(), value.as_bytes())])?;
    }
    trefoil_server::serve_in_process(settings, |node, mailboxes| {
        let bench = Bench { node, mailboxes };
        let set = Request::new("SET", Some(VALUE), b"+OK\r\n");
        bench.preload(&set);
        bench.compare(&Request::new("GET", None, &[b"$64\r\n", VALUE, b"\r\n"].concat()));
        bench.compare(&set);
    })
}
