//! Hashes and sets: distinct fields that are looked up by hash. The values of a set are empty.

use std::ops::ControlFlow;

use super::element::FieldElement;
use super::integers::{Integers, parse_integer};
use super::timed::FieldPicker;
use super::tree::{Child, Cut, NEVER, Order, Splice, Tree, count, walk_row};
use super::{Direction, Member, ROW_LEN_MAX};
use crate::key::KeyHasher;
use crate::prefetch::prefetch_all;

/// A row with few elements stays inside its entry up to this many bytes. It is as quick to search
/// as a leaf, and a tree would add about 300 bytes.
const WIDE_ROW_LEN_MAX: usize = 2048;

/// The seed of the hash that all processes share. Changing it breaks scans during an upgrade.
pub(super) const PUBLIC_SEED: u64 = 0x7363_616e;
const PUBLIC: KeyHasher = KeyHasher::new(PUBLIC_SEED);

/// The bits in each half of a field's hash.
const HALF_BITS: u32 = 24;
/// The exclusive upper bound of groups, and so of scan cursors.
const GROUP_END: u64 = 1 << HALF_BITS;
/// The first byte of a [fingerprint](ByHash::fingerprint). No UTF-8 text has it.
const FINGERPRINT: u8 = 0xf5;

/// Orders leaves by the hashes of their fields. Within a leaf, fields are unordered.
///
/// The upper half of a hash is the field's group. It is the same in every process, so it serves as
/// the cursor of a scan. The lower half depends on the secret seed, so fields that a client has
/// chosen to share a group still spread over many leaves (ADR 20).
#[derive(Clone, Copy)]
pub(super) struct ByHash<'h>(pub(super) &'h KeyHasher);

impl ByHash<'_> {
    /// The hash of a field or a member.
    #[inline]
    pub(super) fn hash(self, field: &[u8]) -> u64 {
        ByHash::place(field, self.0.hash(field))
    }

    /// Like [`ByHash::hash`], if the field's secret hash is known.
    #[inline]
    pub(super) fn place(field: &[u8], secret: u64) -> u64 {
        (ByHash::group(field) << HALF_BITS) | (secret >> (u64::BITS - HALF_BITS))
    }

    #[inline]
    fn group(field: &[u8]) -> u64 {
        match *field {
            [FINGERPRINT, a, b, c, _, _, _] => u32::from_be_bytes([0, a, b, c]).into(),
            _ => PUBLIC.hash(field) >> (u64::BITS - HALF_BITS),
        }
    }

    /// A short field that stands for a long member, and is in its group. A client's field can have
    /// the same form, which only lets the client choose a group, as it can anyway.
    pub(super) fn fingerprint(self, member: &[u8]) -> [u8; 7] {
        let [_, mut fingerprint @ ..] = self.hash(member).to_be_bytes();
        fingerprint[0] = FINGERPRINT;
        fingerprint
    }

    /// Splits a row so that about `quarters` fourths of its elements are on the left.
    fn cut_at(self, row: &[u8], quarters: usize) -> Option<Cut<u64>> {
        let (mut elements, mut rest) = (Vec::new(), row);
        while !rest.is_empty() {
            let (element, after) = rest.split_at(Self::element_len(rest));
            elements.push((self.bound(&[], element), element));
            rest = after;
        }
        elements.sort_unstable_by_key(|(hash, _)| *hash);
        // Elements with equal hashes must stay together, so split at the change of hash that is
        // nearest to the target.
        let target = elements.len() * quarters / 4;
        let changes = |&at: &usize| elements[at - 1].0 != elements[at].0;
        let at = (1..elements.len()).filter(changes).min_by_key(|at| at.abs_diff(target))?;
        let concatenate = |part: &[(u64, &[u8])]| {
            let mut half = Vec::with_capacity(row.len());
            part.iter().for_each(|(_, element)| half.extend_from_slice(element));
            half.into()
        };
        let (left, right) = elements.split_at(at);
        Some(Cut { left: concatenate(left), right: concatenate(right), from: right[0].0 })
    }
}

