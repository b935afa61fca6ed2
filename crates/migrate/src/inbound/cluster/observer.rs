//! Asks the nodes of the source for its topology, and its primaries for their offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use trefoil_replica::export::redis_links::{Slots, Source};

use super::plan::Plan;
use crate::clock::wall_ms;
use crate::context::Context;
use crate::inbound::client;
use crate::link::Link;
use crate::parameters::uses_tls;
use crate::topology::{self, Address, Naming, Primary, View};

pub(super) struct Observer<'c> {
    context: &'c Context,
    /// The node that REPLICAOF named.
    seed: Address,
    /// All nodes that the last replies listed. Any of them can describe the cluster.
    nodes: BTreeSet<Address>,
    connections: BTreeMap<Address, Link>,
}

impl<'c> Observer<'c> {
    pub(super) fn new(context: &'c Context, source: &Source, nodes: BTreeSet<Address>) -> Self {
        Observer { context, seed: source.into(), nodes, connections: BTreeMap::new() }
    }

    pub(super) fn nodes(&self) -> &BTreeSet<Address> {
        &self.nodes
    }

    /// Returns the primaries of `slots`, as one node lists them and as they confirm themselves.
    pub(super) fn discover(&mut self, slots: &Slots) -> io::Result<Vec<Primary>> {
        let mut views = vec![self.ask_any(&[])?];
        for primary in self.conclude(&views, slots)? {
            views.extend(self.ask(&primary.address).ok().map(|(view, _)| view));
        }
        self.conclude(&views, slots)
    }

    /// Records the offset of each primary in the plan, and returns the primaries that it should
    /// have.
    pub(super) fn poll(&mut self, plan: &Plan) -> io::Result<Vec<Primary>> {
        let (mut views, mut offsets, mut silent) = (Vec::new(), Vec::new(), Vec::new());
        for Primary { address, .. } in &plan.primaries {
            let (view, offset) = self.ask(address).ok().unzip();
            silent.extend(view.is_none().then_some(address));
            views.extend(view);
            offsets.push((wall_ms(), offset.flatten()));
        }
        if views.is_empty() {
            views.push(self.ask_any(&silent)?);
        }
        let found = self.conclude(&views, &plan.ownership.slots);
        // An offset says nothing about the lag unless the primary still has the same slots.
        let is_valid = found.as_ref().is_ok_and(|found| *found == plan.primaries);
        let links = &mut self.context.replica.redis.status().links;
        for (link, (at_ms, offset)) in links.iter_mut().zip(offsets) {
            link.on_poll(at_ms, offset.filter(|_| is_valid));
        }
        found
    }

    fn conclude(&mut self, views: &[View], slots: &Slots) -> io::Result<Vec<Primary>> {
        self.nodes = views.iter().flat_map(View::addresses).cloned().collect();
        self.connections.retain(|address, _| self.nodes.contains(address));
        if views.iter().any(View::is_resharding) {
            return Err(io::Error::other(
                "it is moving slots; wait for the end, or run redis-cli --cluster fix",
            ));
        }
        topology::primaries(views, slots)
            .map_err(|missing| io::Error::other(format!("it has no primary for slots {missing}")))
    }

    /// Returns the view of the first node that answers. It asks the `silent` ones last.
    fn ask_any(&mut self, silent: &[&Address]) -> io::Result<View> {
        let mut candidates = vec![self.seed.clone()];
        candidates.extend(self.nodes.iter().filter(|it| **it != self.seed).cloned());
        candidates.sort_by_key(|address| silent.contains(&address));
        let mut errors = Vec::new();
        for address in candidates.iter().take_while(|_| !self.context.is_stopped()) {
            match self.ask(address) {
                Ok((view, _)) => return Ok(view),
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        errors.truncate(1);
        Err(io::Error::other(format!("no node describes the cluster; {}", errors.concat())))
    }

    /// Reads the offset first, so that the view is at least as new.
    fn ask(&mut self, address: &Address) -> io::Result<(View, Option<u64>)> {
        let mut link = match self.connections.remove(address) {
            Some(link) => link,
            None => client::open(self.context, address)?,
        };
        let offset = client::offset(&mut link)?;
        let view = view(self.context, &mut link, address)?;
        self.connections.insert(address.clone(), link);
        Ok((view, offset))
    }
}

pub(super) fn view(context: &Context, link: &mut Link, address: &Address) -> io::Result<View> {
    let reply = client::request(link, &[b"CLUSTER", b"NODES"])?;
    let text = reply.as_bytes().unwrap_or_default();
    if reply.is_error() {
        return Err(client::refusal("CLUSTER NODES", text));
    }
    let naming = if uses_tls(&context.replica.settings) { Naming::Hostname } else { Naming::Ip };
    View::parse(&String::from_utf8_lossy(text), address, naming).map_err(io::Error::other)
}
