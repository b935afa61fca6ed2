//! Documents as a registered data type.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Document, ELEMENT_BYTES, Generation, Name, Progress};
use crate::mover::{ELEMENTS_PER_STEP, Mover};
use crate::types::{DataType, ElementEdit, Elements, MergeRule, Registered, Typed, Visit};

/// The rules of documents.
pub(in crate::types) struct DocumentType;

impl DataType for DocumentType {
    fn name(&self) -> &'static str {
        "document"
    }

    fn create(&self) -> Box<dyn Elements> {
        Box::<Document>::default()
    }

    fn is_element(&self, name: &[u8], value: &[u8]) -> bool {
        Name::decode(name).is_some_and(|name| name.admits(value))
    }

    /// Concurrent values are always equal. They arise when two replicas write the same join or copy
    /// the same key.
    fn merge_rule(&self, _: &[u8]) -> MergeRule {
        MergeRule::Maximum
    }

    fn events(&self, edit: ElementEdit<'_>) -> &'static [&'static str] {
        let (ElementEdit::Put(name, _) | ElementEdit::Remove(name)) = edit else { return &[] };
        match (edit, Name::decode(name)) {
            (ElementEdit::Put(..), Some(Name::Generation(_) | Name::Update(_))) => &["doc.update"],
            (ElementEdit::Put(..), Some(Name::Version(..))) => &["doc.version-save"],
            (ElementEdit::Remove(_), Some(Name::Version(..))) => &["doc.version-delete"],
            _ => &[],
        }
    }

    fn label<'n>(&self, name: &'n [u8]) -> Cow<'n, [u8]> {
        if let Some(Name::Version(_, label)) = Name::decode(name) { label } else { b"" }.into()
    }

    fn display<'v>(&self, name: &[u8], value: &'v [u8]) -> Option<Cow<'v, [u8]>> {
        match Name::decode(name)? {
            Name::Generation(_) | Name::Join(..) => None,
            Name::Base(_) => Some(Progress::split(value)?.1.into()),
            Name::Update(_) | Name::Version(..) => Some(value.into()),
        }
    }

    fn is_awaited(&self) -> bool {
        true
    }
}

impl Typed for Document {
    const TYPE: Registered = Registered::Document;
}

impl Elements for Document {
    fn data_type(&self) -> Registered {
        Self::TYPE
    }

    fn element_count(&self) -> u64 {
        self.elements.len() as u64
    }

    fn memory(&self) -> usize {
        // The first nodes of the maps, the cache slot, and nodes that appends leave half empty.
        size_of::<Document>() + 1_000 + 24 * self.elements.len() + self.bytes
    }

    fn value_of(&self, name: &[u8]) -> Option<Box<[u8]>> {
        self.elements.get(name).map(|value| value[..].into())
    }

    fn walk(&self, skip: u64, visit: Visit<'_>) {
        let mut elements = self.elements.iter().skip(skip as usize);
        let _ = elements.try_for_each(|(name, value)| visit(name, value));
    }

    fn put_element(&mut self, encoded: &[u8], value: &[u8]) {
        let Some(name) = Name::decode(encoded) else { return };
        let members = self.generations.entry(name.generation()).or_default();
        let old = self.elements.insert(encoded.into(), value.into());
        members.count += u64::from(old.is_none());
        let bytes = |value: &[u8]| ELEMENT_BYTES + encoded.len() + value.len();
        let (new, old) = (bytes(value), old.as_deref().map_or(0, bytes));
        self.bytes = self.bytes + new - old;
        match name {
            Name::Generation(_) => members.is_present = true,
            Name::Base(_) => members.progress.join(&Progress::split(value).unwrap_or_default().0),
            Name::Update(stamp) => {
                members.progress.advance(stamp.author, stamp.counter);
                self.update_bytes = self.update_bytes + new - old;
            }
            Name::Join(..) | Name::Version(..) => {}
        }
    }

    /// Progress stays, because an update is removed only for a base that covers it, or with its
    /// generation.
    fn remove_element(&mut self, encoded: &[u8]) -> bool {
        let Some((name, value)) = Name::decode(encoded).zip(self.elements.remove(encoded)) else {
            return false;
        };
        let bytes = ELEMENT_BYTES + encoded.len() + value.len();
        self.bytes -= bytes;
        self.update_bytes -= if matches!(name, Name::Update(_)) { bytes } else { 0 };
        let members = self.generations.entry(name.generation()).or_default();
        members.count -= 1;
        members.is_present &= !matches!(name, Name::Generation(_));
        if members.count == 0 {
            self.generations.remove(&name.generation());
        }
        true
    }

    fn orphans(&self) -> Vec<Box<[u8]>> {
        let deleted = self.deleted_generations();
        if deleted.is_empty() {
            return Vec::new();
        }
        let is_orphan = |name: Name<'_>| deleted.contains(&name.generation());
        self.elements
            .keys()
            .filter(|name| Name::decode(name).is_some_and(is_orphan))
            .cloned()
            .collect()
    }

    fn rebox(&mut self) -> Box<dyn Elements> {
        Box::new(std::mem::take(self))
    }

    fn defragment(&mut self, cursor: u64, mover: &mut Mover<'_>) -> Option<u64> {
        let next = cursor + ELEMENTS_PER_STEP;
        let updates = self.elements.values_mut().take(next as usize).skip(cursor as usize);
        updates.for_each(|update| mover.bytes(update));
        (next < self.element_count()).then_some(next)
    }

    fn duplicate(&self) -> Box<dyn Elements> {
        let (elements, generations) = (self.elements.clone(), self.generations.clone());
        let Document { bytes, update_bytes, .. } = *self;
        Box::new(Document { elements, generations, bytes, update_bytes, ..Document::default() })
    }
}

impl Document {
    /// The generations that elements refer to and that are gone, and all that are joined to those.
    fn deleted_generations(&self) -> BTreeSet<Generation> {
        let names = self.elements.keys().map_while(|name| Name::decode(name));
        let joins: Vec<_> = names
            .take_while(|name| matches!(name, Name::Generation(_) | Name::Join(..)))
            .filter_map(|name| if let Name::Join(a, b) = name { Some([a, b]) } else { None })
            .collect();
        let is_gone = |it: &Generation| !self.generations.get(it).is_some_and(|it| it.is_present);
        let named = self.generations.keys().chain(joins.iter().flatten()).copied();
        let mut deleted: BTreeSet<_> = named.filter(is_gone).collect();
        while let Some(join) =
            joins.iter().find(|[a, b]| deleted.contains(a) != deleted.contains(b))
        {
            deleted.extend(join);
        }
        deleted
    }
}
