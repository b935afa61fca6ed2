//! Gives the changes feed the logs of the simulated nodes. A fetch takes no time and never waits.

use trefoil_clock::NodeId;
use trefoil_node::node::Node;
use trefoil_replica::feed::changes::feed::Logs;
use trefoil_replica::feed::changes::{Databases, FeedError, Fetched, LogReader, Reading, Request};

use crate::world::{Host, Thread, World};

/// The logs that one node can reach.
pub(in crate::scenario) struct ReachableLogs<'w> {
    world: &'w World,
    host: Host,
    /// Every fetch is out of time from its start.
    is_slow: bool,
    /// The nodes that have answered a request, and those that have refused one with GAP.
    pub(super) sources: Vec<Host>,
    pub(super) gaps: Vec<(Host, String)>,
}

impl<'w> ReachableLogs<'w> {
    pub(in crate::scenario) fn of(
        world: &'w World,
        host: Host,
        is_slow: bool,
    ) -> ReachableLogs<'w> {
        ReachableLogs { world, host, is_slow, sources: Vec::new(), gaps: Vec::new() }
    }
}

/// The node of a machine, if it would answer a command now.
pub(super) fn responsive(world: &World, host: Host) -> Option<&Node> {
    let machine = &world.machines[host];
    let is_stalled = Thread::WORKERS.iter().all(|worker| machine.is_stalled(*worker, world.now));
    machine.node().filter(|_| machine.is_serving() && !is_stalled).map(|node| &**node)
}

impl Logs for ReachableLogs<'_> {
    fn fetch(&mut self, to: Option<NodeId>, request: &Request) -> Result<Fetched, FeedError> {
        let world = self.world;
        let is_target = |(host, node): &(Host, &Node)| match to {
            None => *host == self.host,
            Some(to) => {
                node.replica.replication.identity().node == to
                    && world.network.lock().are_linked(self.host, *host)
            }
        };
        let mut nodes = world.hosts().filter_map(|host| Some((host, responsive(world, host)?)));
        let unreachable = || FeedError::Unavailable("a node is unreachable".into());
        let (host, node) = nodes.find(is_target).ok_or_else(unreachable)?;
        let machine = &world.machines[host];
        let request = Request::decode(&request.encode()).expect("a request is valid");
        let now_ms = machine.clock.wall_ms(world.now);
        let is_late = &|| self.is_slow;
        let (may_read, databases) = (&|_: &[u8]| true, Databases::ALL);
        let reading = &mut Reading { may_read, databases, wait: &mut || false, is_late, now_ms };
        // The reader ends with the request, so it retains no log.
        let fetch = || LogReader::new(machine.disk.clone()).fetch(&node.replica, &request, reading);
        let result = machine.clock.during(world.now, fetch);
        match &result {
            Ok(_) => self.sources.push(host),
            Err(FeedError::Gap(cause)) => self.gaps.push((host, cause.clone())),
            Err(_) => {}
        }
        result
    }
}
