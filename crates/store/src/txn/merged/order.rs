//! Marks the writes of ordered commands, and the locks that they grant; see [`Order`].

use trefoil_clock::Dot;

use super::Reach;
use super::claims::is_owner_name;
use super::defer::has_value;
use crate::crdt::names::{name_of, writes_only};
use crate::crdt::{DotMap, Order, Place};
use crate::entry::Entry;
use crate::internal_keys::is_internal_key;
use crate::item::Item;
use crate::key::Key;
use crate::record::codec::Table;
use crate::record::{Effect, Note};
use crate::txn::Txn;
use crate::types::Registered;

/// What is known about the order of an effect before its key's metadata is consulted.
pub(super) enum Ordering {
    Plain,
    Ordered,
    /// It replaces the value of this place.
    Replaces(Place),
    /// It replaces a string that has no deadline, and sets none.
    ReplacesLasting,
}

impl Ordering {
    /// The order of a write by the record `dot` to a key with this dot map.
    pub(super) fn resolve_in(&self, dots: &mut DotMap, dot: Dot) -> Order {
        let root = |dots: &mut DotMap, place: &Place| Some(dots.root(place));
        let order = self.resolve((dots, dot), root, |dots| Some(dots.has_deadline_write()));
        order.expect("a dot map has all answers")
    }

    /// `root` finds the root of a place's value, and `has_deadline_write` says whether the key's
    /// deadline has an unstable write. Either may lack the answer.
    pub(super) fn resolve<M>(
        &self,
        (meta, dot): (&mut M, Dot),
        root: impl Fn(&mut M, &Place) -> Option<Option<Dot>>,
        has_deadline_write: impl Fn(&mut M) -> Option<bool>,
    ) -> Option<Order> {
        let root = match self {
            Ordering::Plain => return Some(Order::Plain),
            Ordering::Ordered => None,
            Ordering::Replaces(place) => root(meta, place)?,
            // The write removes that PERSIST, so nothing would save it from a concurrent expiry.
            Ordering::ReplacesLasting if has_deadline_write(meta)? => None,
            Ordering::ReplacesLasting => root(meta, &Place::string())?,
        };
        Some(root.filter(|root| *root != dot).map_or(Order::Ordered, Order::Derived))
    }
}

/// The place of the value of an effect that is [derived](Order::Derived).
pub(super) fn derived_place(effect: &Effect<'_>) -> Option<Place> {
    let Effect::Edit { edits, .. } = *effect else { return Some(Place::string()) };
    let name = name_of(edits.iter().next()?)?;
    Some(Place::In(edits.kind(), name.into()))
}

impl Txn<'_> {
    /// Decides how a local effect merges. An ordered increment merges as its result, so this takes
    /// the increments out of `reach`.
    #[inline]
    pub(super) fn ordering_of(
        &self,
        key: &[u8],
        effect: &Effect<'_>,
        reach: &mut Reach<'_>,
    ) -> Ordering {
        if !self.writer.is_ordered || reach.patch.is_some() || is_internal_key(key) {
            return Ordering::Plain;
        }
        let ordering = match *effect {
            Effect::PutString { value, .. } if self.merges_as_sketch(value) => Ordering::Plain,
            Effect::PutString { deadline: None, .. } if reach.replaces_string => {
                Ordering::ReplacesLasting
            }
            Effect::PutString { .. } if !reach.is_narrow && !reach.replaces_string => {
                Ordering::Ordered
            }
            Effect::PutString { .. } | Effect::Append { .. } => Ordering::Replaces(Place::string()),
            // The elements of streams and documents have merge rules of their own.
            Effect::Edit { edits, .. }
                if edits.kind().registered().is_some_and(|it| it != Registered::Json) =>
            {
                return Ordering::Plain;
            }
            Effect::Edit { .. } => match reach.added {
                [only] if only.held.is_some() && writes_only(effect, &only.place) => {
                    Ordering::Replaces(only.place.clone())
                }
                _ if has_value(effect) => Ordering::Ordered,
                _ => Ordering::Plain,
            },
            _ => Ordering::Plain,
        };
        reach.added = &[];
        ordering
    }

    #[inline]
    pub(super) fn log_order(&mut self, table: Table, key: &[u8], order: Order) {
        if order != Order::Plain {
            let root = if let Order::Derived(root) = order { Some(root) } else { None };
            Note::Ordered { table, key, root }.encode(self.writer.log.effects());
        }
    }

    /// Runs `store`, which stores strings only because their keys do not exist. In the default
    /// home or on a primary, each becomes a [lock](Txn::is_lock).
    pub fn granting<T>(&mut self, store: impl FnOnce(&mut Self) -> T) -> T {
        self.writer.is_granting = true;
        let result = store(self);
        self.writer.is_granting = false;
        result
    }

    /// The attributes of a string without any that an ordered command writes over `old`.
    pub(in crate::txn) fn lock_item(&self, old: Option<Entry>, value: &[u8]) -> Option<Item> {
        let was_lock = old.and_then(Entry::item).is_some_and(|item| item.is_lock);
        let is_lock = self.writer.is_granting || was_lock;
        (is_lock && is_owner_name(value)).then_some(Item::LOCK)
    }

    /// Whether the default home or a primary has granted the key as a lock, so that a region or a
    /// zone must not renew it alone.
    pub fn is_lock(&mut self, key: &Key<'_>) -> bool {
        self.look_up(key).and_then(|(_, entry)| entry.item()).is_some_and(|item| item.is_lock)
    }
}
