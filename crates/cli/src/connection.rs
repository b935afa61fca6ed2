//! A blocking RESP3 connection to a node, or a RESP2 connection to a Redis server.
//!
//! It bounds the time and the size of each reply.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use trefoil_replica::sync::lock;
use trefoil_status::CLOSED_IN_HANDSHAKE;
use trefoil_wire::resp::client::{Client, ClientError, Value, encode_command};

/// The timeout for connecting, and for commands that a node can answer immediately.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// Half of the shortest `timeout` after which a server closes idle connections.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum size of a reply, in bytes.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// The first byte of a TLS alert record, which is how a TLS port answers plain text.
const TLS_ALERT: u8 = 21;
const EXPECTS_TLS: &str =
    "the port expects TLS; add --tls, and for a private CA --tls-ca-cert-file FILE";
const SPEAKS_HTTP: &str =
    "the port speaks HTTP, not RESP; pass the client port (6379 by default) in --port";
const CLOSED_AT_ONCE: &str = "it closed the connection without a reply; check that this is the \
                              client port (6379 by default), not the peer port";
const UNTRUSTED: &str =
    "pass its CA in --tls-ca-cert-file FILE, and a host that it names in --host";
const NO_TLS: &str = "the TLS handshake got no valid answer; check that this is the node's \
                      tls-port, or connect without TLS";
/// A reason in [`AskError::Unreachable`] that ends with one of these includes the next step.
pub(super) const SELF_EXPLANATORY: [&str; 5] =
    [EXPECTS_TLS, SPEAKS_HTTP, CLOSED_AT_ONCE, UNTRUSTED, NO_TLS];
const CLOSED: &str = "it closed the connection";

/// The reason why a command has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum AskError {
    /// The node cannot be reached, or has violated the protocol.
    Unreachable(String),
    /// The node replied with this error.
    Refused(String),
}

impl From<io::Error> for AskError {
    fn from(error: io::Error) -> AskError {
        AskError::Unreachable(match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "timed out".into(),
            io::ErrorKind::ConnectionRefused => "connection refused".into(),
            _ => error.to_string(),
        })
    }
}

/// The credentials and TLS settings for connecting to a cluster's nodes.
#[derive(Clone)]
pub(super) struct Connector {
    /// The user (`None` for the default user) and the password.
    pub(super) login: Option<(Option<String>, String)>,
    pub(super) tls: Option<Arc<ClientConfig>>,
}

/// An authenticated connection. It must not be reused after [`AskError::Unreachable`].
pub(super) struct Connection {
    /// Shared with [`keep_alive`].
    stream: Arc<Mutex<Stream>>,
    replies: Client<ReplyReader>,
}

enum Stream {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    fn socket(&self) -> &TcpStream {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Tls(stream) => &stream.sock,
        }
    }

    fn read(&mut self, piece: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(stream) => stream.read(piece),
            Stream::Tls(stream) => stream.read(piece),
        }
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Stream::Plain(stream) => stream.write_all(bytes),
            Stream::Tls(stream) => stream.write_all(bytes).and_then(|()| stream.flush()),
        }
    }
}

/// Sends empty lines, which have no reply and need no permission, until the connection is dropped.
/// A tool can leave a connection idle for hours, while it waits for another node or for a pipe.
fn keep_alive(stream: &Weak<Mutex<Stream>>) {
    loop {
        std::thread::sleep(KEEPALIVE_INTERVAL);
        let Some(stream) = stream.upgrade() else { return };
        // A full socket must not block the owner, whose next command reports any failure.
        if let Ok(mut stream) = stream.try_lock()
            && stream.socket().set_nonblocking(true).is_ok()
        {
            _ = stream.write_all(b"\n");
            _ = stream.socket().set_nonblocking(false);
        }
    }
}

impl Connector {
    /// Connects, and logs in if there is a password.
    pub(super) fn open(&self, host: &str, port: u16) -> Result<Connection, AskError> {
        let mut connection = self.connect(host, port, host)?;
        let mut hello = vec!["HELLO", "3"];
        if let Some((user, password)) = &self.login {
            hello.extend(["AUTH", user.as_deref().unwrap_or("default"), password]);
        }
        connection.ask(&hello).map_err(|error| match error {
            AskError::Unreachable(why) if why == CLOSED => {
                AskError::Unreachable(CLOSED_AT_ONCE.into())
            }
            // The rest of this reply repeats the password.
            AskError::Refused(text) if text.starts_with("ERR unknown command") => {
                AskError::Refused("ERR unknown command 'HELLO'".into())
            }
            other => other,
        })?;
        let stream = Arc::downgrade(&connection.stream);
        // Without the thread, the connection still works unless the server closes it as idle.
        _ = std::thread::Builder::new().name("keepalive".into()).spawn(move || keep_alive(&stream));
        Ok(connection)
    }

