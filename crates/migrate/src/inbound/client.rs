//! Connecting to the source, and the requests that precede its replication stream.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use trefoil_replica::export::redis_links::SourceSettings;
use trefoil_wire::resp::client::{Client, ClientError, Value};

use super::POLL;
use crate::context::Context;
use crate::error::quoted;
use crate::link::{Link, Stream};
use crate::parameters;
use crate::topology::Address;

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const LINE_LEN_MAX: usize = 4_096;
/// Enough for CLUSTER NODES of a thousand nodes.
const REPLY_LEN_MAX: usize = 4 << 20;

/// What a server says about itself. A field is empty if the user may not know it.
pub(super) struct Description {
    /// `standalone`, `cluster` or `sentinel`.
    pub(super) mode: String,
    /// `master`, or another word for a replica.
    pub(super) role: String,
}

/// Connects and logs in.
pub(super) fn open(context: &Context, address: &Address) -> io::Result<Link> {
    let mut link = connect(context, address)?;
    log_in(context, &mut link)?;
    Ok(link)
}

pub(super) fn connect(context: &Context, source: &Address) -> io::Result<Link> {
    let mut socket = Err(io::Error::other("the host name has no address"));
    for address in (context.resolve)(&source.host, source.port)? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&address, REPLY_TIMEOUT));
    }
    let (socket, settings) = (socket?, &context.replica.settings);
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
    let stream: Box<dyn Stream> = match parameters::uses_tls(settings) {
        true => (context.start_tls)(settings, socket.try_clone()?, &source.host)
            .map_err(|error| unanswered(context, &error))?,
        false => Box::new(socket.try_clone()?),
    };
    Link::counted(socket, stream, &context.replica)
}

/// Explains why a server that has accepted the connection does not answer on it.
pub(super) fn unanswered(context: &Context, error: &io::Error) -> io::Error {
    let what = match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "it did not respond".into(),
        _ => error.to_string(),
    };
    io::Error::other(match parameters::uses_tls(&context.replica.settings) {
        true if what.to_lowercase().contains("cert") => {
            format!("TLS failed: {what}; check tls-ca-cert-file and both certificates")
        }
        true => format!("TLS failed: {what}; for a port without TLS set tls-replication no"),
        false => format!("{what}; for a Redis port with TLS set tls-replication yes"),
    })
}

pub(super) fn log_in(context: &Context, link: &mut Link) -> io::Result<()> {
    let (own, shared) =
        (&context.replica.settings.migration, &context.replica.settings.replication);
    let (name, login) = if parameters::text(&own.source_auth).is_empty() {
        ("masterauth", [&shared.masteruser, &shared.masterauth])
    } else {
        ("source-auth", [&own.source_user, &own.source_auth])
    };
    let reply = match login.map(parameters::text) {
        [_, password] if password.is_empty() => return Ok(()),
        [user, password] if user.is_empty() => call(link, &[b"AUTH", &password])?,
        [user, password] => call(link, &[b"AUTH", &user, &password])?,
    };
    // A source without a password replies -ERR, and masterauth may be meant for this cluster only.
    if reply.starts_with("-WRONGPASS") {
        return Err(io::Error::other(format!("it rejected {name}: {}", quoted(reply.as_bytes()))));
    }
    Ok(())
}

/// Every user may run HELLO. Servers without it have no ACLs, so they allow INFO.
pub(super) fn describe(link: &mut Link) -> io::Result<Description> {
    if let Value::Array(reply) = request(link, &[b"HELLO", b"2"])? {
        let get = |name: &str| {
            let pair = reply
                .as_chunks::<2>()
                .0
                .iter()
                .find(|it| it[0].as_bytes() == Some(name.as_bytes()));
            String::from_utf8_lossy(pair.and_then(|it| it[1].as_bytes()).unwrap_or_default()).into()
        };
        return Ok(Description { mode: get("mode"), role: get("role") });
    }
    let info = info(link, "default")?.unwrap_or_default();
    let get = |name| field(&info, name).unwrap_or_default().into();
    Ok(Description { mode: get("redis_mode"), role: get("role") })
}

/// Returns `None` if the user may not run INFO.
pub(super) fn info(link: &mut Link, section: &str) -> io::Result<Option<String>> {
    Ok(match request(link, &[b"INFO", section.as_bytes()])? {
        Value::Bulk(text) => Some(String::from_utf8_lossy(&text).into()),
        _ => None,
    })
}