impl Order for ByHash<'_> {
    type Bound = u64;

    const IS_STRICT: bool = false;
    // Together with the Arc's header, this is exactly one of the allocator's size classes.
    const LEAF_LEN_MAX: usize = 752;
    const ROW_COUNT_MAX: u64 = 32;

    #[inline(always)]
    fn element_len(row: &[u8]) -> usize {
        FieldElement::skim(row, 0).1
    }

    fn fits_entry(len: usize, count: u64) -> bool {
        len <= ROW_LEN_MAX || (len <= WIDE_ROW_LEN_MAX && count <= Self::ROW_COUNT_MAX)
    }

    #[inline]
    fn summary(mut row: &[u8]) -> (u64, u64) {
        let (mut count, mut soonest) = (0, NEVER);
        while !row.is_empty() {
            soonest = soonest.min(FieldElement::take(&mut row).deadline.unwrap_or(NEVER));
            count += 1;
        }
        (count, soonest)
    }

    #[inline]
    fn soonest(row: &[u8]) -> u64 {
        Self::summary(row).1
    }

    fn bound(&self, _: &[u8], mut right: &[u8]) -> u64 {
        self.hash(FieldElement::take(&mut right).field)
    }

    fn cut(&self, row: &[u8]) -> Option<Cut<u64>> {
        self.cut_at(row, 2)
    }

    /// A snapshot has its fields in about this order, and loading it must not leave the rows half
    /// empty.
    fn cut_last(&self, row: &[u8]) -> Option<Cut<u64>> {
        self.cut_at(row, 3)
    }
}

/// The exclusive upper bound of field hashes.
pub(super) const HASH_END: u64 = GROUP_END << HALF_BITS;

/// Picks the child that a hash belongs to. Hashes are uniformly distributed, so this interpolates
/// within the node's range. A large node is not in the cache, and a binary search would miss the
/// cache at each step.
#[inline(always)]
pub(super) fn by_hash(hash: u64) -> impl FnMut(&[Child<u64>]) -> usize {
    let hash = hash.min(HASH_END - 1);
    let (mut from, mut end) = (0, HASH_END);
    move |children| {
        let last = children.len() - 1;
        let share = (hash - from) * children.len() as u64 / (end - from);
        let mut at = last.min(share as usize);
        while at > 0 && children[at].from > hash {
            at -= 1;
        }
        while at < last && children[at + 1].from <= hash {
            at += 1;
        }
        if at > 0 {
            from = children[at].from;
        }
        if at < last {
            end = children[at + 1].from;
        }
        at
    }
}

/// A hash field or a set member, as views return it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Field<'t> {
    /// The field's name, or the member of a set.
    pub name: &'t [u8],
    /// The field's value.
    pub value: &'t [u8],
    /// The field's deadline, in Unix milliseconds.
    pub deadline: Option<u64>,
}

impl<'t> From<FieldElement<'t>> for Field<'t> {
    fn from(FieldElement { field, value, deadline }: FieldElement<'t>) -> Field<'t> {
        Field { name: field, value, deadline }
    }
}

