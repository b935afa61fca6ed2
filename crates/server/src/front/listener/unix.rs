//! The Unix socket for clients (`unixsocket`).

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result, ensure};
use socket2::{Domain, SockAddr, Socket, Type};
use trefoil_config::settings::ProcessSettings;

use super::{Listener, ListenerKind};
use crate::runtime_file::RuntimeFile;

/// Binds the socket, if one is configured. It replaces a socket file that a crash left behind.
pub(super) fn bind(settings: &ProcessSettings) -> Result<Option<Listener>> {
    let name = settings.unixsocket.read().unwrap_or_else(PoisonError::into_inner);
    let path = Path::new(OsStr::from_bytes(&name));
    let bound =
        (!name.is_empty()).then(|| bind_path(path, settings.unixsocketperm.load(Relaxed) as u32));
    bound.transpose().with_context(|| format!("cannot listen on unixsocket {}", path.display()))
}

fn bind_path(path: &Path, mode: u32) -> Result<Listener> {
    if let Ok(existing) = fs::symlink_metadata(path) {
        ensure!(existing.file_type().is_socket(), "the file exists and is not a socket");
        let is_stale =
            UnixStream::connect(path).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused);
        ensure!(is_stale, "it is in use by another process");
        fs::remove_file(path)?;
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    let file = Some(RuntimeFile::create(path, || socket.bind(&SockAddr::unix(path)?))?);
    if mode != 0 {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    // Listening already keeps another process from taking the socket for stale while the data
    // loads.
    socket.listen(128)?;
    Ok(Listener {
        address: (Ipv4Addr::LOCALHOST, 0).into(),
        tls: false,
        kind: ListenerKind::Unix,
        socket,
        file,
    })
}