pub(super) fn field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// The end of the server's replication stream, or `None` if the user may not run INFO.
pub(super) fn offset(link: &mut Link) -> io::Result<Option<u64>> {
    let info = info(link, "replication")?.unwrap_or_default();
    Ok(field(&info, "master_repl_offset").and_then(|offset| offset.parse().ok()))
}

/// Reads the settings that the user may know.
pub(super) fn settings(link: &mut Link) -> io::Result<SourceSettings> {
    let memory = info(link, "memory")?.unwrap_or_default();
    let reply = request(link, &[b"CONFIG", b"GET", b"notify-keyspace-events"])?;
    let events = reply.as_elements().and_then(|pair| pair.get(1)?.as_bytes());
    Ok(SourceSettings {
        memory_limit: field(&memory, "maxmemory").and_then(|it| it.parse().ok()),
        policy: field(&memory, "maxmemory_policy").map(str::to_owned),
        events: events.map(|it| String::from_utf8_lossy(it).into()),
    })
}

/// The error for a command that the source has refused.
pub(super) fn refusal(command: &str, reply: &[u8]) -> io::Error {
    let hint = match reply.strip_prefix(b"-").unwrap_or(reply) {
        code if code.starts_with(b"NOAUTH") => "; set masterauth or source-auth",
        code if code.starts_with(b"NOPERM") => {
            "; its user needs +psync +replconf +info (and +cluster|nodes in a Redis Cluster)"
        }
        _ => "",
    };
    io::Error::other(format!("it refused {command}: {}{hint}", quoted(reply)))
}

/// Sends a command and returns its whole reply.
pub(super) fn request(link: &mut Link, words: &[&[u8]]) -> io::Result<Value> {
    let stream = RequestStream { link, sent_at: Instant::now() };
    Client::new(stream, REPLY_LEN_MAX).call(words).map_err(|error| match error {
        ClientError::TooLong => io::Error::other("its reply is too long"),
        error => error.into(),
    })
}

/// A link during one request. A read stops at the end of a line, as every reply does, so the bytes
/// after the reply stay in the link's buffer.
struct RequestStream<'l> {
    link: &'l mut Link,
    sent_at: Instant,
}

impl Read for RequestStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.link.window.unread().is_empty() {
            if self.sent_at.elapsed() >= REPLY_TIMEOUT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.link.receive(POLL, Duration::MAX)?;
        }
        let unread = self.link.window.unread();
        let unread = &unread[..unread.len().min(buffer.len())];
        let len = memchr::memchr(b'\n', unread).map_or(unread.len(), |end| end + 1);
        buffer[..len].copy_from_slice(&unread[..len]);
        self.link.window.consume(len);
        Ok(len)
    }
}

impl Write for RequestStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.link.send(bytes)?;
        self.sent_at = Instant::now();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends a command and returns the first line of its reply.
pub(super) fn call(link: &mut Link, words: &[&[u8]]) -> io::Result<String> {
    link.send_command(words)?;
    let sent_at = Instant::now();
    let in_time = || {
        if sent_at.elapsed() < REPLY_TIMEOUT { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
    };
    line(link, Duration::MAX, in_time)
}

/// Returns the next line that is not empty. `check` can cancel the wait.
pub(super) fn line(
    link: &mut Link,
    timeout: Duration,
    check: impl Fn() -> io::Result<()>,
) -> io::Result<String> {
    loop {
        let unread = link.window.unread();
        match memchr::memchr(b'\n', unread) {
            Some(end) => {
                let line = String::from_utf8_lossy(unread[..end].trim_ascii()).into_owned();
                link.window.consume(end + 1);
                if !line.is_empty() {
                    return Ok(line);
                }
            }
            None if unread.len() > LINE_LEN_MAX => {
                return Err(io::Error::other("its reply is too long"));
            }
            None => check().and_then(|()| link.receive(POLL, timeout))?,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_request_leaves_later_bytes_in_the_link() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut source, _) = listener.accept().unwrap();
        source.write_all(b"$3\r\na\nb\r\n\n+CONTINUE\r\n").unwrap();
        let mut link = Link::new(socket.try_clone().unwrap(), Box::new(socket)).unwrap();
        assert_eq!(request(&mut link, &[b"INFO"]).unwrap(), Value::bulk("a\nb"));
        assert_eq!(call(&mut link, &[b"PSYNC"]).unwrap(), "+CONTINUE");
    }
}