/// A read-only view of a stored hash or set. It is valid until the transaction makes a change.
#[derive(Clone, Copy)]
pub struct TableView<'t> {
    pub(super) form: Form<'t>,
    pub(super) hasher: &'t KeyHasher,
    /// Fields that have expired by this time (Unix milliseconds) are hidden. 0 means that none has
    /// expired.
    now_ms: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Form<'t> {
    Row(&'t [u8]),
    Tree(&'t Tree<u64>),
    Integers(&'t Integers),
}

impl<'t> TableView<'t> {
    pub(crate) fn of_row(row: &'t [u8], hasher: &'t KeyHasher) -> TableView<'t> {
        prefetch_all(row);
        TableView { form: Form::Row(row), hasher, now_ms: 0 }
    }

    pub(super) fn of_tree(tree: &'t Tree<u64>, hasher: &'t KeyHasher) -> TableView<'t> {
        TableView { form: Form::Tree(tree), hasher, now_ms: 0 }
    }

    pub(super) fn of_integers(integers: &'t Integers, hasher: &'t KeyHasher) -> TableView<'t> {
        TableView { form: Form::Integers(integers), hasher, now_ms: 0 }
    }

    pub(super) fn packed(self) -> Option<&'t Integers> {
        if let Form::Integers(integers) = self.form { Some(integers) } else { None }
    }

    /// Whether this is a packed set of integers. Such sets are much cheaper to combine.
    #[must_use]
    pub fn is_packed(self) -> bool {
        self.packed().is_some()
    }

    /// Returns a view that hides the fields that have expired by `now_ms`.
    pub(crate) fn at(self, now_ms: u64) -> TableView<'t> {
        TableView { now_ms, ..self }
    }

    /// The number of unexpired fields. It is at least 1, unless all have expired and are not yet
    /// deleted.
    #[must_use]
    pub fn len(self) -> u64 {
        match self.form {
            Form::Row(_) if self.now_ms > 0 => {
                let mut live = 0;
                self.for_each(|_| live += 1);
                live
            }
            Form::Row(row) => count::<ByHash<'_>>(row),
            Form::Tree(tree) if self.now_ms > 0 => {
                let mut expired = 0;
                let _ = tree.root.walk_expired(self.now_ms, &mut |_| {
                    expired += 1;
                    ControlFlow::Continue(())
                });
                tree.len() - expired
            }
            Form::Tree(tree) => tree.len(),
            Form::Integers(integers) => integers.len() as u64,
        }
    }

    /// The number of fields, including expired ones that are not yet deleted. This avoids a search
    /// for expired fields.
    #[must_use]
    pub fn len_with_expired(self) -> u64 {
        self.at(0).len()
    }

    /// Whether the view has no fields. For a stored value, this means that all have expired and are
    /// not yet deleted.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.nth(0).is_none()
    }

    /// An upper bound of the fields that [`TableView::len`] scans. It is 0 unless more than a few
    /// have expired.
    #[must_use]
    pub fn len_cost(self) -> u64 {
        let Form::Tree(tree) = self.form else { return 0 };
        let mut expired = 0;
        let mut count = |_: FieldElement<'_>| {
            expired += 1;
            if expired > FEW_EXPIRED { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let has_many =
            self.now_ms > 0 && tree.root.walk_expired(self.now_ms, &mut count).is_break();
        if has_many { tree.len() } else { 0 }
    }

    /// Looks up a field by name.
    #[inline]
    #[must_use]
    pub fn get(self, name: &'t [u8]) -> Option<Field<'t>> {
        let row = match self.form {
            Form::Row(row) => row,
            Form::Tree(tree) => tree.row(by_hash(ByHash(self.hasher).hash(name))),
            Form::Integers(integers) => {
                integers.search(parse_integer(name)?).ok()?;
                return Some(Field { name, value: b"", deadline: None });
            }
        };
        find(row, name, |_| true)
            .filter(|found| !found.element.has_expired(self.now_ms))
            .map(|found| found.element.into())
    }

    pub(super) fn contains(self, member: Member<'_>) -> bool {
        member.with_bytes(|name| self.get(name).is_some())
    }

    /// The name at an index. The order is arbitrary, but each field has exactly one index.
    #[must_use]
    pub fn nth(self, index: u64) -> Option<Member<'t>> {
        let mut found = None;
        self.pick(std::iter::once(index), |name, _| found = Some(name));
        found
    }

    /// Returns the name and the value at each of `indexes`, which may contain duplicates, in the
    /// same order. All are found in one pass.
    #[must_use]
    pub fn all_at(self, indexes: &[u64]) -> Vec<(Member<'t>, &'t [u8])> {
        let mut places: Vec<usize> = (0..indexes.len()).collect();
        places.sort_unstable_by_key(|&place| indexes[place]);
        let (mut fields, mut found) = (vec![None; indexes.len()], places.iter());
        self.pick(places.iter().map(|&place| indexes[place]), |name, value| {
            let place = found.next().expect("a field is picked for an index");
            fields[*place] = Some((name, value));
        });
        fields.into_iter().flatten().collect()
    }

    /// Visits the names and values at ascending indexes.
    fn pick(self, indexes: impl Iterator<Item = u64>, mut found: impl FnMut(Member<'t>, &'t [u8])) {
        let (now_ms, indexes) = (self.now_ms, indexes.peekable());
        let visit = |field: Field<'t>| found(Member::Bytes(field.name), field.value);
        match self.form {
            Form::Row(row) => FieldPicker { now_ms, indexes, visit, passed: 0 }.in_row(row),
            Form::Tree(tree) => {
                FieldPicker { now_ms, indexes, visit, passed: 0 }.in_node(&tree.root);
            }
            Form::Integers(integers) => indexes
                .take_while(|&index| index < integers.len() as u64)
                .for_each(|index| found(Member::Integer(integers.at(index as usize)), b"")),
        }
    }

    /// Visits all fields.
    pub fn for_each(self, mut visit: impl FnMut(Field<'_>)) {
        self.walk(|field| {
            visit(field);
            ControlFlow::Continue(())
        });
    }

    /// Visits fields until `visit` breaks.
    pub fn walk(self, mut visit: impl FnMut(Field<'_>) -> ControlFlow<()>) {
        match self.packed() {
            Some(integers) => integers.walk(0, |element| visit(element.into())),
            None => self.walk_rows(visit),
        }
    }

    /// Like [`TableView::walk`], but visits only the names, which the caller may keep.
    pub fn members(self, mut visit: impl FnMut(Member<'t>) -> ControlFlow<()>) {
        match self.packed() {
            Some(integers) => _ = integers.iter().map(Member::Integer).try_for_each(visit),
            None => self.walk_rows(|field| visit(Member::Bytes(field.name))),
        }
    }

    fn walk_rows(self, mut visit: impl FnMut(Field<'t>) -> ControlFlow<()>) {
        let mut visit = |mut element: &'t [u8]| {
            let element = FieldElement::take(&mut element);
            if element.has_expired(self.now_ms) {
                return ControlFlow::Continue(());
            }
            visit(element.into())
        };
        match self.form {
            Form::Row(row) => {
                let _ = walk_row::<ByHash<'_>>(row, Direction::Forward, &mut 0, &mut visit);
            }
            Form::Tree(tree) => tree.walk::<ByHash<'_>>(Direction::Forward, 0, &mut visit),
            Form::Integers(_) => unreachable!("a packed set has no rows"),
        }
    }

    /// Runs one step of HSCAN, SSCAN or ZSCAN: scans at least `count` fields, or all that remain.
    /// Returns the next cursor, or 0 at the end. A field that exists during the whole scan is
    /// visited at least once, whichever processes run the steps.
    pub fn scan(self, cursor: u64, count: u64, mut visit: impl FnMut(Field<'_>)) -> u64 {
        let Form::Tree(tree) = self.form else {
            self.for_each(visit);
            return 0;
        };
        // No position is known for a larger cursor, such as one of release 0.5.0, so this step
        // returns all fields.
        let (from, count) = if cursor < GROUP_END { (cursor, count) } else { (0, u64::MAX) };
        let (mut place, mut end, mut scanned) = (from << HALF_BITS, GROUP_END, 0);
        while place < end << HALF_BITS {
            let (mut row, next) = tree.row_and_next(by_hash(place));
            while !row.is_empty() {
                let element = FieldElement::take(&mut row);
                if (from..end).contains(&ByHash::group(element.field)) {
                    scanned += 1;
                    if !element.has_expired(self.now_ms) {
                        visit(element.into());
                    }
                }
            }
            place = next.unwrap_or(HASH_END);
            if scanned >= count {
                // The order within a group differs between processes, so the step completes it.
                end = end.min(place.div_ceil(1 << HALF_BITS));
            }
        }
        end % GROUP_END
    }
}

/// Counting up to this many expired fields takes negligible time.
const FEW_EXPIRED: u64 = 50;

/// A field and its byte range in a row.
struct Found<'t> {
    at: usize,
    len: usize,
    element: FieldElement<'t>,
}

/// Finds the first field with this name whose value `accepts` accepts.
#[inline]
fn find<'t>(row: &'t [u8], name: &[u8], accepts: impl Fn(&[u8]) -> bool) -> Option<Found<'t>> {
    let mut at = 0;
    while at < row.len() {
        let (field, next) = FieldElement::skim(row, at);
        // Names of equal length, such as numbers, usually differ in their last byte.
        if field.len() == name.len() && field.last() == name.last() && field == name {
            let element = FieldElement::take(&mut &row[at..]);
            if accepts(element.value) {
                return Some(Found { at, len: next - at, element });
            }
        }
        at = next;
    }
    None
}

/// The place of an element in a tree, or of a new one if `len` is 0. Any write invalidates it.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    hash: u64,
    at: usize,
    len: usize,
}

