//! Finds the end of a value without interpreting it, so that a file can be read past an invalid
//! one.

use super::input::Input;
use super::{form, module};

const ID_LEN: usize = 16;
const NUMBER_LEN: usize = 8;

/// Returns `None` if the form is unknown, or if the lengths themselves are invalid.
pub(crate) fn value(form: u8, input: &mut Input<'_>) -> Option<()> {
    match form {
        form::STRING
        | form::HASH_ZIPMAP
        | form::LIST_ZIPLIST
        | form::SET_INTSET
        | form::SORTED_SET_ZIPLIST
        | form::HASH_ZIPLIST
        | form::HASH_LISTPACK
        | form::SORTED_SET_LISTPACK
        | form::SET_LISTPACK => input.skip_string(),
        form::LIST | form::SET | form::LIST_ZIPLISTS => each(input, Input::skip_string),
        form::HASH => each(input, pair),
        form::LIST_LISTPACKS => {
            each(input, |input| input.count().and_then(|_| input.skip_string()))
        }
        form::SORTED_SET => {
            each(input, |input| input.skip_string().and_then(|()| bytes(input, NUMBER_LEN)))
        }
        form::SORTED_SET_TEXT => each(input, |input| {
            input.skip_string()?;
            let len = input.byte()?;
            bytes(input, if len < 253 { len.into() } else { 0 })
        }),
        form::HASH_DEADLINES => {
            each(input, |input| pair(input).and_then(|()| bytes(input, NUMBER_LEN)))
        }
        form::HASH_LIFETIMES => {
            bytes(input, NUMBER_LEN)?;
            each(input, |input| input.count().and_then(|_| pair(input)))
        }
        form::HASH_LISTPACK_DEADLINES => {
            bytes(input, NUMBER_LEN).and_then(|()| input.skip_string())
        }
        form::STREAM
        | form::STREAM_COUNTED
        | form::STREAM_ACTIVE
        | form::STREAM_PRODUCERS
        | form::STREAM_RELEASED => stream(form, input),
        form::MODULE => input.count().and_then(|_| module::skip_fields(input)),
        _ => None,
    }
}

fn stream(form: u8, input: &mut Input<'_>) -> Option<()> {
    each(input, pair)?;
    input.skip_counts(if form >= form::STREAM_COUNTED { 8 } else { 3 })?;
    each(input, |input| group(form, input))?;
    if form >= form::STREAM_PRODUCERS {
        producers(input)?;
    }
    Some(())
}

fn group(form: u8, input: &mut Input<'_>) -> Option<()> {
    input.skip_string()?;
    input.skip_counts(if form >= form::STREAM_COUNTED { 3 } else { 2 })?;
    each(input, |input| bytes(input, ID_LEN + NUMBER_LEN).and_then(|()| input.skip_counts(1)))?;
    each(input, |input| {
        input.skip_string()?;
        bytes(input, if form >= form::STREAM_ACTIVE { 2 * NUMBER_LEN } else { NUMBER_LEN })?;
        each(input, |input| bytes(input, ID_LEN))
    })?;
    if form >= form::STREAM_RELEASED {
        each(input, |input| bytes(input, ID_LEN))?;
    }
    Some(())
}

/// Skips the deduplication state of XADD IDMP: two limits, each producer's recent ids, two
/// counters.
pub(crate) fn producers(input: &mut Input<'_>) -> Option<()> {
    input.skip_counts(2)?;
    each(input, |input| {
        input.skip_string()?;
        each(input, |input| input.skip_string().and_then(|()| input.skip_counts(2)))
    })?;
    input.skip_counts(2)
}

fn each<'p>(input: &mut Input<'p>, element: impl Fn(&mut Input<'p>) -> Option<()>) -> Option<()> {
    (0..input.count()?).try_for_each(|_| element(input))
}

fn pair(input: &mut Input<'_>) -> Option<()> {
    input.skip_string()?;
    input.skip_string()
}

fn bytes(input: &mut Input<'_>, len: usize) -> Option<()> {
    input.take(len).map(drop)
}
