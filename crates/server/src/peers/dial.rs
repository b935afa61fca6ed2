//! Connects to a leader. Each attempt has its own thread, so a dead host delays nothing else.
//!
//! As in Redis, REPLICAOF names the leader's client port. The follower connects there first and
//! asks for the peer port.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use trefoil_config::settings::Settings;
use trefoil_node::auth;
use trefoil_node::node::Node;
use trefoil_node::table::{Names, TABLE};
use trefoil_replica::storage::data_dir::{LeaderAddress, PortKind};
use trefoil_replica::threads;
use trefoil_transport::TLS_ALERT;
use trefoil_wire::resp::client::encode_command;

use super::PeersMailbox;
use super::mailbox::Dialled;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for the whole exchange on the leader's client port.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const LINE_BYTES_MAX: usize = 4_096;
const UNKNOWN_COMMAND: &str = "-ERR unknown command";
const CLOSED: &str = "it closed the connection without replying; name a client port, and for a Redis \
     port with TLS set tls-replication yes";
const USES_TLS: &str =
    "that port uses TLS; specify a plaintext port, or for Redis set tls-replication yes";
const ONLY_REDIS_OVER_TLS: &str = "waiting for a Redis server to answer over TLS; to follow a Trefoil \
     leader, turn tls-replication off and set peer-tls-cert-file";

/// Opens outgoing connections for the peers thread.
#[derive(Clone)]
pub(crate) struct Dialler {
    node: Arc<Node>,
    mailbox: Arc<PeersMailbox>,
}

impl Dialler {
    pub(super) fn new(node: Arc<Node>, mailbox: Arc<PeersMailbox>) -> Dialler {
        Dialler { node, mailbox }
    }

    /// Starts a connection attempt. Its result arrives in the peers thread's mailbox.
    pub(super) fn dial(&self, attempt: u64, leader: LeaderAddress) {
        let (dialler, to) = (self.clone(), leader.clone());
        let body = move || {
            let result = dialler.connect(&to);
            dialler.mailbox.put(Dialled { attempt, leader: to, result });
        };
        if let Err(error) = threads::spawn("dial", body) {
            let result = Err(format!("cannot start a thread to connect: {error}"));
            self.mailbox.put(Dialled { attempt, leader, result });
        }
    }

    fn connect(&self, leader: &LeaderAddress) -> Result<TcpStream, String> {
        let LeaderAddress { host, port, door } = leader;
        let migration = &self.node.replica.settings.migration;
        let probe_error = || self.node.replica.redis.target_error(host, *port);
        // The lookup would send masterauth in plaintext. The Redis link probes the target over TLS.
        if *door == PortKind::Clients && migration.tls.load(Relaxed) {
            return Err(probe_error().unwrap_or_else(|| ONLY_REDIS_OVER_TLS.into()));
        }
        let port = match door {
            PortKind::Peers => *port,
            PortKind::Clients => look_up_peer_port(&self.node, host, *port).map_err(|error| {
                // Only the probe logs in with source-auth.
                probe_error().filter(|_| !bytes(&migration.source_auth).is_empty()).unwrap_or(error)
            })?,
        };
        let stream = connect(host, port)?;
        stream.set_nonblocking(true).map_err(|error| error.to_string())?;
        Ok(stream)
    }
}

/// Asks the node at a client address for its peer port. Blocks.
pub(crate) fn look_up_peer_port(node: &Node, host: &str, port: u16) -> Result<u16, String> {
    let settings = &node.replica.settings;
    let mut password = bytes(&settings.replication.masterauth);
    if password.is_empty() && node.topology().is_proxy() {
        password = bytes(&settings.requirepass);
    }
    // Without masterauth, a follower that holds the stored users can still log in.
    let login = auth::node_login(node).filter(|_| password.is_empty());
    let answer = ask(settings, &password, login, connect(host, port)?);
    let peer_port = answer.and_then(|answer| match parse_port(&answer) {
        Some(0) => Err("it has no peer port (its `peer` parameter is off)".into()),
        Some(port) => Ok(port),
        None => Err(explain(node, &answer)),
    });
    peer_port.map_err(|error| format!("{host}:{port}: {error}"))
}

/// Like [`look_up_peer_port`], for a node that has not loaded its data and users.
pub(crate) fn look_up_peer_port_at_start(
    settings: &Settings,
    host: &str,
    port: u16,
) -> Option<u16> {
    // The lookup would send masterauth in plaintext.
    if settings.migration.tls.load(Relaxed) {
        return None;
    }
    let password = bytes(&settings.replication.masterauth);
    parse_port(&ask(settings, &password, None, connect(host, port).ok()?).ok()?)
}

