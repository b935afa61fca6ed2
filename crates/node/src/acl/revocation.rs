//! The time at which a user's document tokens were last revoked (docs/formats/record.md).
//!
//! It has a catalog entry of its own beside the user's. It therefore outlives the user, works for
//! users of an ACL file, and cannot be overwritten by a concurrent ACL SETUSER.

use std::collections::BTreeMap;

use trefoil_replica::Replica;
use trefoil_store::catalog::{Catalog, Change, Namespace::Users};

/// A user's name has no space.
const PREFIX: &[u8] = b"revoked ";

/// Whether an entry of the users' namespace is a revocation instead of a user.
#[must_use]
pub fn is_entry(name: &[u8]) -> bool {
    name.starts_with(PREFIX)
}

fn entry_of(user: &[u8]) -> Vec<u8> {
    [PREFIX, user].concat()
}

/// The Unix milliseconds of the user's last revocation, if there was one.
pub(super) fn last_ms(catalog: &Catalog, user: &[u8]) -> Option<u64> {
    let name = entry_of(user);
    let written_ms = catalog.dot(Users, &name)?.stamp.millis();
    let value = catalog.get(Users, &name).and_then(|value| value.first_chunk().copied());
    Some(value.map_or(written_ms, u64::from_le_bytes))
}

/// The value with which another cluster stores an entry of the users' namespace. The tombstone of a
/// revocation has its time in its dot, which cannot be copied.
#[must_use]
pub fn portable_value(catalog: &Catalog, name: &[u8]) -> Option<Vec<u8>> {
    match name.strip_prefix(PREFIX) {
        Some(user) => last_ms(catalog, user).map(|at_ms| at_ms.to_le_bytes().to_vec()),
        None => catalog.get(Users, name).map(|value| value.to_vec()),
    }
}

/// The change that revokes a user's tokens. Its time is later than that of earlier revocations,
/// even if another node's clock was ahead.
#[must_use]
pub fn revoke(replica: &Replica, user: &[u8], now_ms: u64) -> Change {
    let (catalog, name) = (replica.keyspace.catalog(), entry_of(user));
    let written_ms = catalog.dot(Users, &name).map(|dot| dot.stamp.millis());
    let previous_ms = last_ms(catalog, user).max(written_ms).unwrap_or(0);
    let at_ms = now_ms.max(previous_ms.saturating_add(1));
    Change { name, value: Some(at_ms.to_le_bytes().to_vec()) }
}

/// The revocations that go with a change of users: for those that it deletes, and for reused names
/// that an older release deleted without one.
#[must_use]
pub fn implied_by(replica: &Replica, changes: &[Change], now_ms: u64) -> Vec<Change> {
    let catalog = replica.keyspace.catalog();
    let is_overdue = |user: &[u8]| {
        catalog.get(Users, user).is_none()
            && catalog.dot(Users, user) > catalog.dot(Users, &entry_of(user))
    };
    let last: BTreeMap<_, _> = changes.iter().map(|it| (&it.name, it)).collect();
    let revoked = last.into_values().filter(|it| it.value.is_none() || is_overdue(&it.name));
    revoked.map(|it| revoke(replica, &it.name, now_ms)).collect()
}
