//! One client connection: TLS negotiation, login, and the request loop.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use futures::StreamExt as _;
use futures::future::{Either, select};
use pgwire::api::ClientInfo as _;
use pgwire::api::auth::protocol_negotiation;
use pgwire::messages::startup::{
    Authentication, BackendKeyData, ParameterStatus, SecretKey, Startup,
};
use pgwire::messages::{PgWireBackendMessage as Response, PgWireFrontendMessage as Request};
use pgwire::tokio::TlsAcceptor;
use pgwire::tokio::server::{MaybeTls, negotiate_tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};
use trefoil_transport::pool::{Place, Pool};

use crate::backend::{Backend, Denied};
use crate::error::{Error, code};
use crate::limits::{LOGIN_TIMEOUT, SESSIONS_MAX, WRITE_TIMEOUT};
use crate::session::Session;
use crate::wire::{Output, decode};

const READ_BYTES: usize = 8 << 10;

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    /// The client is sent this error.
    #[error(transparent)]
    Refused(#[from] Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the client timed out")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("the client disconnected")]
    Closed,
    #[error("it was idle, and a new connection needed its place")]
    Evicted,
}

struct Connection {
    stream: MaybeTls,
    peer: SocketAddr,
    /// The node uses TLS but the client does not.
    lacks_tls: bool,
    input: BytesMut,
    output: Output,
    /// Notified when the node ends the connection.
    killed: Arc<Notify>,
}

/// Serves a client until the connection ends. It trades `login` for a place in `sessions`.
pub(crate) async fn serve(
    stream: TcpStream,
    backend: &dyn Backend,
    login: Place,
    sessions: &Pool,
) -> Result<(), End> {
    let deadline = Instant::now() + LOGIN_TIMEOUT;
    let admitted = login.unless_evicted(async {
        let (mut connection, startup) = timeout_at(deadline, negotiate(stream, backend)).await??;
        let result = timeout_at(deadline, connection.log_in(&startup, backend)).await?;
        let result = result.and_then(|session| {
            let message = format!("too many connections: the SQL endpoint allows {SESSIONS_MAX}");
            Ok((session, sessions.admit().ok_or(Error::new(code::TOO_MANY_CONNECTIONS, message))?))
        });
        let (session, place) = connection.report(result).await?;
        Ok::<_, End>((connection, session, place))
    });
    let (mut connection, session, place) = admitted.await.ok_or(End::Evicted)??;
    drop(login);
    let served = place.unless_evicted(async {
        let result = connection.run(session, &place).await;
        connection.report(result).await
    });
    served.await.ok_or(End::Evicted)?
}

/// Agrees on TLS and the protocol version, and reads the startup message.
async fn negotiate(stream: TcpStream, backend: &dyn Backend) -> Result<(Connection, Startup), End> {
    let tls = backend.tls().map(|config| {
        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        TlsAcceptor::from(Arc::new(config))
    });
    let needs_tls = tls.is_some();
    let mut framed = negotiate_tls::<()>(stream, tls).await?.ok_or(End::Closed)?;
    // A cancel request is ignored: the time limit ends every query.
    let Some(Ok(Request::Startup(startup))) = framed.next().await else { return Err(End::Closed) };
    protocol_negotiation(&mut framed, &startup).await.map_err(io::Error::other)?;
    let (peer, lacks_tls) = (framed.socket_addr(), needs_tls && !framed.is_secure());
    let parts = framed.into_parts();
    let (stream, input) = (parts.io, parts.read_buf);
    Ok((
        Connection {
            stream,
            peer,
            lacks_tls,
            input,
            output: Output::default(),
            killed: Arc::default(),
        },
        startup,
    ))
}

impl Connection {
    async fn log_in(&mut self, startup: &Startup, backend: &dyn Backend) -> Result<Session, End> {
        let parameter = |name| startup.parameters.get(name).map_or("", String::as_str);
        if self.lacks_tls {
            let message = "this server requires TLS; connect with sslmode=verify-full or require";
            return Err(Error::new(code::NOT_AUTHORIZED, message).into());
        }
        if !["", "false", "off", "no", "0"].contains(&parameter("replication")) {
            let message = "this endpoint serves monitoring views, not PostgreSQL replication";
            return Err(Error::new(code::UNSUPPORTED, message).into());
        }
        let (user, mut password) = (parameter("user"), String::new());
        if backend.needs_password(user) {
            // The node stores only SHA-256 hashes, from which SCRAM's keys cannot be derived.
            self.output.put(Response::Authentication(Authentication::CleartextPassword));
            let Request::PasswordMessageFamily(message) = self.next_request().await? else {
                return Err(Error::new(code::PROTOCOL, "expected a password message").into());
            };
            password = message.into_password().map_err(io::Error::other)?.password;
        }
        let killed = Arc::clone(&self.killed);
        let close = Box::new(move || killed.notify_one());
        let login =
            backend.log_in(self.peer, user, password.as_bytes(), close).map_err(Error::from)?;
        Ok(Session::new(login))
    }

    /// Sends the client the error that ends its connection, if there is one.
    async fn report<T>(&mut self, result: Result<T, End>) -> Result<T, End> {
        if let Err(End::Refused(error)) = &result {
            self.output.error("FATAL", error.clone());
            self.flush().await?;
            timeout(LOGIN_TIMEOUT, self.close()).await??;
        }
        result
    }

    async fn run(&mut self, mut session: Session, place: &Place) -> Result<(), End> {
        let settings = session.sample()?.settings;
        self.output.put(Response::Authentication(Authentication::Ok));
        for (name, value) in settings {
            self.output.put(Response::ParameterStatus(ParameterStatus::new(name.into(), value)));
        }
        let pid = std::process::id().cast_signed();
        self.output.put(Response::BackendKeyData(BackendKeyData::new(pid, SecretKey::I32(0))));
        session.ready(&mut self.output);
        loop {
            place.set_busy(false);
            let killed = Arc::clone(&self.killed);
            let request = match select(pin!(killed.notified()), pin!(self.next_request())).await {
                Either::Left(_) => return Err(Error::from(Denied::Deleted).into()),
                Either::Right((request, _)) => request?,
            };
            place.set_busy(true);
            match request {
                Request::Terminate(_) => return Ok(()),
                request @ (Request::Query(_) | Request::Execute(_)) => {
                    let query = tokio::task::spawn_blocking(move || {
                        let mut output = Output::default();
                        let result = session.on_request(request, &mut output);
                        (session, output, result)
                    });
                    let result;
                    (session, self.output, result) = query.await.map_err(io::Error::other)?;
                    result?;
                }
                request => session.on_request(request, &mut self.output)?,
            }
        }
    }

    /// Sends all pending output first, so a client that does not read cannot make it grow.
    async fn next_request(&mut self) -> Result<Request, End> {
        self.flush().await?;
        loop {
            if let Some(request) = decode(&mut self.input)? {
                return Ok(request);
            }
            self.input.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(End::Closed);
            }
        }
    }

    async fn flush(&mut self) -> Result<(), End> {
        let Output(bytes) = std::mem::take(&mut self.output);
        let write = async {
            self.stream.write_all(&bytes).await?;
            self.stream.flush().await
        };
        Ok(timeout(WRITE_TIMEOUT, write).await??)
    }

    /// Closing with unread input would reset the connection, and could discard the error.
    async fn close(&mut self) -> io::Result<u64> {
        self.stream.shutdown().await?;
        tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
    }
}
