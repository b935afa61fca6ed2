//! The reply of CLUSTER VIEW.

use anyhow::Result;
use trefoil_wire::resp::client::Value;

use crate::connection::Connection;
use crate::record::Record;
use crate::slot_map::SlotMap;
use crate::target::Target;

/// What a node knows of its cluster. The leader, epoch and electable nodes are those of one shard.
pub(super) struct View {
    pub(super) reply: Value,
    pub(super) managed: bool,
    pub(super) shard: u64,
    pub(super) leader: Option<String>,
    pub(super) epoch: u64,
    pub(super) electable: Vec<String>,
}

impl View {
    /// Describes the shard of the node that replied.
    pub(super) fn new(reply: Value) -> View {
        let shard = Record::new(&reply).number("own-shard").unwrap_or(0);
        View::of_shard(reply, shard)
    }

    pub(super) fn of_shard(reply: Value, id: u64) -> View {
        let record = Record::new(&reply);
        let shards = record.records("shards");
        let shard = shards.iter().find(|shard| shard.number("shard").unwrap_or(0) == id);
        let (managed, epoch) =
            (record.flag("managed"), shard.and_then(|shard| shard.number("epoch")));
        let leader =
            shard.filter(|shard| shard.flag("granted")).and_then(|shard| shard.said("leader"));
        let electable = shard.map(|shard| shard.texts("electable")).unwrap_or_default();
        View { managed, shard: id, epoch: epoch.unwrap_or(0), leader, electable, reply }
    }

    pub(super) fn slot_map(&self) -> Option<SlotMap> {
        SlotMap::of_view(Record::new(&self.reply))
    }

    fn member(&self, node: &str) -> Option<Record<'_>> {
        Record::new(&self.reply).records("members").into_iter().find(|it| it.text("node") == node)
    }

    /// The shard of a data node.
    pub(super) fn shard_of(&self, node: &str) -> Option<u64> {
        self.member(node)?.number("shard")
    }

    /// Whether a node leads any shard.
    pub(super) fn is_leader(&self, node: &str) -> bool {
        let shards = Record::new(&self.reply).records("shards");
        shards.iter().any(|shard| shard.flag("granted") && shard.text("leader") == node)
    }

    /// The peer address of the node that replied.
    pub(super) fn peer_address(&self) -> String {
        let own = self.member(&Record::new(&self.reply).text("own"));
        own.and_then(|own| own.said("peers")).unwrap_or("HOST:PEERPORT".into())
    }

    /// Whether the node that replied is in contact with the control plane's leader.
    pub(super) fn has_majority(&self) -> bool {
        let record = Record::new(&self.reply);
        record.said("raft-leader").is_some() && record.number("lapsed-ms").is_none()
    }

    /// Whether the node that replied has left a sharded cluster, so that its view is out of date.
    pub(super) fn is_removed(&self) -> bool {
        let Some(map) = self.slot_map() else { return false };
        let own = self.member(&Record::new(&self.reply).text("own"));
        own.is_none_or(|own| own.number("shard").is_some_and(|id| map.shard(id).is_none()))
    }

    /// Whether the shard is being removed, or has been.
    pub(super) fn is_leaving(&self) -> bool {
        self.slot_map().is_some_and(|map| map.shard(self.shard).is_none_or(|it| it.draining))
    }

    /// Names and addresses for clients.
    pub(super) fn names(&self) -> Vec<(String, String)> {
        let members = Record::new(&self.reply).records("members");
        members.into_iter().map(|member| (member.text("node"), member.text("address"))).collect()
    }
}

/// Fetches the view of the node at the other end of `connection`.
pub(super) fn view(connection: &mut Connection, target: &Target) -> Result<View> {
    let reply = connection.ask(&["CLUSTER", "VIEW"]).map_err(|error| target.explain(error))?;
    Ok(View::new(reply))
}
