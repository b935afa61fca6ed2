//! Trefoil's version, and the Redis version that it reports to clients.

/// The server name in HELLO. Clients and tools expect `redis`.
pub const SERVER: &str = "redis";

/// The Redis release whose commands and replies Trefoil follows. Clients choose features by it.
pub const REDIS_VERSION: &str = "7.2.4";

/// Trefoil's own version.
pub const TREFOIL_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The abbreviated commit of this build, with `-dirty` if the tree was modified. It comes from
/// `TREFOIL_GIT_COMMIT` at compile time; without that it is zeros, as in a Redis built from a
/// source archive.
pub const GIT_COMMIT: &str = match option_env!("TREFOIL_GIT_COMMIT") {
    Some(commit) => commit,
    None => "00000000",
};

/// Whether the compiler has optimized this build. `cargo run` without `--release` has not.
pub const IS_OPTIMIZED: bool = !matches!(env!("TREFOIL_OPT_LEVEL").as_bytes(), b"0");

/// The advice of an unoptimized node, in its log and in INFO.
pub const UNOPTIMIZED_ADVICE: &str =
    "for real use, run `cargo run --release` or `cargo install --locked --path crates/cli`";
