//! The threads at both ends of proxy links. The protocol and its decisions are in
//! `trefoil_node::proxy`.
//!
//! Either end closes a link after waiting 5 seconds for a message, or 1 second to write one.

mod answer;
mod watch;

use std::thread;
use std::time::Duration;

use trefoil_node::proxy::{Action, LinkEnd, frame};
use trefoil_transport::{PeerStream, status as link};
use trefoil_wire::resp::client::Value;

use crate::carrier::now;
pub(crate) use answer::answer_proxies;
pub(crate) use watch::watch_cluster;

/// The longest message in either direction. A report can hold all ACL users.
const REPORT_BYTES_MAX: usize = 256 << 20;

/// Runs one end of a link on this thread, until it closes the link or fails.
fn carry(end: &mut impl LinkEnd, mut stream: PeerStream) -> Result<(), String> {
    let mut received: Option<Vec<u8>> = None;
    loop {
        match end.step(now().uptime_us, received.take().as_deref())? {
            Action::Send(message) => {
                link::write(&mut stream, &frame(&message)).map_err(|error| error.to_string())?;
            }
            Action::Receive => match link::receive_up_to(&mut stream, REPORT_BYTES_MAX) {
                Ok(Value::Bulk(message)) => received = Some(message),
                Ok(_) => return Err("its message is not a bulk string".into()),
                Err(error) => return Err(error.to_string()),
            },
            Action::Sleep(ms) => thread::park_timeout(Duration::from_millis(ms)),
            Action::Close => return Ok(()),
        }
    }
}
