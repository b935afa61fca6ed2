//! Command declarations, and the handlers of all commands that operate on data.
//!
//! Each command is declared next to its code: first a [`Spec`], which supplies COMMAND INFO,
//! COMMAND DOCS and the dispatcher's checks, then the handler. A handler receives its arguments, a
//! transaction and a reply writer. It has no access to locks, the log, clocks or sockets.
//! Connection and server commands are declared in the same way in the node crate, which owns those
//! resources.
//!
//! To add a command family, add a file to `families/` and list its commands in [`families::all`]. A
//! new data type goes in [`types`] instead.

#![forbid(unsafe_code)]

mod call;
pub mod changes;
mod deadline;
mod error;
mod extended;
pub mod families;
mod feed;
mod fingerprint;
mod flag_sets;
mod glob;
mod help;
mod hold;
mod index_range;
mod key_access;
mod numbers;
mod properties;
pub mod rdb;
mod rdb_format;
mod sampling;
mod scan;
mod spec;
#[cfg(test)]
mod testing;
mod timeout;
pub mod types;
mod wait;
mod words;

pub use call::{Call, DataHandler};
pub use error::CommandError;
pub use families::{Migrate, dumped, dumped_with, encoding_of};
pub use fingerprint::Fingerprint;
pub use glob::glob_match;
pub use hold::Hold;
pub use key_access::key_accesses;
pub use numbers::{parse_f64, parse_i64, parse_u64};
pub use properties::{
    AclExemption, Availability, ChannelUse, Conditional, RouteClass, Traits, WriteKind, Writes,
};
pub use spec::{
    Access, Arg, ArgKind, Command, Events, Flags, Form, Group, KeySpec, LocateKeys, Spec,
};
pub use timeout::Timeout;
pub use wait::Wait;
pub use words::Words;
