//! The operating system calls that differ between Linux and macOS. See ADR 71.
//!
//! * `native` has the calls for which each system has its own equivalent.
//! * `linux` has those that only Linux offers, and `portable` has a fallback for each. The feature
//!   `portable` selects the fallbacks on Linux too, and the unit tests always run both.

pub mod cgroup;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod native;
#[cfg(any(test, feature = "portable", not(target_os = "linux")))]
#[cfg_attr(test, allow(dead_code, unreachable_pub))]
mod portable;
pub mod sample;
#[cfg(test)]
mod tests;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
pub use native::*;
#[cfg(any(feature = "portable", not(target_os = "linux")))]
pub use portable::*;

/// CPU time, in seconds.
#[derive(Clone, Copy, Default)]
pub struct CpuTime {
    /// System time of this process.
    pub system: f64,
    /// User time of this process.
    pub user: f64,
    /// System time of child processes.
    pub system_children: f64,
    /// User time of child processes.
    pub user_children: f64,
}

/// The kernel's name and release, and the processor's architecture.
pub fn kernel() -> String {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    format!("{} {release} {}", std::env::consts::OS, std::env::consts::ARCH)
}
