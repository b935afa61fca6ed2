//! The checks that are specific to a proxy. All others treat its replies like those of a node.

use trefoil_wire::refusal::{Refusal, causes};

use super::Checker;
use super::observe::Observed;
use crate::world::{Host, World};

impl Checker {
    /// A proxy's sessions follow the log of its first seed. With shards, they follow no log.
    pub(crate) fn on_proxy_added(&mut self) {
        let mut proxy = Observed::default();
        proxy.group = self.nodes[0].group.filter(|_| !self.promises.is_sharded);
        self.nodes.push(proxy);
    }

    /// P19: no fault explains an `ERR` in reply to the commands that set up a proxy's stream.
    pub(crate) fn check_proxy_error(&mut self, world: &World, host: Host, error: &str) {
        let failure = causes(error).find(|it| Refusal::parse(it) == Some(Refusal::CannotForward));
        if world.proxy_at(host).is_some() && failure.is_some_and(|it| it.contains(": ERR ")) {
            self.fail("P19", format!("the proxy answers: {error}"));
        }
    }
}
