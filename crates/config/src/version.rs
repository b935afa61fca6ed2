//! Which release this is, and which one of Redis clients may take it for.

/// The server name in HELLO. Clients and tools expect `redis`.
pub const SERVER: &str = "redis";

/// The release of Redis whose commands and replies ours follow; clients choose what they use by it.
pub const REDIS_VERSION: &str = "7.2.4";

/// Our own release.
pub const TREFOIL_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The abbreviated commit of this build, with `-dirty` if the tree was modified. It comes from `TREFOIL_GIT_COMMIT` at
/// compile time; without that it is zeros, as in a Redis built from a source archive.
pub const GIT_COMMIT: &str = match option_env!("TREFOIL_GIT_COMMIT") {
    Some(commit) => commit,
    None => "00000000",
};
