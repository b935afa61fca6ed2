//! JSON documents as a registered data type.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_json::{DEPTH_MAX, Packed, Text};

use super::name::{self, Content, ROOT, Role, Segment, TOMBSTONE, VALUE};
use super::node::{Child, Node};
use super::patch::Patch;
use super::slot::{ROW_BYTES, Slot, Totals, Written};
use crate::mover::{ELEMENTS_PER_STEP, Mover};
use crate::types::{
    DataType, ElementEdit, Elements, Garbage, MergeRule, Registered, Typed, Visit, VisitHidden,
};

/// A JSON document.
#[derive(Debug, Default)]
pub struct Json {
    pub(super) root: Slot,
    pub(super) totals: Totals,
    /// The lengths of all names. The tree shares their prefixes, but records and copies do not.
    pub(super) name_bytes: usize,
    /// The origin plus one of the leader that knows of no hidden element, or 0. A follower does not
    /// notice them, but it has a new origin when it leads again.
    pub(super) swept_by: AtomicU64,
}

impl Json {
    /// A document with this value.
    #[must_use]
    pub fn new(text: &Text) -> Json {
        let mut json = Json::default();
        json.set(ROOT, Some(Written::new(Packed::of(text), 0, 0, None)));
        json
    }

    /// Returns the change of the number of elements.
    pub(crate) fn set(&mut self, name: &[u8], new: Option<Written>) -> isize {
        let change = self.root.set(&[], name, new);
        self.totals += change;
        self.name_bytes =
            self.name_bytes.wrapping_add_signed(change.elements * name.len() as isize);
        change.elements
    }

    /// The top-level value. A stored document always has one.
    #[must_use]
    pub fn root(&self) -> Option<Node<'_>> {
        self.top().node()
    }

    pub(super) fn top(&self) -> Child<'_> {
        Child { slot: Some(&self.root), inherited: None }
    }

    /// Visits the hidden elements in and below `child`, whose segments are `path`.
    fn hidden_in(&self, child: Child<'_>, path: &mut Vec<u8>, visit: VisitHidden<'_>) {
        let (node, len) = (child.node(), path.len());
        for layer in child.slot.iter().flat_map(|slot| &slot.layers) {
            let Some(node) = node.filter(|node| node.layer_id() == Some(layer.id)) else {
                let _ = layer.walk(path, &mut 0, &mut |name, _| self.report(name, len, visit));
                continue;
            };
            for (key, _) in layer.rows.iter().filter(|(_, slot)| !slot.layers.is_empty()) {
                Segment { layer: layer.id, key }.encode(path);
                self.hidden_in(node.child(key), path, visit);
                path.truncate(len);
            }
        }
    }

    /// Reports an element that is hidden by the slot whose segments are its first `len` bytes.
    fn report(&self, name: &[u8], len: usize, visit: VisitHidden<'_>) -> ControlFlow<()> {
        self.swept_by.store(0, Relaxed);
        let mut cause = [&name[..len], &[VALUE]].concat();
        if self.root.find(&cause).is_some_and(|it| it.written.is_none() && it.tombstone.is_some()) {
            cause[len] = TOMBSTONE;
        }
        visit(name, &cause);
        ControlFlow::Continue(())
    }
}

/// The rules of JSON documents.
pub(in crate::types) struct JsonType;

impl DataType for JsonType {
    fn name(&self) -> &'static str {
        "ReJSON-RL"
    }

    fn create(&self) -> Box<dyn Elements> {
        Box::<Json>::default()
    }

    fn is_element(&self, name: &[u8], value: &[u8]) -> bool {
        name::is_element(name, value)
    }

    fn accepts(&self, edit: ElementEdit<'_>) -> bool {
        match edit {
            ElementEdit::Put(name, value) => name::is_element(name, value),
            ElementEdit::Announce(patch) => Patch::decode(patch).is_some(),
            ElementEdit::Remove(_) => true,
            ElementEdit::RemoveOldest(count) => count == 1,
        }
    }

    fn merge_rule(&self, name: &[u8]) -> MergeRule {
        match Role::of(name) {
            Some(Role::Tombstone) => MergeRule::Maximum,
            _ => MergeRule::Siblings,
        }
    }

    /// Two replicas may give the same new member different ranks, or order members differently.
    fn conflicts(&self, name: &[u8], a: &[u8], b: &[u8]) -> bool {
        match [a, b].map(|value| Content::decode(Role::of(name)?, value)) {
            [Some(a), Some(b)] => !a.is_equivalent(b),
            [a, b] => a.is_some() != b.is_some(),
        }
    }

    fn has_handlers(&self, name: &[u8]) -> bool {
        matches!(Role::of(name), Some(Role::Value(_)))
    }

    fn resolved(&self, name: &[u8], latest: &[u8], chosen: &[u8]) -> Option<Box<[u8]>> {
        let role @ Role::Value(depth) = Role::of(name)? else { return None };
        let text = Text::parse_within(chosen, DEPTH_MAX - depth).ok()?;
        let latest = Content::decode(role, latest)?;
        let digest = latest.digest.map(|_| text.unordered_digest());
        Some(Content { text: text.as_str(), digest, ..latest }.encode(role).into())
    }

    fn root(&self) -> Option<&'static [u8]> {
        Some(ROOT)
    }

    fn events(&self, edit: ElementEdit<'_>) -> &'static [&'static str] {
        match edit {
            ElementEdit::Put(name, _) => match Role::of(name) {
                Some(Role::Sum) => &["json.numincrby"],
                Some(Role::Suffix) => &["json.strappend"],
                Some(Role::Tombstone) => &["json.del"],
                _ => &["json.set"],
            },
            ElementEdit::Remove(_) => &["json.del"],
            ElementEdit::Announce(_) | ElementEdit::RemoveOldest(_) => &[],
        }
    }

    fn label<'n>(&self, name: &'n [u8]) -> Cow<'n, [u8]> {
        name::label(name).into_bytes().into()
    }

    fn display<'v>(&self, name: &[u8], value: &'v [u8]) -> Option<Cow<'v, [u8]>> {
        let role = Role::of(name).filter(|role| *role != Role::Tombstone)?;
        Some(Content::decode(role, value)?.text.as_bytes().into())
    }
}

