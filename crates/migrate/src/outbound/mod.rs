//! Serves SYNC and PSYNC: a point-in-time RDB, then the committed log as Redis commands.
//! Only a leader sends commands. Any node with data sends the RDB alone, for `redis-cli --rdb`, and
//! SAVE and BGSAVE can write it to the data directory.

mod edits;
mod feed;
mod history;
mod save;
mod snapshot;
mod tail;
mod translate;

use std::fs::File;
use std::io::{self, BufReader};
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use trefoil_clock::Lsn;
use trefoil_commands::rdb::Flavor;
use trefoil_replica::export::redis_links::{Handshake, RedisReplica, SyncRequest};

use crate::clock::wall_ms;
use crate::context::Context;
use crate::files::RdbWriter;
use crate::inbound::check_no_circle;
use crate::link::Link;
use feed::Feed;
use history::{Checkpoint, Histories};
pub use save::start_saving;
use tail::{LogView, Purpose, Tail};
use translate::{State, Translator};

const REPLICAS_MAX: usize = 16;

/// A client connection that has sent SYNC or PSYNC.
pub struct Client {
    /// The connection's client id.
    pub id: u64,
    /// The client's address.
    pub ip: IpAddr,
    /// The connection.
    pub link: Link,
    /// The client's options and request.
    pub handshake: Handshake,
    /// Returns false once the client has been killed, or its user has lost access.
    pub is_authorized: Box<dyn FnMut() -> bool + Send>,
}

/// The serving side of Redis replication.
pub struct Primary {
    context: Arc<Context>,
    histories: Histories,
    /// The last refusal that was logged. A replica retries every second.
    last_refusal: Mutex<String>,
}

impl Primary {
    /// A primary without replicas.
    #[must_use]
    pub fn new(context: Arc<Context>) -> Primary {
        Primary { context, histories: Histories::default(), last_refusal: Mutex::default() }
    }

    /// Serves a client on the calling thread until it disconnects.
    pub fn serve(&self, mut client: Client) {
        if !self.admit(&mut client) {
            return;
        }
        let (links, ip, port) = (&self.context.replica.redis, client.ip, client.handshake.port);
        let mut replicas = links.replicas();
        if replicas.len() >= REPLICAS_MAX {
            drop(replicas);
            let _ = client.link.send(
                format!("-ERR {REPLICAS_MAX} Redis replicas are already connected\r\n").as_bytes(),
            );
            return;
        }
        replicas.insert(
            client.id,
            RedisReplica { ip, port, acknowledged: None, received_ms: wall_ms() },
        );
        drop(replicas);
        if let Err(error) = self.replicate(&mut client) {
            tracing::warn!("the link to the Redis replica {ip}:{port} ended: {error}");
        }
        links.replicas().remove(&client.id);
    }

    /// Refuses a replica that might also be this node's source.
    fn admit(&self, client: &mut Client) -> bool {
        let Some(SyncRequest::Psync { id, .. }) = &client.handshake.request else { return true };
        let Err(error) = check_no_circle(&self.context, id) else { return true };
        // After any other error code, Redis would fall back to SYNC.
        let _ = client.link.send(format!("-NOMASTERLINK {error}\r\n").as_bytes());
        let text =
            format!("refused the Redis replica {}:{}: {error}", client.ip, client.handshake.port);
        let mut last = self.last_refusal.lock().unwrap_or_else(PoisonError::into_inner);
        if *last != text {
            tracing::warn!("{text}");
            *last = text;
        }
        false
    }

