//! Encoders and decoders for the protocols that clients and other nodes speak.
//!
//! The crate is sans-IO: it reads no socket, clock or configuration. Parsers take a slice and
//! return how much of it they consumed. Writers append to a buffer that the caller sends. The crate
//! does not interpret commands. The blocking [`resp::client::Client`] works on a stream that the
//! caller supplies. [`refusal`] defines the error replies that programs act on.
//!
//! Invariants:
//! * No input causes a panic, and a declared length alone never reserves memory for that length.
//! * In steady state, a command needs no allocation.
//! * The same bytes give the same frames, however they were split into reads.

#![forbid(unsafe_code)]

pub mod address;
mod args;
pub mod mux;
pub mod peer;
pub mod refusal;
pub mod resp;

pub use args::{Args, ArgsIter, Span};