fn parse_port(answer: &str) -> Option<u16> {
    answer.strip_prefix(':')?.parse().ok()
}

/// Logs in with `password` or with the command `login`, and returns the reply to REPLICATION PEER.
fn ask(
    settings: &Settings,
    password: &[u8],
    login: Option<Vec<u8>>,
    stream: TcpStream,
) -> Result<String, String> {
    let user = bytes(&settings.replication.masteruser);
    let request = |auth_name: &[u8]| {
        let mut request = login.clone().unwrap_or_default();
        match (user.is_empty(), password.is_empty()) {
            (_, true) => {}
            (true, false) => encode_command(&mut request, &[auth_name, password]),
            (false, false) => encode_command(&mut request, &[auth_name, &user, password]),
        }
        encode_command(&mut request, &[b"REPLICATION", b"PEER"]);
        request
    };
    let mut lines = Lines::new(stream);
    lines.send(&request(b"AUTH")).map_err(|error| error.to_string())?;
    if !password.is_empty() {
        let mut answer = lines.next_line()?;
        if answer.starts_with(UNKNOWN_COMMAND)
            && let Some(renamed) = TABLE.translate(b"AUTH", Names::Original, Names::Client)
        {
            lines.next_line()?;
            lines.send(&request(renamed)).map_err(|error| error.to_string())?;
            answer = lines.next_line()?;
        }
        if answer.starts_with(UNKNOWN_COMMAND) {
            // The reply repeats the password.
            return Err("it has renamed or disabled AUTH; give AUTH one name on both nodes".into());
        }
        if !answer.starts_with("+OK") {
            return Err(format!("it rejected masterauth: {answer}"));
        }
    }
    if login.is_some() {
        // A leader with other users refuses the login, but may not require one.
        lines.next_line()?;
    }
    lines.next_line()
}

/// Explains a reply to REPLICATION PEER that is not a port.
fn explain(node: &Node, answer: &str) -> String {
    let is_redis = answer.starts_with(UNKNOWN_COMMAND);
    match answer.split(' ').next() {
        Some("-NOAUTH") => "it needs a login (NOAUTH); set masterauth".into(),
        Some("-NOPERM") => {
            format!("masteruser needs +replication|peer there; it replied: {answer}")
        }
        _ if is_redis && node.topology().merges() => {
            "it is a Redis server; make this node its region's leader again and repeat REPLICAOF"
                .into()
        }
        _ if is_redis => "it is not a Trefoil node".into(),
        _ if answer.starts_with('-') => format!("it replied: {answer}"),
        _ => format!("that is not a client port; it replied: {}", answer.escape_debug()),
    }
}

/// A blocking connection that reads one-line replies, with one deadline for the whole exchange.
struct Lines {
    stream: TcpStream,
    unread: Vec<u8>,
    by: Instant,
}

impl Lines {
    fn new(stream: TcpStream) -> Lines {
        Lines { stream, unread: Vec::new(), by: Instant::now() + LOOKUP_TIMEOUT }
    }

    /// The time until the deadline. Zero is an error, because a socket rejects a zero timeout.
    fn left(&self) -> io::Result<Duration> {
        let left = self.by.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(left) }
    }

    fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.stream.set_write_timeout(Some(self.left()?))?;
        self.stream.write_all(request)
    }

    fn next_line(&mut self) -> Result<String, String> {
        loop {
            if let Some(end) = self.unread.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                return Ok(String::from_utf8_lossy(&line).trim_end().to_string());
            }
            match self.receive() {
                Ok(()) if self.unread.starts_with(TLS_ALERT) => {
                    return Err(USES_TLS.into());
                }
                Ok(()) if self.unread.len() <= LINE_BYTES_MAX => {}
                Ok(()) => return Err("its reply is too long".into()),
                Err(error) if is_late(&error) => return Err("it did not respond in time".into()),
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
                    ) =>
                {
                    return Err(CLOSED.into());
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn receive(&mut self) -> io::Result<()> {
        self.stream.set_read_timeout(Some(self.left()?))?;
        let mut room = [0; 512];
        match self.stream.read(&mut room)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            count => {
                self.unread.extend_from_slice(&room[..count]);
                Ok(())
            }
        }
    }
}

/// Whether a read or write has timed out.
fn is_late(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

fn bytes(of: &RwLock<Vec<u8>>) -> Vec<u8> {
    of.read().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Connects to the first of a host's addresses that accepts the connection.
pub(crate) fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let found =
        trefoil_transport::locate(host, port).map_err(|error| format!("{host}: {error}"))?;
    let mut last_error = format!("{host} does not resolve");
    for address in found {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = format!("{address}: {error}"),
        }
    }
    Err(last_error)
}
