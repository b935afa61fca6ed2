//! Commands: how one is declared, and the families that work on data.
//!
//! A command is declared beside its code: a [`Spec`] (what COMMAND INFO and COMMAND DOCS say, and
//! what the dispatcher checks), then the function. A handler sees its arguments, a transaction and a
//! reply; it cannot reach a lock, the log, a clock or a socket. Commands about connections and the
//! server are declared the same way where those things are, in the node.
//!
//! Adding a family is adding a file to `families/` and its commands to [`families::all`].
//! A new data type goes in [`types`] instead.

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
mod numbers;
mod part;
mod pick;
pub mod rdb;
mod rdb_format;
mod scan;
mod spec;
#[cfg(test)]
mod testing;
pub mod types;
mod wait;
mod words;

pub use call::{Call, DataHandler};
pub use error::CommandError;
pub use families::{Migrate, dumped, encoding_of};
pub use fingerprint::Fingerprint;
pub use glob::glob_match;
pub use hold::Hold;
pub use numbers::{parse_f64, parse_i64, parse_u64};
pub use spec::{
    Access, Arg, ArgKind, Command, Events, Flags, Form, Group, KeySpec, LocateKeys, Spec,
};
pub use wait::Wait;
pub use words::Words;
