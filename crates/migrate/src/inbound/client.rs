//! Connecting to the source, and the requests that precede its replication stream.

use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use trefoil_replica::redis_links::Source;

use super::POLL;
use crate::context::Context;
use crate::error::quoted;
use crate::link::{Link, Stream};
use crate::parameters;

pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const LINE_LEN_MAX: usize = 4_096;

pub(super) fn connect(context: &Context, source: &Source) -> io::Result<Link> {
    let mut socket = Err(io::Error::other("the host name has no address"));
    for address in (source.host.as_str(), source.port).to_socket_addrs()? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&address, REPLY_TIMEOUT));
    }
    let (socket, settings) = (socket?, &context.replica.settings);
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
    let stream: Box<dyn Stream> = match parameters::uses_tls(settings) {
        true => (context.start_tls)(settings, socket.try_clone()?, &source.host)?,
        false => Box::new(socket.try_clone()?),
    };
    Link::new(socket, stream)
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
