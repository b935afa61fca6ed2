//! Tests of the log, snapshot and control log files through the crate's public interface.

mod attachment;
mod control_crash;
mod control_decoding;
mod control_faults;
mod control_fixture;
mod control_golden;
mod copies;
mod fixture;
mod fs_disk;
mod golden;
mod growth;
mod invariants;
mod log_crash;
mod log_decoding;
mod log_faults;
mod reseed;
mod snapshot;
mod tail_reader;
mod truncation;
