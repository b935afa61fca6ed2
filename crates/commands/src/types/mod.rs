//! The commands and external formats of each [registered data type](trefoil_store::types).
//!
//! A type implements [`TypeSpec`] in its own folder, and has one line in [`spec_of`].

mod document;
mod headroom;
mod json;
mod stream;
mod type_spec;

use trefoil_store::types::Registered;
use trefoil_wire::Args;

use crate::rdb_format::input::Input;
use crate::spec::{Flags, Spec};
pub use stream::{STREAM_TRIM, earlier_entry, idempotence_key, may_be_idempotent};
pub use type_spec::{Blocking, Draw, Quoting, RdbVersion, RedisCommands, TypeSpec};

/// The specification of a type.
#[must_use]
pub fn spec_of(data_type: Registered) -> &'static dyn TypeSpec {
    match data_type {
        Registered::Stream => &stream::StreamSpec,
        Registered::Document => &document::DocumentSpec,
        Registered::Json => &json::JsonSpec,
    }
}

/// The specifications of all types.
pub fn all() -> impl Iterator<Item = &'static dyn TypeSpec> {
    Registered::ALL.iter().copied().map(spec_of)
}

/// Whether a call may wait. The reads of registered types do so only if an option asks for it.
#[must_use]
pub fn may_block(spec: &Spec, args: Args<'_>) -> bool {
    spec.flags.has(Flags::BLOCKING)
        && blocking_of(spec).is_none_or(|blocking| (blocking.timeout_at)(args).is_some())
}

/// The indexes of a blocking read's `$` and `+` arguments, whose meaning depends on when it runs.
#[must_use]
pub fn relative_starts(spec: &Spec, args: Args<'_>) -> Vec<usize> {
    let blocking = spec.flags.has(Flags::READONLY).then(|| blocking_of(spec)).flatten();
    let starts = blocking.map_or(0..0, |blocking| (blocking.starts_at)(args));
    starts.filter(|&at| matches!(args.get(at), b"$" | b"+")).collect()
}

/// How a command waits, if it belongs to a registered type.
pub(crate) fn blocking_of(spec: &Spec) -> Option<Blocking> {
    let owner = all().find(|it| it.commands().iter().any(|command| command.spec.name == spec.name));
    owner.and_then(TypeSpec::blocking)
}

/// The type that reads the RDB value with this type byte at the start of `input`.
pub(crate) fn claimant(form: u8, input: &Input<'_>) -> Option<&'static dyn TypeSpec> {
    all().find(|spec| spec.claims_rdb(form, input))
}
