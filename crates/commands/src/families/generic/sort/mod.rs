//! SORT and SORT_RO: sort the elements of a list, set or sorted set, and optionally look up other
//! keys for each element.
//!
//! Without BY, GET and STORE, the command touches no other key and needs only the key's own stripe.
//! With those options, key names can be derived from the elements and are not known in advance, so
//! the command takes exclusive access to the keyspace.

mod options;
mod order;
mod pattern;

use std::ops::ControlFlow;

use trefoil_store::Kind;
use trefoil_store::collection::Direction;
use trefoil_store::txn::{Budget, Kept, Txn};

use super::KEY;
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::set::IntsetOrder;
use crate::families::{READS, STORES};
use crate::properties::Traits;
use crate::spec::{Access, Arg, ArgKind, Command, Events, Flags, Form, KeySpec, Spec};
use crate::words::Words;

use options::Options;
pub(crate) use options::sort_destination;
use order::in_order;

/// The flags that both commands report in all forms.
const SHOWN: Flags = Flags::MOVABLE_KEYS.with(Flags::ELEMENTS).with(Flags::DANGEROUS);

/// The form that accesses only the source key.
const OF_ONE_KEY: Form = Form { without: &["BY", "GET", "STORE"], flags: READS.with(SHOWN) };
/// The form that may read other keys but writes none.
const READING: Form = Form { without: &["STORE"], flags: READS.with(SHOWN).with(Flags::EXCLUSIVE) };

const BASE: Spec = Spec {
    arity: -2,
    keys: &[KeySpec::one(1, Access::Read)],
    complexity: "O(N+M*log(M)), N the number of elements, M of those that are returned",
    ..Spec::BASE
};

const BY: Arg = Arg::optional("by-pattern", "BY", ArgKind::Pattern);
const LIMIT: Arg = Arg::optional(
    "limit",
    "LIMIT",
    ArgKind::Block(&[
        Arg::required("offset", ArgKind::Integer),
        Arg::required("count", ArgKind::Integer),
    ]),
);
const GET: Arg = Arg { multiple: true, ..Arg::optional("get-pattern", "GET", ArgKind::Pattern) };
const ORDER: Arg = Arg::optional(
    "order",
    "",
    ArgKind::OneOf(&[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]),
);
const ALPHA: Arg = Arg::optional("sorting", "ALPHA", ArgKind::PureToken);

pub(super) const SORT: Command<DataHandler> = Command::new(
    Spec {
        name: "sort",
        events: Some(|_| Events { change: "sortstore", removal: "" }),
        flags: STORES.with(SHOWN).with(Flags::EXCLUSIVE),
        unknown_keys: &[Access::Read, Access::Overwrite],
        forms: &[OF_ONE_KEY, READING],
        summary: "Sorts a list, set or sorted set, and returns or stores the result.",
        args: &[
            KEY,
            BY,
            LIMIT,
            GET,
            ORDER,
            ALPHA,
            Arg::optional("destination", "STORE", ArgKind::Key(2)),
        ],
        traits: Traits::KEY_PATTERNS,
        ..BASE
    },
    |call| sort(call, Storing::Allowed),
);

pub(super) const SORT_RO: Command<DataHandler> = Command::new(
    Spec {
        name: "sort_ro",
        flags: READING.flags,
        unknown_keys: &[Access::Read],
        forms: &[OF_ONE_KEY],
        since: "7.0.0",
        summary: "Read-only form of SORT.",
        args: &[KEY, BY, LIMIT, GET, ORDER, ALPHA],
        traits: Traits::KEY_PATTERNS,
        ..BASE
    },
    |call| sort(call, Storing::Refused),
);

/// Whether the command accepts the STORE option.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Storing {
    Allowed,
    Refused,
}

/// The working memory for sorting one element, in addition to its copy.
const SORT_KEY_BYTES: u64 = 64;
/// The elements are collected in a buffer that doubles, and are copied again to the result.
const SORT_COPIES: u64 = 3;

fn sort(call: &mut Call<'_, '_>, storing: Storing) -> Result<(), CommandError> {
    let options = Options::parse(call, storing)?;
    let key = call.key(1);
    let kept = call.txn.keep(&key)?;
    if kept.as_ref().is_some_and(|kept| matches!(kept.kind(), Kind::Hash | Kind::Other(_))) {
        return Err(CommandError::WrongType);
    }
    call.hold.writes(kept.as_ref().map_or(0, Kept::len))?;
    let mut budget =
        if options.store.is_some() { call.txn.budget() } else { call.txn.read_budget() };
    let working = |it: &Kept| SORT_COPIES * it.memory() as u64 + it.len() * SORT_KEY_BYTES;
    budget.add_bytes(kept.as_ref().map_or(0, working));
    budget.check()?;
    let elements = kept.as_ref().map(|kept| elements(call.txn, kept)).unwrap_or_default();
    let is_set = kept.is_some_and(|kept| kept.kind() == Kind::Set);
    let elements = in_order(call.txn, &elements, is_set, &options)?;
    match options.store {
        None => show(call, &elements, &options),
        Some(at) => store(call, at, &elements, &options, budget),
    }
}

/// Copies all elements. Lists and sorted sets keep their order.
fn elements(txn: &Txn<'_>, kept: &Kept) -> Words {
    let mut elements = Words::default();
    if let Some(list) = kept.list(txn) {
        list.walk(Direction::Forward, 0, |value| {
            elements.push(value);
            ControlFlow::Continue(())
        });
    } else if let Some(sorted) = kept.sorted(txn) {
        sorted.walk(Direction::Forward, 0, |ranked| {
            elements.push(ranked.member);
            ControlFlow::Continue(())
        });
    } else if let Some(set) = kept.table(txn) {
        IntsetOrder::new(txn).for_each(set, |member| elements.push(member));
    }
    elements
}

fn show(
    call: &mut Call<'_, '_>,
    elements: &[&[u8]],
    options: &Options<'_>,
) -> Result<(), CommandError> {
    call.out.array(elements.len() * options.gets.len().max(1));
    for element in elements {
        if options.gets.is_empty() {
            call.out.bulk(element);
        }
        for pattern in &options.gets {
            match pattern.look_up(call.txn, element) {
                Some(value) => call.out.bulk(&value),
                None => call.out.null(),
            }
            // Many patterns may resolve to the same large value, so check the reply's size each
            // time.
            call.out.buf.check_len()?;
        }
    }
    Ok(())
}

/// Stores the result as a list under the key at argument `at`. A null becomes an empty string.
fn store(
    call: &mut Call<'_, '_>,
    at: usize,
    elements: &[&[u8]],
    options: &Options<'_>,
    mut budget: Budget,
) -> Result<(), CommandError> {
    let mut words = Words::default();
    for element in elements {
        if options.gets.is_empty() && budget.add_element(element.len()) {
            words.push(element);
        }
        for pattern in &options.gets {
            let word = pattern.look_up(call.txn, element).unwrap_or_default();
            budget.add_element(word.len());
            budget.check()?;
            words.push(&word);
            // Many patterns may resolve to the same large value, so check the total size each time.
            call.txn.check_room([words.bytes_len()])?;
        }
    }
    call.txn.check_room(words.iter().map(<[u8]>::len))?;
    call.txn.reserve(budget)?;
    let to = call.key(at);
    call.txn.delete(&to);
    call.txn.edit_list(&to)?.fill(words.iter());
    call.out.integer(words.len() as i64);
    Ok(())
}

#[cfg(test)]
mod tests;
