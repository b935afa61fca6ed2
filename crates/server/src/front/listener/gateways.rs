//! Binds the listeners for protocols other than RESP: `memcache`, `sql` and `websocket`.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{PoisonError, RwLock};

use anyhow::{Context, Result};
use trefoil_config::settings::Settings;

use super::{Listener, ListenerKind};

/// Returns no listeners for a parameter that is `off`.
pub(crate) fn bind_gateways(settings: &Settings) -> Result<Vec<Listener>> {
    let Settings { memcache, postgres, websocket, .. } = settings;
    let gateways = [
        (ListenerKind::Memcache, "memcached", &memcache.addresses, &memcache.follows_tls),
        (ListenerKind::Sql, "SQL", &postgres.address, &postgres.follows_tls),
        (ListenerKind::WebSocket, "WebSocket", &websocket.addresses, &websocket.follows_tls),
    ];
    let mut listeners = Vec::new();
    for (kind, protocol, addresses, follows_tls) in gateways {
        let tls = follows_tls.load(Relaxed) && settings.tls_port.load(Relaxed) != 0;
        for word in text(addresses).split_whitespace().filter(|word| *word != "off") {
            let address = resolve(word).with_context(|| {
                format!("{protocol} address {word:?} is neither HOST:PORT nor a port")
            })?;
            let listener = Listener::bind(address)
                .with_context(|| format!("cannot listen for {protocol} clients on {address}"))?;
            if !tls && settings.requires_certificates() {
                tracing::warn!(
                    "{protocol} clients on {address} use no TLS and so need no certificate; only \
                     passwords protect that port"
                );
            }
            listeners.push(Listener { tls, kind, ..listener });
        }
    }
    Ok(listeners)
}

fn text(setting: &RwLock<Vec<u8>>) -> String {
    String::from_utf8_lossy(&setting.read().unwrap_or_else(PoisonError::into_inner)).into_owned()
}

fn resolve(word: &str) -> Option<SocketAddr> {
    match word.parse::<u16>() {
        Ok(port) => Some((Ipv4Addr::LOCALHOST, port).into()),
        Err(_) => crate::dns::listen_addresses(word).ok()?.first().copied(),
    }
}
