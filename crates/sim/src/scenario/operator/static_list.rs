//! The operator of a cluster with a static member list. It edits the list on all machines, restarts
//! the nodes one at a time, and then starts the new member.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use crate::scenario::cluster::Cluster;
use crate::world::{Host, peer_address};

const FLAG: &str = "regions ";

impl Cluster {
    /// Takes the next step of a change, or begins to add a member if the operator `acts`.
    pub(in crate::scenario) fn tend_static_list(&mut self, acts: bool) {
        if !self.active_hosts().all(|host| self.world.machines[host].is_serving()) {
            return;
        }
        if let Some(host) = self.host_with_old_list() {
            self.world.terminate(host);
        } else if let Some(host) = self.listed_parked_host() {
            self.note("members added to a static list", host);
            self.world.machines[host].config.flags.push("region-joins yes".to_owned());
            self.unpark(host, self.shard_of[host]);
        } else if let Some(&host) = self.parked.first().filter(|_| acts && self.are_all_placed()) {
            let entry = format!("{}={}", self.flag(host, "region "), peer_address(host));
            self.set_static_list(&format!("{},{entry}", self.flag(host, FLAG)));
        }
    }

    /// Deletes the address of a member that has lost its disk.
    pub(in crate::scenario) fn retire_from_static_list(&mut self, host: Host) {
        self.note("members retired from a static list", host);
        self.park(host);
        self.world.machines[host].config.flags.retain(|flag| !flag.starts_with("join "));
        self.set_static_list(&self.flag(host, FLAG).replace(&peer_address(host).to_string(), ""));
    }

    /// Whether a change is unfinished. The manual allows only one at a time.
    pub(in crate::scenario) fn is_changing_static_list(&self) -> bool {
        self.plan.has_static_list()
            && (self.host_with_old_list().or_else(|| self.listed_parked_host()).is_some()
                || !self.are_all_placed())
    }

    /// Whether every member has its initial data, and serves exactly its own shards.
    fn are_all_placed(&self) -> bool {
        self.active_hosts().all(|host| {
            self.world.machines[host].node().is_some_and(|node| {
                let merging = &node.replica.merging;
                let is_joining = node.replica.settings.replication.region_joins.load(Relaxed)
                    && merging.map().copies().is_none();
                !is_joining && merging.shards() == merging.map().shards_of(merging.map().own())
            })
        })
    }

    fn host_with_old_list(&self) -> Option<Host> {
        self.active_hosts().find(|host| {
            self.world.machines[*host].node().is_some_and(|node| {
                let list = node.replica.settings.replication.regions.read();
                *list.unwrap_or_else(PoisonError::into_inner) != self.flag(*host, FLAG).as_bytes()
            })
        })
    }

    fn listed_parked_host(&self) -> Option<Host> {
        let is_listed =
            |host: &Host| self.flag(*host, FLAG).contains(&peer_address(*host).to_string());
        self.parked.iter().copied().find(is_listed)
    }

    fn flag(&self, host: Host, prefix: &str) -> &str {
        let mut flags = self.world.machines[host].config.flags.iter();
        flags.find_map(|flag| flag.strip_prefix(prefix)).expect("every member has this flag")
    }

    fn set_static_list(&mut self, list: &str) {
        self.world.trace(format_args!("operator sets the member list to {list}"));
        for machine in &mut self.world.machines {
            machine.config.flags.retain(|flag| !flag.starts_with(FLAG));
            machine.config.flags.push(format!("{FLAG}{list}"));
        }
    }
}
