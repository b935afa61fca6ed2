//! The calls for which each system has its own equivalent. Leases and crash recovery depend on
//! some of them, so there is no fallback for other systems.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "macos")]
pub use macos::*;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Trefoil builds only for Linux and macOS");
