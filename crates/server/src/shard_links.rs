//! Connects the `sharding` crate to the process: its thread, and the links between shards' leaders.

use std::io::{self, Cursor, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use trefoil_log::FsDisk;
use trefoil_node::node::Node;
use trefoil_sharding::{Context, Link};

use crate::allocator::spawn_with_empty_heap;
use crate::clock::wall_ms;
use crate::socket::Transport;
use crate::threads::{or_exit, spawn};
use crate::transport::forward::dial_for;
use crate::transport::{Connector, LinkKind, PeerStream};

const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Above one link from each shard. Every link's thread holds a reference to the context.
const LINKS_MAX: usize = 256;

/// Starts the thread that sends slots, and accepts links from other shards.
pub(crate) fn start(node: &Arc<Node>, disk: FsDisk, connector: &Connector) -> Result<Arc<Context>> {
    let (dialer, own) = (connector.clone(), Arc::clone(node));
    let dial = move |to| {
        link(dial_for(LinkKind::Shard, &dialer, &own, to, DIAL_TIMEOUT).map_err(io::Error::other)?)
    };
    let context = Arc::new(Context::new(Arc::clone(&node.replica), disk, Box::new(dial), wall_ms));
    let accepting = Arc::clone(&context);
    connector.on_accept(LinkKind::Shard, move |stream| {
        if Arc::strong_count(&accepting) > LINKS_MAX {
            return;
        }
        let (context, from) = (Arc::clone(&accepting), stream.peer.node);
        let serve = move || {
            let served =
                link(stream).and_then(|link| trefoil_sharding::serve(&context, from, link));
            if let Err(error) = served {
                tracing::debug!("the shard link from node {from} has ended: {error}");
            }
        };
        if let Err(error) = spawn("shard-link".into(), serve) {
            tracing::warn!("cannot accept the shard link from node {from}: {error}");
        }
    });
    let running = Arc::clone(&context);
    spawn("sharding".into(), move || {
        or_exit(trefoil_sharding::run(&running, spawn_with_empty_heap));
    })?;
    Ok(context)
}

fn link(PeerStream { mut transport, unread, .. }: PeerStream) -> io::Result<Link> {
    let socket = TcpStream::from(transport.stream_mut().as_fd().try_clone_to_owned()?);
    Link::new(socket, Box::new(Blocking { early: Cursor::new(unread), transport }))
}

/// A peer connection in blocking mode.
struct Blocking {
    /// Bytes that arrived together with the handshake.
    early: Cursor<Vec<u8>>,
    transport: Transport,
}

impl Read for Blocking {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        match self.early.read(room)? {
            0 => self.transport.read(room),
            count => Ok(count),
        }
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.transport.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.transport.push()
    }
}
