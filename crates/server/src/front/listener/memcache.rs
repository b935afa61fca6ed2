//! Binds the addresses of the `memcache` parameter.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result};
use trefoil_config::settings::Settings;

use super::Listener;

/// Returns no listeners if the parameter is `off`.
pub(crate) fn bind_memcache(settings: &Settings) -> Result<Vec<Listener>> {
    let text = settings.memcache.addresses.read().unwrap_or_else(PoisonError::into_inner).clone();
    let text = String::from_utf8_lossy(&text);
    let tls = settings.memcache.follows_tls.load(Relaxed) && settings.tls_port.load(Relaxed) != 0;
    let bind = |word| {
        let address = resolve(word).with_context(|| {
            format!("memcached address {word:?} is neither HOST:PORT nor a port")
        })?;
        let mut listener = Listener::bind(address)
            .with_context(|| format!("cannot listen for memcached clients on {address}"))?;
        listener.tls = tls;
        listener.kind = super::ListenerKind::Memcache;
        Ok(listener)
    };
    text.split_whitespace().filter(|word| *word != "off").map(bind).collect()
}

fn resolve(word: &str) -> Option<SocketAddr> {
    match word.parse::<u16>() {
        Ok(port) => Some((Ipv4Addr::LOCALHOST, port).into()),
        Err(_) => word.to_socket_addrs().ok()?.next(),
    }
}
