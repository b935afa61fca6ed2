//! The building blocks of Redis's serialization: type bytes, lengths, strings and listpacks.

pub(crate) mod compressed;
pub(crate) mod form;
pub(crate) mod input;
pub(crate) mod listpack;
pub(crate) mod module;
pub(crate) mod skip;
pub(crate) mod string;
