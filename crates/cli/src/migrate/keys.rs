//! Lists keys, and writes their copies to the target. Every copy is read back and verified.

use std::collections::BTreeSet;

use anyhow::{Context as _, Error, Result, bail, ensure};
use trefoil_migrate::quoted;
use trefoil_wire::resp::client::{Value, encode_command};

use super::cluster::{Cluster, Member, Temporary};

pub(super) const BATCH_KEYS: usize = 1_000;
/// Values are sent on once this many bytes have arrived.
const REQUEST_BYTES: usize = 1 << 20;
/// A copy can merge with a late write of an earlier attempt, and is then repeated.
const COPIES_MAX: u32 = 3;
const TARGET_FULL: &str = "the target has too little memory, and evicts nothing before the \
    cutover; raise its maxmemory with `trefoil config set`, and repeat this command";

pub(super) type Key = Vec<u8>;

/// A key as MIGRATION.DUMP describes it.
pub(super) struct Dump {
    pub(super) payload: Vec<u8>,
    pub(super) digest: Value,
    /// When the key or the first of its fields expires.
    pub(super) deadline: Option<u64>,
}

impl Dump {
    pub(super) const ABSENT: Dump =
        Dump { payload: Vec::new(), digest: Value::Null, deadline: None };

    pub(super) fn parse(reply: Value) -> Result<Dump> {
        let Value::Array(parts) = reply else {
            ensure!(reply == Value::Null, "invalid reply to MIGRATION.DUMP");
            return Ok(Dump::ABSENT);
        };
        let Ok([Value::Bulk(payload), digest, Value::Integer(deadline)]) =
            <[_; 3]>::try_from(parts)
        else {
            bail!("invalid reply to MIGRATION.DUMP")
        };
        Ok(Dump { payload, digest, deadline: u64::try_from(deadline).ok() })
    }
}

/// Replaces keys in the target's selected database. In each round, `dump` gets the keys that
/// remain, with each index in turn.
pub(super) fn restore(
    target: &mut Cluster,
    token: &str,
    db: u64,
    mut keys: Vec<Key>,
    mut dump: impl FnMut(&[Key], usize) -> Result<Dump>,
) -> Result<()> {
    for _ in 0..COPIES_MAX {
        keys = restore_once(target, token, db, keys, &mut dump)?;
    }
    let Some(key) = keys.first() else { return Ok(()) };
    target.confirm_ownership(token)?;
    bail!("{}: the copy differs from the original", failure(db, key))
}

/// Returns the keys whose copies differ.
fn restore_once(
    cluster: &mut Cluster,
    token: &str,
    db: u64,
    keys: Vec<Key>,
    dump: &mut impl FnMut(&[Key], usize) -> Result<Dump>,
) -> Result<Vec<Key>> {
    let target = cluster.entry();
    let (mut request, mut expected) = (Vec::new(), Vec::new());
    for (at, key) in keys.iter().enumerate() {
        let Dump { payload, digest, deadline } = dump(&keys, at).map_err(about(db, key))?;
        let limit = target.state().number("value-bytes-max").unwrap_or(u64::MAX);
        ensure!(
            payload.len() as u64 <= limit,
            "{}: it has {} bytes; raise proto-max-bulk-len and client-query-buffer-limit on the target",
            failure(db, key),
            payload.len()
        );
        encode_command(&mut request, &[b"MIGRATION.RESTORE", key, token.as_bytes(), &payload]);
        expected.push((digest, deadline));
        if request.len() >= REQUEST_BYTES {
            target.send(&std::mem::take(&mut request))?;
        }
    }
    target.send(&request)?;
    keys.iter().try_for_each(|key| target.receive().map(drop).map_err(about(db, key)))?;
    target.send(&for_each_key(b"MIGRATION.DIGEST", &keys))?;
    let mut differing = Vec::new();
    for (key, (digest, deadline)) in keys.into_iter().zip(expected) {
        if target.receive()? != digest {
            differing.push((key, deadline));
        }
    }
    if !differing.is_empty() {
        // The key or one of its fields may have expired in between.
        cluster.refresh()?;
        let now_ms = cluster.members.iter().filter_map(|it| it.state().number("time-ms")).max();
        differing.retain(|(_, deadline)| deadline.is_none() || *deadline > now_ms);
    }
    Ok(differing.into_iter().map(|(key, _)| key).collect())
}

/// Names the key in an error, unless the error is not about it.
pub(super) fn about(db: u64, key: &[u8]) -> impl FnOnce(Error) -> Error {
    move |error| match error.to_string() {
        text if text.contains("of the target replied: OOM") => error.context(TARGET_FULL),
        // A very large value can exceed a timeout or a buffer limit in every attempt.
        text if text.starts_with("cannot reach") => error.context(format!(
            "while copying {} (if this repeats, see --skip-key)",
            describe(db, key)
        )),
        text if text.contains("replied: MISCONF") || error.is::<Temporary>() => error,
        _ => error.context(failure(db, key)),
    }
}

pub(super) fn failure(db: u64, key: &[u8]) -> String {
    format!("cannot copy {} (see --skip-key)", describe(db, key))
}

pub(super) fn describe(db: u64, key: &[u8]) -> String {
    format!("key {} in database {db}", quoted(key))
}

pub(super) fn bytes(value: &Value) -> Result<Vec<u8>> {
    value.as_bytes().map(Vec::from).context("a reply has no string where one is expected")
}

pub(super) fn for_each_key(command: &[u8], keys: &[Key]) -> Vec<u8> {
    let mut request = Vec::new();
    keys.iter().for_each(|key| encode_command(&mut request, &[command, key]));
    request
}

/// Sends a command for each key, and returns the replies.
pub(super) fn ask_each(node: &mut Member, command: &[u8], keys: &[Key]) -> Result<Vec<Value>> {
    node.send(&for_each_key(command, keys))?;
    keys.iter().map(|_| node.receive()).collect()
}

/// Returns the keys that a node does not have.
pub(super) fn missing(node: &mut Member, keys: &[Key]) -> Result<Vec<Key>> {
    let replies = keys.iter().zip(ask_each(node, b"EXISTS", keys)?);
    Ok(replies.filter(|(_, it)| it.as_integer() == Some(0)).map(|(key, _)| key.clone()).collect())
}

/// The number of keys in the selected database.
pub(super) fn count(node: &mut Member) -> Result<u64> {
    Ok(node.ask(&["DBSIZE"])?.as_integer().context("invalid reply to DBSIZE")?.unsigned_abs())
}

/// Returns the next keys, and advances the cursor.
pub(super) fn scan(node: &mut Member, cursor: &mut Vec<u8>) -> Result<Vec<Key>> {
    let count = BATCH_KEYS.to_string();
    let reply = node.ask(&[&b"SCAN"[..], cursor, b"COUNT", count.as_bytes()])?;
    let Some([next, Value::Array(keys)]) = reply.as_elements() else {
        bail!("invalid reply to SCAN")
    };
    *cursor = bytes(next)?;
    // In order, keys of one home are together, so a pipeline rarely changes its region.
    Ok(keys.iter().map(bytes).collect::<Result<BTreeSet<_>>>()?.into_iter().collect())
}
