//! Polls the cluster's state, and switches to another member if a node fails or leaves.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use trefoil_status::text::split_address;

use crate::connection::{AskError, Connection, Connector};
use crate::target::Target;
use crate::view::View;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to go on without a current view from any member.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Watch {
    connector: Connector,
    connection: Option<Connection>,
    /// Client addresses, in the order in which they are tried.
    addresses: VecDeque<String>,
    /// The newest slot map so far. A lagging node must not turn the progress back.
    version: u64,
}

impl Watch {
    /// Starts with the target, whose latest view is `view`.
    pub(super) fn new(target: &Target, connection: Connection, view: &View) -> Result<Watch> {
        let addresses = VecDeque::from([target.address()]);
        let mut watch = Watch {
            connector: target.connector()?,
            connection: Some(connection),
            addresses,
            version: 0,
        };
        watch.learn(view);
        Ok(watch)
    }

    /// Returns a view whose slot map is at least as new as the previous one.
    pub(super) fn poll(&mut self) -> Result<View> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            thread::sleep(POLL_INTERVAL);
            let why = match self.fetch() {
                Ok(view) if self.is_current(&view) => {
                    self.learn(&view);
                    // A node that leaves the cluster receives no further states.
                    if view.is_leaving() {
                        self.switch();
                    }
                    return Ok(view);
                }
                Ok(_) => "it has no contact with a majority of the voters".to_owned(),
                Err(AskError::Unreachable(why) | AskError::Refused(why)) => why,
            };
            if Instant::now() >= deadline {
                bail!(
                    "no member has reported the progress for {} s; the last was {}: {why}\nThe \
                     rebalance continues when the cluster is back; see `trefoil status`.",
                    TIMEOUT.as_secs(),
                    self.addresses[0]
                );
            }
            self.switch();
        }
    }

    fn is_current(&self, view: &View) -> bool {
        view.has_majority() && view.slot_map().is_some_and(|map| map.version >= self.version)
    }

    fn learn(&mut self, view: &View) {
        self.version = view.slot_map().map_or(self.version, |map| map.version);
        for (_, address) in view.addresses() {
            if !address.is_empty() && !self.addresses.contains(&address) {
                self.addresses.push_back(address);
            }
        }
    }

    fn switch(&mut self) {
        self.connection = None;
        self.addresses.rotate_left(1);
    }

    fn fetch(&mut self) -> Result<View, AskError> {
        let mut connection = match (self.connection.take(), split_address(&self.addresses[0])) {
            (Some(connection), _) => connection,
            (None, Some((host, port))) => self.connector.open(host, port)?,
            (None, None) => return Err(AskError::Unreachable("invalid address".into())),
        };
        let reply = connection.ask(&["CLUSTER", "VIEW"])?;
        self.connection = Some(connection);
        Ok(View::new(reply))
    }
}