impl Tree<u64> {
    /// Like [`find`], but also returns the slot for a write.
    #[inline]
    pub(super) fn slot(
        &self,
        order: ByHash<'_>,
        name: &[u8],
        accepts: impl Fn(&[u8]) -> bool,
    ) -> (Slot, Option<FieldElement<'_>>) {
        let hash = order.hash(name);
        let row = self.row(by_hash(hash));
        match find(row, name, accepts) {
            Some(Found { at, len, element }) => (Slot { hash, at, len }, Some(element)),
            None => (Slot { hash, at: row.len(), len: 0 }, None),
        }
    }

    /// Replaces the content of a slot with one encoded element, or with nothing.
    pub(super) fn write(&mut self, order: ByHash<'_>, Slot { hash, at, len }: Slot, added: &[u8]) {
        let change = i64::from(!added.is_empty()) - i64::from(len > 0);
        self.splice(&order, by_hash(hash), |_| Splice { at, removed: len, added, change });
    }

    /// Adds or replaces a field. Returns whether it is new.
    pub(super) fn put(&mut self, order: ByHash<'_>, element: &FieldElement<'_>) -> bool {
        let (slot, known) = self.slot(order, element.field, |_| true);
        if known != Some(*element) {
            self.write(order, slot, &element.to_vec());
        }
        slot.len == 0
    }

    /// Removes a field. Returns whether it existed.
    pub(super) fn remove_field(&mut self, order: ByHash<'_>, name: &[u8]) -> bool {
        let (slot, Some(_)) = self.slot(order, name, |_| true) else { return false };
        self.write(order, slot, &[]);
        true
    }
}
