//! MC.NOOP and MC.FLUSHAT: the commands of the memcached gateway that touch no key.

use trefoil_commands::{
    Arg, ArgKind, Command, CommandError, Flags, Group, Spec, Traits, parse_i64,
};
use trefoil_memcache::deadline_ms;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::txn::SCHEDULED_FLUSH;

pub(super) const COMMANDS: &[Command<NodeHandler>] = &[NOOP, FLUSHAT];

const STANDALONE: Flags = Flags::NOSCRIPT.with(Flags::NO_MULTI);

const NOOP: Command<NodeHandler> = Command::new(
    Spec {
        name: "mc.noop",
        arity: 1,
        flags: STANDALONE
            .with(Flags::NO_AUTH)
            .with(Flags::LOADING)
            .with(Flags::STALE)
            .with(Flags::FAST)
            .with(Flags::ALLOW_BUSY),
        group: Group::Connection,
        summary: "Holds the place of a memcached response that needs no data (mn, version).",
        traits: Traits::MEMCACHED.with(Traits::GATEWAY_PROTOCOL),
        ..Spec::BASE
    },
    |call| {
        call.reply().ok();
        Ok(Flow::Continue)
    },
);

const FLUSHAT: Command<NodeHandler> = Command::new(
    Spec {
        name: "mc.flushat",
        arity: 2,
        flags: STANDALONE.with(Flags::WRITE).with(Flags::CATALOG).with(Flags::DANGEROUS),
        summary: "Makes memcached items that are stored before a time expire by then; 0 cancels.",
        args: &[Arg::required("exptime", ArgKind::Integer)],
        traits: Traits::MEMCACHED,
        ..Spec::BASE
    },
    flush_at,
);

fn flush_at(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let expiry = parse_i64(call.args.get(1)).ok_or(CommandError::NotInteger)?;
    let value = deadline_ms(expiry, call.worker.now_ms()).map(|ms| ms.to_le_bytes().to_vec());
    let plan = |node: &Node| {
        let stored = node.replica.keyspace.catalog().get(Namespace::Policies, SCHEDULED_FLUSH);
        let differs = stored.as_deref() != value.as_deref();
        Ok(Vec::from_iter(differs.then(|| Change { name: SCHEDULED_FLUSH.to_vec(), value })))
    };
    call.change_catalog_and_reply(Namespace::Policies, plan, |_, reply| reply.ok())
}
