//! Settings for migrating from Redis or Valkey.

use std::sync::RwLock;
use std::sync::atomic::AtomicBool;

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
    /// The password for the source, if it differs from `masterauth`.
    pub source_auth: RwLock<Vec<u8>>,
    /// The user for `source_auth`.
    pub source_user: RwLock<Vec<u8>>,
    /// Whether the connection to the source uses TLS.
    pub tls: AtomicBool,
}

impl Default for MigrationSettings {
    fn default() -> MigrationSettings {
        MigrationSettings {
            dbfilename: RwLock::new("dump.rdb".into()),
            appendfilename: RwLock::new("appendonly.aof".into()),
            appenddirname: RwLock::new("appendonlydir".into()),
            aof_load_truncated: AtomicBool::new(true),
            skip_unsupported: AtomicBool::new(false),
            source_auth: RwLock::default(),
            source_user: RwLock::default(),
            tls: AtomicBool::new(false),
        }
    }
}