impl Typed for Json {
    const TYPE: Registered = Registered::Json;
}

impl Elements for Json {
    fn data_type(&self) -> Registered {
        Self::TYPE
    }

    fn element_count(&self) -> u64 {
        self.totals.elements as u64
    }

    fn memory(&self) -> usize {
        // The root has no row. Callers rely on the result being at least the encoded size.
        let tree = (self.totals.tree as usize).saturating_sub(ROW_BYTES);
        let encoded = self.name_bytes + 16 * self.totals.elements as usize;
        size_of::<Json>() + self.totals.text as usize + tree.max(encoded)
    }

    fn value_of(&self, name: &[u8]) -> Option<Box<[u8]>> {
        let role = Role::of(name)?;
        Some(self.root.find(name)?.content(role == Role::Tombstone)?.encode(role).into())
    }

    fn walk(&self, skip: u64, visit: Visit<'_>) {
        let _ = self.root.walk(&mut Vec::new(), &mut (skip as isize), &mut |name, content| {
            visit(name, &content.encode(Role::of(name).expect("a stored name is valid")))
        });
    }

    fn put_element(&mut self, name: &[u8], value: &[u8]) {
        if let Some(content) = Role::of(name).and_then(|role| Content::decode(role, value)) {
            self.set(name, Some(content.into()));
        }
    }

    fn put_from(&mut self, source: &dyn Elements, name: &[u8], value: &[u8]) {
        match source.downcast::<Json>().and_then(|it| it.root.find(name)?.written.clone()) {
            Some(written) => _ = self.set(name, Some(written)),
            None => self.put_element(name, value),
        }
    }

    fn remove_element(&mut self, name: &[u8]) -> bool {
        Role::of(name).is_some() && self.set(name, None) < 0
    }

    /// Folds all edits into the root value.
    fn remove_oldest(&mut self, _: u64) {
        if let Some(root) = self.root() {
            *self = Json::new(&Text::of_value(root));
        }
    }

    fn orphans(&self) -> Vec<Box<[u8]>> {
        let mut names = Vec::new();
        if self.root.written.is_none() {
            self.hidden(ROOT, &mut |name, _| names.push(name.into()));
        }
        names
    }

    fn hidden(&self, name: &[u8], visit: VisitHidden<'_>) {
        let (mut child, mut path) = (self.top(), Vec::new());
        for segment in name::segments(name) {
            let Some(node) = child.node().filter(|it| it.layer_id() == Some(segment.layer)) else {
                let (len, mut path) = (path.len(), name[..name.len() - 1].to_vec());
                let report = &mut |name: &[u8], _: Content<'_>| self.report(name, len, visit);
                let _ = self.root.find(name).map(|slot| slot.walk(&mut path, &mut 0, report));
                return;
            };
            segment.encode(&mut path);
            child = node.child(segment.key);
        }
        self.hidden_in(child, &mut path, visit);
    }

    fn rebox(&mut self) -> Box<dyn Elements> {
        Box::new(std::mem::take(self))
    }

    fn defragment(&mut self, cursor: u64, mover: &mut Mover<'_>) -> Option<u64> {
        let next = cursor + ELEMENTS_PER_STEP;
        self.root.defragment(cursor as isize..next as isize, mover);
        (next < self.element_count()).then_some(next)
    }

    fn duplicate(&self) -> Box<dyn Elements> {
        let swept_by = self.swept_by.load(Relaxed).into();
        Box::new(Json { root: self.root.clone(), swept_by, ..*self })
    }

    fn into_garbage(mut self: Box<Self>) -> Vec<Garbage> {
        let mut garbage = Vec::new();
        self.root.take_garbage(&mut garbage);
        garbage
    }
}