    /// Connects to any Redis server, including one without HELLO. Its certificate must have `name`.
    pub(super) fn open_resp2(
        &self,
        host: &str,
        port: u16,
        name: &str,
    ) -> Result<Connection, AskError> {
        let mut connection = self.connect(host, port, name)?;
        let Some((user, password)) = &self.login else { return Ok(connection) };
        let user = user.as_deref().filter(|it| *it != "default");
        match connection.ask(&Vec::from_iter(["AUTH"].into_iter().chain(user).chain([&**password])))
        {
            // The server may need no password. If it does, it refuses the next command.
            Err(AskError::Refused(text)) if text.starts_with("ERR") => Ok(connection),
            reply => reply.map(|_| connection),
        }
    }

    fn connect(&self, host: &str, port: u16, name: &str) -> Result<Connection, AskError> {
        let mut stream = dial(host, port)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(DEFAULT_TIMEOUT))?;
        let stream = match &self.tls {
            None => Stream::Plain(stream),
            Some(config) => {
                let name = ServerName::try_from(name.to_owned()).map_err(|_| {
                    AskError::Unreachable(format!("'{name}' is not a valid TLS server name"))
                })?;
                let mut session = ClientConnection::new(Arc::clone(config), name)
                    .map_err(|error| AskError::Unreachable(error.to_string()))?;
                stream.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
                while session.is_handshaking() {
                    session.complete_io(&mut stream).map_err(handshake_error)?;
                }
                Stream::Tls(Box::new(StreamOwned::new(session, stream)))
            }
        };
        let stream = Arc::new(Mutex::new(stream));
        let reader =
            ReplyReader { stream: Arc::clone(&stream), deadline: Instant::now(), first_byte: None };
        Ok(Connection { stream, replies: Client::new(reader, ANSWER_BYTES_MAX) })
    }
}

fn handshake_error(error: io::Error) -> AskError {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    use rustls::Error::{InvalidCertificate, InvalidMessage};
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(InvalidCertificate(_)) => AskError::Unreachable(format!("{error}; {UNTRUSTED}")),
        Some(InvalidMessage(_)) => AskError::Unreachable(NO_TLS.into()),
        // A plain port may wait for the rest of a command, and so looks like a stalled node.
        None if error.kind() == io::ErrorKind::WouldBlock => {
            AskError::Unreachable("timed out in the TLS handshake".into())
        }
        None if matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe) => {
            AskError::Unreachable(CLOSED_IN_HANDSHAKE.into())
        }
        _ => error.into(),
    }
}

