//! The commands with which `trefoil migrate` compares and copies keys between clusters.

use trefoil_store::internal_keys::is_checkpoint_key;
use trefoil_store::once::is_reply_key;
use trefoil_store::txn::{Deadline, Txn};
use trefoil_store::{Item, Key};

use super::KEY;
use super::dump::{ELEMENT_LEN, put_value, value_of};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, STORES};
use crate::hold::Hold;
use crate::properties::Traits;
use crate::rdb::{KeyCopy, Value};
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec};
use crate::types::spec_of;

const INTERNAL: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_MULTI);

const READING: Spec = Spec {
    arity: 2,
    flags: READS.with(INTERNAL),
    keys: &[KeySpec::one(1, Access::Read)],
    since: "7.2.0",
    complexity: "O(N*log(N)) in the number of elements",
    args: &[KEY],
    traits: Traits::MIGRATION,
    ..Spec::BASE
};

pub(super) const DIGEST: Command<DataHandler> = Command::new(
    Spec {
        name: "migration.digest",
        summary: "Internal: returns a digest of a key that is the same in every replication mode.",
        ..READING
    },
    digest,
);

fn digest(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    match copy_of(call.txn, &key, call.hold)? {
        Some(copy) => call.out.bulk(copy.digest().as_bytes()),
        None => call.out.null(),
    }
    Ok(())
}

pub(super) const DUMP: Command<DataHandler> = Command::new(
    Spec {
        name: "migration.dump",
        summary: "Internal: serializes a key for MIGRATION.RESTORE.",
        tips: &["nondeterministic_output"],
        ..READING
    },
    dump,
);

fn dump(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let Some(copy) = copy_of(call.txn, &key, call.hold)? else {
        call.out.null();
        return Ok(());
    };
    call.out.array(3);
    call.out.bulk(&copy.encode());
    call.out.bulk(copy.digest().as_bytes());
    call.out.integer(copy.earliest_deadline().map_or(-1, u64::cast_signed));
    Ok(())
}

/// Reads a key without the parts that have expired, whether or not they are deleted yet.
fn copy_of<'t>(
    txn: &'t mut Txn<'_>,
    key: &Key<'_>,
    hold: Hold,
) -> Result<Option<KeyCopy<'t>>, CommandError> {
    let now_ms = txn.now_ms();
    let is_live = |deadline: Option<u64>| deadline.is_none_or(|it| it > now_ms);
    let meta = txn.peek(key).filter(|it| is_live(it.deadline) && !is_cluster_state(key.bytes()));
    let Some(meta) = meta else { return Ok(None) };
    hold.scans(meta.memory)?;
    let item = txn.peek_item(key).ok().flatten().map_or(Item::PLAIN, |view| view.item);
    let value = value_of(txn, key, hold)?;
    Ok(value.and_then(|value| KeyCopy { value, deadline: meta.deadline, item }.live_at(now_ms)))
}

/// Whether a key has no meaning in another cluster: a slot's checkpoint names this cluster's logs,
/// and a [reservation](trefoil_store::reservation) one of its primaries.
fn is_cluster_state(key: &[u8]) -> bool {
    is_checkpoint_key(key) || (is_reply_key(key) && key.ends_with(b":reserved"))
}

pub(super) const RESTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "migration.restore",
        event: "restore",
        arity: 4,
        flags: STORES.with(INTERNAL),
        keys: &[KeySpec::one(1, Access::Overwrite)],
        summary: "Internal: replaces a key with a payload of MIGRATION.DUMP, or deletes it.",
        args: &[
            KEY,
            Arg::required("token", ArgKind::String),
            Arg::required("payload", ArgKind::String),
        ],
        is_secret: |_, at| at == 2,
        ..READING
    },
    restore,
);

const MALFORMED: CommandError =
    CommandError::Other("ERR the payload is not from MIGRATION.DUMP, or is from a newer release");

/// Routing has checked the token.
fn restore(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, payload) = (call.key(1), call.arg(3));
    call.hold.scans(payload.len())?;
    let mut budget = call.txn.budget();
    let copy = (!payload.is_empty()).then(|| KeyCopy::decode(payload).ok_or(MALFORMED));
    let now_ms = call.txn.expiry_ms();
    match copy.transpose()?.filter(|copy| copy.deadline.is_none_or(|it| it > now_ms)) {
        Some(copy) => {
            if !matches!(copy.value, Value::String(_)) {
                call.hold.writes(payload.len() as u64 / ELEMENT_LEN)?;
            }
            call.txn.check_room(copy.value.lens())?;
            copy.value.lens().for_each(|len| _ = budget.add_element(len));
            call.txn.reserve(budget)?;
            replace(call.txn, &key, &copy)?;
        }
        None => _ = call.txn.delete(&key),
    }
    call.out.ok();
    Ok(())
}

fn replace(txn: &mut Txn<'_>, key: &Key<'_>, copy: &KeyCopy<'_>) -> Result<(), CommandError> {
    let &KeyCopy { ref value, deadline, item } = copy;
    txn.delete(key);
    match value {
        Value::String(bytes) if item != Item::PLAIN => {
            txn.put_item(key, bytes, item, deadline.map_or(Deadline::None, Deadline::At));
        }
        Value::Other(other) => {
            spec_of(other.data_type()).restore_migrated(txn, key, &**other)?;
            if deadline.is_some() {
                txn.set_deadline(key, deadline);
            }
        }
        _ => put_value(txn, key, value, deadline)?,
    }
    Ok(())
}
