//! An operator's request to give up a shard.
//!
//! As in a failover, the old leader's epoch is revoked and its lease is waited out before another
//! shard gets the slots, so a shard that is only partitioned cannot serve them too (rule 11).

use trefoil_clock::ShardId;

use super::requests::Next;
use super::{Controller, ControllerInput, Decision};
use crate::request::Done;
use crate::state::{Command, Granted, Refusal, RevokeReason, ShardCommand, ShardRefusal};

impl Controller {
    /// Takes the next step of the request, which the requester repeats.
    pub(super) fn replace_shard(
        &mut self,
        input: &ControllerInput<'_>,
        lost: ShardId,
        heir: Option<ShardId>,
        out: &mut Vec<Decision>,
    ) -> Next {
        let sharding = &input.state.sharding;
        let Some(shard) = input.state.shards.get(&lost).filter(|_| sharding.is_enabled()) else {
            let is_gone = lost.0 <= sharding.last_shard && !sharding.shards.contains_key(&lost);
            return Next::Answer(match sharding.is_enabled() {
                true if is_gone && heir.is_some() => Ok(Done::Unchanged),
                true => Err(Refusal::from(ShardRefusal::Unknown(lost.0)).into()),
                false => Err(Refusal::from(ShardRefusal::Unsharded).into()),
            });
        };
        if self.awaits_reports(input, Some(shard)) {
            return Next::Retry;
        }
        let controller = self.shard(lost, input);
        let replicas = input.state.read_replicas_of(lost).map(|member| member.node);
        let mut survivors = input.state.nodes_of(lost).chain(replicas).filter(|node| {
            controller.reports.get(node).is_some_and(|received| {
                // A node with a full disk can have all data, and yet report that it cannot lead.
                let report = &received.value;
                let has_data = report.whole
                    || (!report.healthy && report.fenced.is_some() && report.end.lsn.0 > 0);
                has_data && input.now_ms < received.at_ms + input.alive_ms()
            })
        });
        if let Some(node) = survivors.next() {
            let advice = match shard.electable.contains(&node) {
                true => format!("see `trefoil failover --plan --shard {}`", lost.0),
                false => {
                    "save it with `trefoil backup create --allow-stale` on that node, stop it, and \
                          restore that backup with --from"
                        .into()
                }
            };
            return Next::refuse(format!(
                "shard {} is not lost: node {node} is running and has its data; {advice}",
                lost.0
            ));
        }
        let Some(heir) = heir else { return Next::Answer(Ok(Done::Unchanged)) };
        match shard.granted {
            Granted::Revoked if controller.is_vacant(shard.epoch) => {
                return Next::Propose(Command::Shards(ShardCommand::Replace(
                    lost,
                    shard.epoch,
                    heir,
                )));
            }
            Granted::Yes if controller.proposed.is_none() && controller.is_silent(input, shard) => {
                controller.revoke(shard, RevokeReason::Forced, out);
            }
            Granted::Yes | Granted::Revoked => {}
        }
        Next::Retry
    }
}
