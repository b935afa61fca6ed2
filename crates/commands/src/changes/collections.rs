//! The feed operations of lists, sets, hashes and sorted sets.

use std::borrow::Cow;
use std::collections::BTreeSet;

use trefoil_store::Kind;
use trefoil_store::collection::{Content, Score, split_positioned};
use trefoil_store::record::{Edit, Edits};
use trefoil_wire::resp::format_double;

use crate::feed::{Detail, Feed, slices};

/// Describes a whole collection.
pub(super) fn value(content: Content<'_>, is_merged: bool, feed: &mut Feed<'_>) {
    let (mut words, mut positions) = (Vec::<Cow<'_, [u8]>>::new(), Vec::new());
    let mut expiring = Vec::new();
    for edit in Edit::of_content(content) {
        element_words(edit, is_merged, |word| words.push(word));
        match edit {
            Edit::Append(element) if is_merged => positions.push(hex(split_positioned(element).0)),
            Edit::SetUntil(..) => expiring.push(edit),
            _ => {}
        }
    }
    let words = slices(&words);
    let elements = ("elements", Detail::List(&words));
    if positions.is_empty() {
        feed.replace(&[elements]);
    } else {
        let positions = slices(&positions);
        feed.replace(&[elements, ("positions", Detail::List(&positions))]);
    }
    emit(expiring.into_iter(), is_merged, feed);
}

/// Emits the words of one element for the `elements` of `replace`.
pub(super) fn element_words<'e>(
    edit: Edit<'e>,
    is_merged: bool,
    mut out: impl FnMut(Cow<'e, [u8]>),
) {
    match edit {
        Edit::Append(element) if is_merged => out(split_positioned(element).1.into()),
        Edit::Append(word) | Edit::Add(word) => out(word.into()),
        Edit::Set(field, value) | Edit::SetUntil(field, value, _) => {
            out(field.into());
            out(value.into());
        }
        Edit::Score(member, score) => scored(score, member).into_iter().for_each(out),
        Edit::Insert(..) | Edit::Replace(..) | Edit::RemoveRange(..) | Edit::Remove(_) => {}
    }
}

/// Describes the edits of a collection.
///
/// Removals by name come last. Otherwise a consumer's copy could be empty in between, and Redis
/// would then delete the key with its expiry.
pub(super) fn edits(edits: Edits<'_>, is_merged: bool, feed: &mut Feed<'_>) {
    let is_removal = |edit: &Edit<'_>| matches!(edit, Edit::Remove(_));
    if edits.iter().is_sorted_by_key(|edit| is_removal(&edit)) {
        return emit(edits.iter(), is_merged, feed);
    }
    let mut removed = BTreeSet::new();
    for edit in edits.iter() {
        match edit {
            Edit::Remove(name) => _ = removed.insert(name),
            Edit::Append(element) | Edit::Insert(_, element) | Edit::Replace(_, element) => {
                removed.remove(split_positioned(element).0);
            }
            Edit::Add(name)
            | Edit::Set(name, _)
            | Edit::SetUntil(name, ..)
            | Edit::Score(name, _) => _ = removed.remove(name),
            Edit::RemoveRange(..) => {}
        }
    }
    let writes = edits.iter().filter(|edit| !is_removal(edit));
    emit(writes.chain(removed.into_iter().map(Edit::Remove)), is_merged, feed);
}

pub(super) fn emit<'e>(
    edits: impl Iterator<Item = Edit<'e>>,
    is_merged: bool,
    feed: &mut Feed<'_>,
) {
    let removal = match feed.kind {
        Kind::List => "ldel",
        Kind::Set => "srem",
        Kind::SortedSet => "zrem",
        _ => "hdel",
    };
    let index = |index| ("index", Detail::Number(index));
    let mut batch = feed.batch();
    for edit in edits {
        match edit {
            Edit::Append(element) | Edit::Insert(_, element) | Edit::Replace(_, element)
                if is_merged =>
            {
                let (position, value) = split_positioned(element);
                batch.add("lput", [hex(position), value.into()]);
            }
            Edit::Append(value) => batch.add("rpush", [value]),
            Edit::Insert(0, value) => batch.add("lpush", [value]),
            Edit::Insert(at, value) => {
                batch.emit("linsert", &[index(at), ("value", Detail::Bytes(value))]);
            }
            Edit::Replace(at, value) => {
                batch.emit("lset", &[index(at), ("value", Detail::Bytes(value))]);
            }
            Edit::RemoveRange(at, count) => {
                batch.emit("lremove", &[index(at), ("count", Detail::Number(count))]);
            }
            Edit::Add(member) => batch.add("sadd", [member]),
            Edit::Set(field, value) => batch.add("hset", [field, value]),
            Edit::SetUntil(field, value, at) => batch.add_until("hset", [field, value], Some(at)),
            Edit::Score(member, score) => batch.add("zadd", scored(score, member)),
            Edit::Remove(position) if removal == "ldel" => batch.add(removal, [hex(position)]),
            Edit::Remove(name) => batch.add(removal, [name]),
        }
    }
    batch.flush();
}

/// A list position as text, which clients that decode replies accept. It sorts like the bytes.
pub(super) fn hex(position: &[u8]) -> Cow<'static, [u8]> {
    hex::encode(position).into_bytes().into()
}

/// A member as ZADD takes it, with the score as ZSCORE prints it.
fn scored(score: Score, member: &[u8]) -> [Cow<'_, [u8]>; 2] {
    let mut digits = Vec::new();
    format_double(score.value(), &mut digits);
    [digits.into(), member.into()]
}
