//! The registry of data types beyond the five classic ones.
//!
//! The log, snapshots, merging, repair and slot moves see a value of such a type as a map from
//! element names to element values. A type implements [`DataType`] and [`Elements`] in its own
//! folder, and has one line in `registry!` below. docs/adding-a-data-type.md lists the steps.

mod cache;
mod data_type;
pub mod document;
pub mod json;
pub mod stream;

use std::ops::Deref;

pub use cache::{CacheSlot, Caches};
pub use data_type::{
    DataType, ElementEdit, Elements, Garbage, MergeRule, Typed, Visit, VisitHidden,
};

macro_rules! registry {
    ($($(#[$doc:meta])* $name:ident = $number:literal => $data_type:path,)*) => {
        /// A registered data type. It dereferences to its [`DataType`].
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[repr(u8)]
        pub enum Registered {
            $($(#[$doc])* $name = $number,)*
        }

        impl Registered {
            /// All types, in the order of their numbers.
            pub const ALL: &[Registered] = &[$(Registered::$name,)*];

            /// The type that has this number in the log and in snapshots.
            #[inline]
            #[must_use]
            pub fn of_number(number: u8) -> Option<Registered> {
                match number {
                    $($number => Some(Registered::$name),)*
                    _ => None,
                }
            }
        }

        impl Deref for Registered {
            type Target = dyn DataType;

            fn deref(&self) -> &Self::Target {
                match self {
                    $(Registered::$name => &$data_type,)*
                }
            }
        }
    };
}

registry! {
    /// Entries in the order of their ids, with consumer groups.
    Stream = 5 => stream::StreamType,
    /// A collaborative document, as Yjs updates.
    Document = 6 => document::DocumentType,
    /// A JSON document, as written values and their edits.
    Json = 7 => json::JsonType,
}
