//! The file in which a witness keeps the cluster's ACL users (docs/formats/control.md).
//!
//! A witness has no log, so without this file a restart would bring revoked passwords back.

use std::io::{self, ErrorKind};

use trefoil_log::{Disk, DiskFile as _, mirror, read_full_at};
use trefoil_store::catalog::{Catalog, Namespace};

pub(crate) const FILE: &str = "witness.users";
/// The magic and the format version.
const HEADER: &[u8] = b"TREFOILU\x01";

fn encode(users: &[u8]) -> Vec<u8> {
    let mut bytes = [HEADER, users].concat();
    bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
    bytes
}

/// Stores the output of [`Catalog::encode_some`] for the users.
pub(crate) fn save<D: Disk>(disk: &D, users: &[u8]) -> io::Result<()> {
    mirror::write(disk, FILE, &encode(users))
}

/// Loads the stored users, if there are any, into the catalog.
///
/// # Errors
/// The file cannot be read or is damaged.
pub fn load<D: Disk>(disk: &D, catalog: &Catalog) -> io::Result<()> {
    let file = match disk.open(FILE) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    let mut bytes = vec![0; file.size()? as usize];
    read_full_at(&file, &mut bytes, 0)?;
    let users = bytes.get(HEADER.len()..bytes.len().saturating_sub(size_of::<u32>()));
    if users.is_some_and(|users| encode(users) == bytes && catalog.replace(Namespace::Users, users))
    {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{FILE} is damaged or from a newer release; remove it, and the witness fetches the users \
         from the leader again"
    )))
}

#[cfg(test)]
mod tests {
    use trefoil_log::FaultDisk;

    use super::*;

    /// Version 1, with the user `a` whose value is `x`.
    const VERSION_1: &[u8] = b"TREFOILU\x01\x20\x00\x08\x00\x01\x05\x00\x01a\x01x\xb3\xf6\x43\x56";

    #[test]
    fn version_1_is_read_and_any_damage_is_refused() {
        let read = |bytes: &[u8]| {
            let (disk, catalog) = (FaultDisk::new(), Catalog::default());
            mirror::write(&disk, FILE, bytes).expect("writable");
            load(&disk, &catalog).map(|()| catalog.get(Namespace::Users, b"a"))
        };
        assert_eq!(read(VERSION_1).expect("valid").as_deref(), Some(&b"x"[..]));
        for at in 0..VERSION_1.len() {
            let mut damaged = VERSION_1.to_vec();
            damaged[at] ^= 1;
            assert!(read(&damaged).is_err() && read(&VERSION_1[..at]).is_err(), "byte {at}");
        }
    }
}
