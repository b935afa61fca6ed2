//! MIGRATION EXPORT and IMPORT: the replicated data that is not in keys.

use std::cell::RefCell;

use trefoil_commands::CommandError;
use trefoil_node::acl::revocation;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_replica::DataOrigin;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::txn::SCHEDULED_FLUSH;

const KINDS: [(&str, Namespace); 3] = [
    ("user", Namespace::Users),
    ("function", Namespace::Functions),
    ("flush", Namespace::Policies),
];

/// The kind of the data's origin, which is exported even if it is not stored.
const ORIGIN: &str = "origin";
/// The kind of a feed slot's entries. They are only imported, because they name one cluster's logs.
const FEED: &str = "feed";

/// The other policies describe the cluster, not its data.
fn is_copied(namespace: Namespace, name: &[u8]) -> bool {
    namespace != Namespace::Policies || name == SCHEDULED_FLUSH
}

/// Both commands are as powerful as a change of users. The tool calls them first, which also stops
/// a user from whom the changes feed would hide keys.
fn check_permission(call: &NodeCall<'_>) -> Result<(), CommandError> {
    let refusal = CommandError::Other("NOPERM a migration needs a user with ~* and +@all");
    call.session.login.is_administrator().then_some(()).ok_or(refusal)
}

/// Replies with a kind, a name and a value for each entry. A deleted one has an empty value.
pub(super) fn export(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    check_permission(call)?;
    let (catalog, names) = (call.worker.replica.keyspace.catalog(), RefCell::new(Vec::new()));
    // Only the encoder visits deleted entries.
    let note = |namespace, name: &[u8]| {
        let kind = KINDS.into_iter().find(|it| it.1 == namespace && is_copied(namespace, name));
        names.borrow_mut().extend(kind.map(|kind| (kind, name.to_vec())));
        false
    };
    catalog.encode_some(note, &mut Vec::new());
    let mut entries = Vec::from_iter(names.take().into_iter().map(|((kind, namespace), name)| {
        let value = match namespace {
            Namespace::Users => revocation::portable_value(catalog, &name),
            _ => catalog.get(namespace, &name).map(|value| value.to_vec()),
        };
        [kind.into(), name, value.unwrap_or_default()]
    }));
    let origin = call.worker.replica.data_origin().name();
    entries.push([ORIGIN.into(), DataOrigin::ENTRY.into(), origin.into()]);
    let mut reply = call.reply();
    reply.array(entries.len() * 3);
    entries.iter().flatten().for_each(|field| reply.bulk(field));
    Ok(Flow::Continue)
}

pub(super) fn import(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    check_permission(call)?;
    let [token, kind, name, value] = [2, 3, 4, 5].map(|at| call.args.get(at).to_vec());
    let found = KINDS.into_iter().find(|it| it.0.as_bytes() == kind && is_copied(it.1, &name));
    let is_origin = kind == ORIGIN.as_bytes() && name == DataOrigin::ENTRY;
    let found = found.or(is_origin.then_some((ORIGIN, Namespace::Policies)));
    let found = found.or((kind == FEED.as_bytes()).then_some((FEED, Namespace::Changes)));
    let (_, namespace) = found.ok_or(CommandError::Syntax)?;
    let plan = |node: &Node| {
        super::owned_import(&node.replica, &token)?;
        Ok(vec![Change { name, value: (!value.is_empty()).then_some(value) }])
    };
    call.change_catalog_and_reply(namespace, plan, |_, reply| reply.ok())
}
