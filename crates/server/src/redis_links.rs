//! Connects the `migrate` crate to the process: the first start, TLS, and connections that sent
//! PSYNC.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError};

use anyhow::{Context as _, Result};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use trefoil_clock::Epoch;
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_migrate::outbound::{Client, Primary, start_saving};
use trefoil_migrate::{Context, Link, Stream, first_start, inbound};
use trefoil_node::clients::{Detached, Mark};
use trefoil_node::node::Node;
use trefoil_node::session::Session;
use trefoil_replica::storage::identity;
use trefoil_replica::storage::recovery::Loaded;
use trefoil_replica::threads;
use trefoil_store::Keyspace;
use trefoil_transport::pem::NamedFile;
use trefoil_transport::socket::Transport;

static PRIMARY: OnceLock<Primary> = OnceLock::new();
static INBOUND: OnceLock<inbound::Threads> = OnceLock::new();
/// Whether this start has loaded the data of a Redis server.
static HAS_LOADED: AtomicBool = AtomicBool::new(false);

/// Starts an epoch. The first one begins with the data of a Redis server, if the directory has any.
pub(crate) fn lead(
    settings: &Settings,
    disk: &FsDisk,
    keyspace: &Keyspace,
    loaded: &mut Loaded<FsDisk>,
) -> Result<()> {
    // A node that `trefoil log repair` has emptied has no epochs either, but has used some.
    let can_load = loaded.report.next_epoch == Epoch(1) && keyspace.standing().is_none();
    match first_start::find(settings, disk.dir()).filter(|_| can_load) {
        Some(path) => {
            first_start::load(&path, settings, disk, keyspace, loaded)
                .context("cannot load the Redis data; nothing was kept")?;
            HAS_LOADED.store(true, Relaxed);
            Ok(trefoil_node::startup::check_databases(settings, keyspace)?)
        }
        None => Ok(loaded.lead()?),
    }
}

/// Redis keeps its files in the working directory unless its configuration file has `dir`.
pub(crate) fn default_to_redis_dir(settings: &Settings) {
    let Some(config_file) = settings.config_file().filter(|_| !settings.is_given("data-dir"))
    else {
        return;
    };
    let mut dir = settings.data_dir.write().unwrap_or_else(PoisonError::into_inner);
    let (default, here) = (String::from_utf8_lossy(&dir).into_owned(), Path::new("."));
    let found = first_start::find(settings, here);
    let has_own_data = identity::of_dir(Path::new(&default)).is_some();
    if !has_own_data && (found.is_some() || identity::of_dir(here).is_some()) {
        tracing::info!(
            "{} has no `dir`, so the data is in the working directory",
            config_file.display()
        );
        *dir = ".".into();
    } else if let Some(path) = found.or_else(|| first_start::find(settings, config_file.parent()?))
    {
        tracing::warn!(
            "{} is ignored, because the data directory is {default}; set `dir`",
            path.display()
        );
    }
}

/// Logs that the directory has a file from Redis which this start has not loaded.
pub(crate) fn warn_if_ignored(settings: &Settings, disk: &FsDisk) {
    if !HAS_LOADED.load(Relaxed)
        && let Some(path) = first_start::find(settings, disk.dir())
    {
        tracing::warn!(
            "no data was loaded from {}: only a single-leader node without --join or replicaof \
             does that, at its first start; otherwise use trefoil import",
            path.display()
        );
    }
}

/// Starts the threads that follow a Redis server and write RDB files, and enables [`serve`].
pub(crate) fn start(node: &Node, disk: FsDisk, client_port: u16) -> io::Result<Arc<Context>> {
    let start_tls = |settings: &Settings, socket, host: &str| {
        tls_client(settings, socket, host).map_err(|error| io::Error::other(format!("{error:#}")))
    };
    let (replica, resolve) = (Arc::clone(&node.replica), trefoil_transport::resolver::resolve);
    let context = Arc::new(Context::new(replica, disk, client_port, resolve, start_tls));
    PRIMARY.get_or_init(|| Primary::new(Arc::clone(&context)));
    let threads = inbound::Threads::start(&context)?;
    INBOUND.get_or_init(|| threads);
    start_saving(&context)?;
    Ok(context)
}

/// Wakes the threads that follow a Redis server, if they have work.
pub(crate) fn on_tick() {
    INBOUND.get().into_iter().for_each(inbound::Threads::wake_if_needed);
}

fn tls_client(settings: &Settings, socket: TcpStream, host: &str) -> Result<Box<dyn Stream>> {
    let roots = NamedFile::given("tls-ca-cert-file", &settings.tls_ca_cert_file)
        .context("tls-replication needs tls-ca-cert-file")?;
    let builder =
        ClientConfig::builder_with_provider(Arc::new(trefoil_transport::crypto_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots.authorities()?);
    let cert = NamedFile::given("tls-cert-file", &settings.tls_cert_file);
    let config = match cert.zip(NamedFile::given("tls-key-file", &settings.tls_key_file)) {
        Some((cert, key)) => builder.with_client_auth_cert(cert.certificates()?, key.key()?)?,
        None => builder.with_no_client_auth(),
    };
    let session = ClientConnection::new(Arc::new(config), ServerName::try_from(host.to_owned())?)?;
    Ok(Box::new(StreamOwned::new(session, socket)))
}

/// Moves a connection that has sent SYNC or PSYNC to a thread of its own.
pub(crate) fn serve(
    node: &Arc<Node>,
    session: Session,
    mut transport: Transport,
) -> io::Result<()> {
    let (Some(primary), Some(handshake)) = (PRIMARY.get(), session.redis_handshake) else {
        return Ok(());
    };
    let socket = TcpStream::from(transport.stream_mut().as_fd().try_clone_to_owned()?);
    let handle = socket.try_clone()?;
    let close = Box::new(move || _ = handle.shutdown(Shutdown::Both));
    let commands = if handshake.is_psync() { &["psync"] } else { &["sync"] };
    let detached = Detached { is_allowed: session.login.watch(node, commands), close };
    session.record.mark(Mark::REPLICA);
    session.record.unmark(Mark::CLOSING);
    session.record.memory_bytes.store(0, Relaxed);
    let registration = node.clients.detach(&session.record, detached);
    let client = Client {
        id: session.address.id,
        ip: session.record.peer.ip(),
        link: Link::counted(socket, Box::new(Blocking(transport)), &node.replica)?,
        handshake: *handshake,
        is_authorized: Box::new(move || registration.is_open()),
    };
    threads::spawn("redis-replica", move || primary.serve(client)).map(drop)
}

/// A transport whose socket is in blocking mode.
struct Blocking(Transport);

impl Read for Blocking {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        self.0.read(room)
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.push()
    }
}