    fn replicate(&self, client: &mut Client) -> io::Result<()> {
        let (context, replication) = (&*self.context, &self.context.replica.replication);
        if client.handshake.is_rdb_only {
            return send_rdb_only(context, client);
        }
        let (log, pin) =
            (LogView::new(context, Purpose::Replica), context.replica.log.pin(Lsn::ZERO));
        if let Some(SyncRequest::Psync { id, offset: Some(offset) }) =
            client.handshake.request.clone()
            && client.handshake.changes_id
            && let Some(from) = self.histories.find(&id, log.role_generation, offset)
            && let Ok(tail) = Tail::open(log, from.lsn)
        {
            let (history, translator) =
                (self.histories.begin(log, from, offset), Translator::new(from.state));
            replication.partial_syncs.fetch_add(1, Relaxed);
            client.link.send(format!("+CONTINUE {}\r\n", history.id).as_bytes())?;
            return Feed { context, client, tail, translator, history, pin }
                .run(from.offset, offset);
        }
        replication.full_syncs.fetch_add(1, Relaxed);
        // A replica without data sends `PSYNC ? -1`.
        if let Some(SyncRequest::Psync { offset: Some(_), .. }) = client.handshake.request {
            replication.refused_partial_syncs.fetch_add(1, Relaxed);
        }
        let (is_psync, flavor) =
            (client.handshake.is_psync(), flavor_for(context, &client.handshake));
        let snapshot = write_rdb(context, &mut client.link, flavor, |rdb, keep_alive| {
            snapshot::take(log, rdb, keep_alive)
        })?;
        let state = State { tables: snapshot.tables, selected: None, flavor, seed: rand::random() };
        let history =
            self.histories.begin(log, Checkpoint { offset: 0, lsn: snapshot.lsn, state }, 0);
        if is_psync {
            client.link.send(format!("+FULLRESYNC {} 0\r\n", history.id).as_bytes())?;
        }
        send_file(&mut client.link, snapshot.rdb)?;
        tracing::info!("sent an RDB as of record {} to {}", snapshot.lsn, client.ip);
        let tail = Tail::open(log, snapshot.lsn)?;
        Feed { context, client, tail, translator: Translator::new(state), history, pin }.run(0, 0)
    }
}

/// Sends the data or the function libraries, without commands after them.
fn send_rdb_only(context: &Context, client: &mut Client) -> io::Result<()> {
    let (log, link) = (LogView::new(context, Purpose::File), &mut client.link);
    let file = if client.handshake.is_functions_only {
        write_rdb(context, link, Flavor::Redis, |rdb, keep_alive| {
            snapshot::take_functions(log, rdb, keep_alive)
        })?
    } else {
        context.replica.replication.full_syncs.fetch_add(1, Relaxed);
        let _pin = context.replica.log.pin(Lsn::ZERO);
        let snapshot =
            write_rdb(context, link, flavor_for(context, &client.handshake), |rdb, keep_alive| {
                snapshot::take(log, rdb, keep_alive)
            })?;
        tracing::info!("sending an RDB as of record {} to {}", snapshot.lsn, client.ip);
        snapshot.rdb
    };
    if client.handshake.is_psync() {
        link.send(format!("+FULLRESYNC {:040} 0\r\n", 0).as_bytes())?;
    }
    send_file(link, file)
}

/// A Valkey replica identifies itself. A tool that sends SYNC does not say who will load its file.
fn flavor_for(context: &Context, handshake: &Handshake) -> Flavor {
    match (handshake.is_valkey, handshake.is_psync()) {
        (true, _) => Flavor::Valkey,
        (false, true) => Flavor::Redis,
        (false, false) => save::flavor_of_downloads(context),
    }
}

/// Writes a whole file before its first byte is sent, so that any failure can be an error reply.
fn write_rdb<T>(
    context: &Context,
    link: &mut Link,
    flavor: Flavor,
    write: impl FnOnce(RdbWriter<File>, &mut dyn FnMut() -> io::Result<()>) -> io::Result<T>,
) -> io::Result<T> {
    let rdb = context.spool().and_then(|file| RdbWriter::new(file, flavor));
    let written = rdb.and_then(|rdb| write(rdb, &mut || link.keep_alive()));
    written.inspect_err(|error| {
        let _ = link.send(format!("-ERR cannot write the RDB: {error}\r\n").as_bytes());
    })
}

fn send_file(link: &mut Link, file: File) -> io::Result<()> {
    link.send(format!("${}\r\n", file.metadata()?.len()).as_bytes())?;
    io::copy(&mut BufReader::with_capacity(256 << 10, file), &mut link.window.input)?;
    link.send(&[])
}
