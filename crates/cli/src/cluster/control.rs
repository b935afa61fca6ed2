//! The control socket of a local cluster, through which its fault commands reach the supervisor.
//!
//! It is a Unix socket in the cluster's directory that only the owner can use. A connection carries
//! one JSON line each way. The nodes know nothing about it.

use std::fs::{self, Permissions};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use trefoil_platform::with_short_path;

const SOCKET: &str = "control.sock";
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The supervisor does nothing else while it waits for a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Covers the start of the cluster, during which requests wait.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// The text to print, or the error.
type Reply = Result<String, String>;

/// The supervisor's end. Dropping it removes the socket.
pub(super) struct ControlSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl ControlSocket {
    /// Creates the socket, in place of any that a killed supervisor has left.
    pub(super) fn bind(data_dir: &Path) -> io::Result<ControlSocket> {
        trefoil_log::create_private_dir(data_dir)?;
        let path = data_dir.join(SOCKET);
        if path.symlink_metadata().is_ok_and(|it| it.file_type().is_socket()) {
            fs::remove_file(&path)?;
        }
        let listener = with_short_path(data_dir, SOCKET, UnixListener::bind)?;
        let socket = ControlSocket { listener, path };
        fs::set_permissions(&socket.path, Permissions::from_mode(0o600))?;
        socket.listener.set_nonblocking(true)?;
        Ok(socket)
    }

    /// Answers the requests that are waiting.
    pub(super) fn serve<R: DeserializeOwned>(&self, mut handle: impl FnMut(R) -> Result<String>) {
        while let Ok((stream, _)) = self.listener.accept() {
            let request = limit_reads(&stream, REQUEST_TIMEOUT).and_then(|()| receive(&stream));
            if has_hung_up(&stream) {
                continue;
            }
            let reply: Reply = request
                .context("the cluster cannot read the request; is it from another release?")
                .and_then(&mut handle)
                .map_err(|error| format!("{error:#}"));
            // The command may have been interrupted.
            let _ = send(&stream, &reply);
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Whether a supervisor is using the directory.
pub(super) fn is_running(data_dir: &Path) -> bool {
    with_short_path(data_dir, SOCKET, UnixStream::connect).is_ok()
}

/// Sends a request to the supervisor of the directory, and returns its reply.
pub(super) fn request(data_dir: &Path, request: &impl Serialize) -> Result<String> {
    let dir = data_dir.display();
    let stream = match with_short_path(data_dir, SOCKET, UnixStream::connect) {
        Ok(stream) => stream,
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) =>
        {
            bail!(
                "no local cluster is running in {dir}\nPass the --data-dir of a running one, or \
                 start one with `trefoil cluster --faults`."
            )
        }
        Err(error) => bail!("cannot reach the local cluster in {dir}: {error}"),
    };
    let reply: Reply = limit_reads(&stream, REPLY_TIMEOUT)
        .and_then(|()| send(&stream, request))
        .and_then(|()| receive(&stream))
        .with_context(|| format!("the local cluster in {dir} did not answer"))?;
    reply.map_err(|text| anyhow!(text))
}

/// Whether a command has given up while its request waited. It must not take effect then.
fn has_hung_up(mut stream: &UnixStream) -> bool {
    let has_ended = stream.set_nonblocking(true).is_ok() && matches!(stream.read(&mut [0]), Ok(0));
    stream.set_nonblocking(false).is_err() || has_ended
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> Result<()> {
    Ok(stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())?)
}

/// Call it before sending: macOS refuses the option once the other end has answered and closed.
fn limit_reads(stream: &UnixStream, timeout: Duration) -> Result<()> {
    // On macOS, an accepted socket inherits the mode of its listener.
    stream.set_nonblocking(false)?;
    Ok(stream.set_read_timeout(Some(timeout))?)
}

fn receive<T: DeserializeOwned>(stream: &UnixStream) -> Result<T> {
    let mut line = String::new();
    match BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line) {
        Ok(0) => bail!("the connection was closed"),
        Ok(_) => Ok(serde_json::from_str(&line)?),
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            bail!("timed out after {} s", stream.read_timeout()?.unwrap_or_default().as_secs())
        }
        Err(error) => Err(error.into()),
    }
}
