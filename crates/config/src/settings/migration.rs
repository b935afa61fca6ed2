//! Settings for migrating from Redis or Valkey.

use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};

/// Whether saves write an RDB file, and for which server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveRdb {
    /// Only if the node has taken over from a Redis server.
    Auto,
    /// Never.
    No,
    /// Always, with hash field expiry in Redis's format.
    Redis,
    /// Always, with hash field expiry in Valkey's format.
    Valkey,
}

impl SaveRdb {
    pub(crate) const NAMES: &[&str] = &["auto", "no", "redis", "valkey"];
    const ALL: [SaveRdb; 4] = [SaveRdb::Auto, SaveRdb::No, SaveRdb::Redis, SaveRdb::Valkey];
}

/// The files that a first start loads, and the connection to a Redis source.
pub struct MigrationSettings {
    /// The name of the RDB file.
    pub dbfilename: RwLock<Vec<u8>>,
    /// The name of the AOF, and the stem of its manifest.
    pub appendfilename: RwLock<Vec<u8>>,
    /// The directory of a multi-part AOF.
    pub appenddirname: RwLock<Vec<u8>>,
    /// Whether an AOF may end inside a command. It counts only if it was given.
    pub aof_load_truncated: AtomicBool,
    /// Whether unsupported keys and commands are left out.
    pub skip_unsupported: AtomicBool,
    /// The keys that are left out, separated by spaces.
    pub skip_keys: RwLock<Vec<u8>>,
    /// Whether a cutover may leave a part of the source's keys behind.
    pub allows_incomplete_cutover: AtomicBool,
    /// The index of a [`SaveRdb`].
    pub(crate) save_rdb: AtomicU8,
    /// The password for the source, if it differs from `masterauth`.
    pub source_auth: RwLock<Vec<u8>>,
    /// The user for `source_auth`.
    pub source_user: RwLock<Vec<u8>>,
    /// Whether the connection to the source uses TLS.
    pub tls: AtomicBool,
}

impl MigrationSettings {
    /// The parameter `save-rdb`.
    #[must_use]
    pub fn save_rdb(&self) -> SaveRdb {
        SaveRdb::ALL[usize::from(self.save_rdb.load(Relaxed))]
    }
}

impl Default for MigrationSettings {
    fn default() -> MigrationSettings {
        MigrationSettings {
            dbfilename: RwLock::new("dump.rdb".into()),
            appendfilename: RwLock::new("appendonly.aof".into()),
            appenddirname: RwLock::new("appendonlydir".into()),
            aof_load_truncated: AtomicBool::new(true),
            skip_unsupported: AtomicBool::new(false),
            skip_keys: RwLock::default(),
            allows_incomplete_cutover: AtomicBool::new(false),
            save_rdb: AtomicU8::new(0),
            source_auth: RwLock::default(),
            source_user: RwLock::default(),
            tls: AtomicBool::new(false),
        }
    }
}
