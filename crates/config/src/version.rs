//! Trefoil's version, and the Redis version that it reports to clients.

/// The server name in HELLO. Clients and tools expect `redis`.
pub const SERVER: &str = "redis";

/// The default of `reported-redis-version`: the newest Redis release whose commands Trefoil has.
/// Clients choose features by it, and expect search, time series and vector sets from 8.0 on.
pub const REDIS_VERSION: &str = "7.4.0";

/// Validates a Redis version. Each part is one byte of Lua's `REDIS_VERSION_NUM`.
pub(crate) fn check_redis_version(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    let parts = || text.split(|&byte| byte == b'.');
    let is_byte = |part| matches!(trefoil_commands::parse_i64(part), Some(0..=255));
    if parts().count() == 3 && parts().all(is_byte) {
        Ok(text.to_vec())
    } else {
        Err("argument must be three numbers from 0 to 255, such as 7.2.4")
    }
}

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