pub(super) fn dial(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut failed = io::Error::other("the host name does not resolve");
    for address in (host, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, DEFAULT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

impl Connection {
    /// Sends a command and waits for the reply. An error reply is returned as an error.
    pub(super) fn ask(&mut self, words: &[&str]) -> Result<Value, AskError> {
        self.ask_within(DEFAULT_TIMEOUT, words)
    }

    /// Like [`Connection::ask`], with a custom timeout for a slow command.
    pub(super) fn ask_within(
        &mut self,
        timeout: Duration,
        words: &[&str],
    ) -> Result<Value, AskError> {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        self.ask_bytes(timeout, &words)
    }

    /// Like [`Connection::ask_within`], with binary arguments.
    pub(super) fn ask_bytes(
        &mut self,
        timeout: Duration,
        words: &[&[u8]],
    ) -> Result<Value, AskError> {
        let deadline = Instant::now() + timeout;
        let mut request = Vec::new();
        encode_command(&mut request, words);
        lock(&self.stream).write_all(&request)?;
        self.checked_reply(deadline, ANSWER_BYTES_MAX)
    }

    /// Makes a node of a sharded cluster serve the keys of all shards, instead of answering MOVED.
    pub(super) fn forward_to_shards(&mut self, timeout: Duration) -> Result<(), AskError> {
        let refusal = match self.ask_within(timeout, &["SESSION", "ROUTING", "FORWARD"]) {
            Err(refusal @ AskError::Refused(_)) => refusal,
            other => return other.map(drop),
        };
        // The server may not know the command, or the user may not run it. That matters only if
        // the server redirects, where SCAN would silently cover a single shard.
        let hello = self.ask_within(timeout, &["HELLO", "3"])?;
        let hello = trefoil_status::record::Record::new(&hello);
        let is_unknown = matches!(&refusal, AskError::Refused(text) if text.contains("unknown"));
        if hello.text("mode") == "cluster" && !is_unknown { Err(refusal) } else { Ok(()) }
    }

    /// Sends whole encoded commands without waiting for their replies.
    pub(super) fn send(&mut self, timeout: Duration, request: &[u8]) -> Result<(), AskError> {
        let mut stream = lock(&self.stream);
        stream.socket().set_write_timeout(Some(timeout))?;
        Ok(stream.write_all(request)?)
    }

    /// Reads the next reply after [`Connection::send`]. It may hold a value of any size.
    pub(super) fn next_reply(&mut self, timeout: Duration) -> Result<Value, AskError> {
        self.checked_reply(Instant::now() + timeout, u32::MAX as usize)
    }

    fn checked_reply(&mut self, deadline: Instant, bytes_max: usize) -> Result<Value, AskError> {
        match self.receive(deadline, bytes_max)? {
            Value::Error(text) => Err(AskError::Refused(String::from_utf8_lossy(&text).into())),
            value => Ok(value),
        }
    }

    /// Sends several commands at once and returns their replies, error replies included.
    pub(super) fn pipeline(
        &mut self,
        timeout: Duration,
        commands: &[Vec<&[u8]>],
    ) -> Result<Vec<Value>, AskError> {
        let deadline = Instant::now() + timeout;
        let mut request = Vec::new();
        commands.iter().for_each(|words| encode_command(&mut request, words));
        self.send(timeout, &request)?;
        commands.iter().map(|_| self.receive(deadline, ANSWER_BYTES_MAX)).collect()
    }

    /// Reads the next reply, which may be an error reply. Pushes are skipped.
    fn receive(&mut self, deadline: Instant, bytes_max: usize) -> Result<Value, AskError> {
        self.replies.reply_bytes_max = bytes_max;
        self.replies.stream_mut().deadline = deadline;
        let reason = loop {
            match (self.replies.receive(), self.replies.stream_mut().first_byte) {
                (Ok(Value::Push(_)), _) => {}
                (Ok(value), _) => return Ok(value),
                (Err(_), Some(TLS_ALERT)) => break EXPECTS_TLS.into(),
                (Err(_), Some(b'H')) => break SPEAKS_HTTP.into(),
                (Err(ClientError::Io(error)), _) => return Err(error.into()),
                (Err(ClientError::Closed), _) => break CLOSED.into(),
                (Err(error @ ClientError::TooLong), _) => break error.to_string(),
                (Err(error), _) => break format!("invalid RESP reply: {:?}", error.to_string()),
            }
        };
        Err(AskError::Unreachable(reason))
    }
}

/// Enforces the deadline of a reply.
struct ReplyReader {
    stream: Arc<Mutex<Stream>>,
    deadline: Instant,
    /// The first byte that the connection has received, which shows another protocol.
    first_byte: Option<u8>,
}

impl Read for ReplyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        lock(&self.stream).socket().set_read_timeout(Some(left))?;
        let result = lock(&self.stream).read(buffer);
        match result {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.read(buffer),
            result => result.inspect(|&count| {
                self.first_byte = self.first_byte.or(buffer[..count].first().copied());
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    /// Starts a mock node that sends these replies, one per request, and returns its port.
    fn node(answers: &'static [&'static str]) -> u16 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client connects");
            for answer in answers {
                let mut request = [0; 256];
                let _ = stream.read(&mut request).expect("a request");
                stream.write_all(answer.as_bytes()).expect("a reply");
            }
        });
        port
    }

    const CONNECTOR: Connector = Connector { login: None, tls: None };

    #[test]
    fn a_command_gets_one_reply() {
        let port = node(&["%0\r\n", ">1\r\n+news\r\n:7\r\n", "-ERR no\r\n"]);
        let mut connection = CONNECTOR.open("127.0.0.1", port).expect("accepted");
        assert_eq!(connection.ask(&["A"]), Ok(Value::Integer(7)));
        assert_eq!(connection.ask(&["B"]), Err(AskError::Refused("ERR no".into())));
        let gone = connection.ask(&["C"]).expect_err("it is gone");
        assert!(matches!(gone, AskError::Unreachable(_)), "{gone:?}");
    }

    #[test]
    fn a_tls_alert_is_recognized() {
        let port = node(&["\x15\x03\x03\x00\x02\x02\x32"]);
        let error = CONNECTOR.open("127.0.0.1", port).err().expect("no RESP");
        assert_eq!(error, AskError::Unreachable(EXPECTS_TLS.into()));
    }

    #[test]
    fn a_non_resp_server_and_a_refused_connection_give_different_errors() {
        let port = node(&["HTTP/1.1 400 Bad Request\r\n"]);
        let error = CONNECTOR.open("127.0.0.1", port).err().expect("no RESP");
        assert!(matches!(&error, AskError::Unreachable(why) if why.contains("RESP")), "{error:?}");
        let refused = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = refused.local_addr().expect("bound").port();
        drop(refused);
        let error = CONNECTOR.open("127.0.0.1", port).err().expect("the port is closed");
        assert_eq!(error, AskError::Unreachable("connection refused".into()));
    }
}
