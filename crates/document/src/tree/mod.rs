//! The content of a document without its history, for reading, reverting and rebuilding it.
//!
//! Every shared type is a sequence and a map at once. An update does not say which type a root has,
//! so that is inferred from its content. Values stay [wrapped](crate::update::Form::Wrapped).

mod json;
mod plain;
mod restore;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use yrs::branch::BranchPtr;
use yrs::types::TypeRef;
use yrs::{Any, Array as _, ArrayRef, BranchID, Map as _, MapRef, Out, ReadTxn as _};
use yrs::{Text as _, TextRef, TransactionMut};

use crate::Error;
use crate::text::units;
use crate::update::{ANY, XML_ELEMENT};

/// The budget for the formats of all pieces of text, which bounds the size of their JSON.
const FORMAT_BYTES_MAX: usize = 64 << 20;

/// The roots of a document that have content.
#[derive(PartialEq, Eq, Debug)]
pub struct Tree(BTreeMap<Arc<str>, Shared>);

/// A shared type. Two are equal if their content is.
#[derive(Eq, Debug)]
struct Shared {
    id: BranchID,
    kind: Kind,
    entries: BTreeMap<Arc<str>, Node>,
    children: Vec<(Node, Formats)>,
}

#[derive(PartialEq, Eq, Hash, Debug)]
enum Kind {
    Array,
    Map,
    Text,
    XmlFragment,
    XmlText,
    /// An element or a hook, with its wrapped name.
    Named(Arc<str>),
}

#[derive(PartialEq, Eq, Hash, Debug)]
enum Node {
    Text(Arc<str>),
    /// JSON.
    Embed(Arc<str>),
    /// An encoded value; or the content type of bytes or of a subdocument, and then that content.
    Value(Arc<[u8]>),
    Shared(Box<Shared>),
}

/// The names of formatting attributes, ascending, and their values as JSON.
type Formats = Vec<(Arc<str>, Arc<str>)>;

impl Tree {
    /// Reads one root, or all.
    pub(crate) fn of(txn: &TransactionMut<'_>, only: Option<&str>) -> Result<Tree, Error> {
        let (mut roots, mut budget) = (BTreeMap::new(), FORMAT_BYTES_MAX);
        for (name, root) in txn.root_refs().filter(|(name, _)| only.is_none_or(|it| it == *name)) {
            let mut root = Shared::of(txn, &root, &mut budget)?;
            root.kind = root.inferred_kind();
            if !root.children.is_empty() || !root.entries.is_empty() {
                roots.insert(name.into(), root);
            }
        }
        Ok(Tree(roots))
    }
}

impl Shared {
    fn of(txn: &TransactionMut<'_>, shared: &Out, budget: &mut usize) -> Result<Shared, Error> {
        let branch = BranchPtr::from(shared.try_branch().ok_or(Error::MixedContent)?);
        let kind = match branch.type_ref() {
            TypeRef::Array => Kind::Array,
            TypeRef::Text => Kind::Text,
            TypeRef::XmlFragment => Kind::XmlFragment,
            TypeRef::XmlText => Kind::XmlText,
            TypeRef::XmlElement(name) => Kind::Named(Arc::clone(name)),
            _ => Kind::Map,
        };
        let mut entries = BTreeMap::new();
        for (key, value) in MapRef::from(branch).iter(txn) {
            entries.insert(key.into(), Node::of(txn, value, budget)?);
        }
        Ok(Shared { id: branch.id(), kind, entries, children: children_of(txn, branch, budget)? })
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.children.iter().map(|(node, _)| node)
    }

    /// The name of an XML element.
    fn tag(&self) -> Option<&str> {
        let Kind::Named(name) = &self.kind else { return None };
        name.strip_prefix(char::from(XML_ELEMENT))
    }

    fn inferred_kind(&self) -> Kind {
        let is_element = |node: &Node| node.shared().and_then(Shared::tag).is_some();
        if self.children.is_empty() {
            Kind::Map
        } else if self.nodes().any(|node| matches!(node, Node::Text(_) | Node::Embed(_))) {
            Kind::Text
        } else if self.nodes().all(is_element) {
            Kind::XmlFragment
        } else if self.nodes().any(Node::is_xml_text) {
            Kind::XmlText
        } else {
            Kind::Array
        }
    }
}

/// yrs shows text only through a Y.Text, and values only through a Y.Array.
fn children_of(
    txn: &TransactionMut<'_>,
    branch: BranchPtr,
    budget: &mut usize,
) -> Result<Vec<(Node, Formats)>, Error> {
    let pieces = TextRef::from(branch).diff(txn, |_| ());
    let has_text = pieces.iter().any(|piece| matches!(piece.insert, Out::Any(_)));
    let mut children = Vec::with_capacity(pieces.len());
    if has_text || pieces.len() == branch.len() as usize {
        for piece in pieces {
            let attributes = piece.attributes.into_iter().flat_map(|it| *it);
            let mut formats: Formats =
                attributes.filter_map(|(name, it)| Some((name, string_of(&it)?))).collect();
            formats.sort_unstable();
            let node = Node::of(txn, piece.insert, budget)?;
            *budget = budget.checked_sub(cost(&node, &formats)).ok_or(Error::TooMuchFormatting)?;
            children.push((node, formats));
        }
    } else {
        for value in ArrayRef::from(branch).iter(txn) {
            children.push((Node::of(txn, value, budget)?, Formats::new()));
        }
    }
    let len: u32 = children.iter().map(|(node, _)| node.len()).sum();
    if len == branch.len() { Ok(join_texts(children)) } else { Err(Error::MixedContent) }
}

/// An escaped byte of a name takes up to six. A long text counts several times, because a revert
/// compares the formats of each word.
fn cost(node: &Node, formats: &Formats) -> usize {
    let bytes: usize = formats.iter().map(|(name, json)| 20 + 6 * name.len() + json.len()).sum();
    bytes.saturating_mul(1 + node.len() as usize / 256)
}

/// Joins adjacent texts with equal formatting, which yrs separates at redundant attributes.
fn join_texts(children: Vec<(Node, Formats)>) -> Vec<(Node, Formats)> {
    let (mut joined, mut rest) = (Vec::new(), children.into_iter().peekable());
    while let Some((mut node, formats)) = rest.next() {
        if let Node::Text(text) = &mut node {
            let mut more = String::new();
            while let Some((Node::Text(next), _)) =
                rest.next_if(|next| matches!(next.0, Node::Text(_)) && next.1 == formats)
            {
                more.push_str(&next);
            }
            if !more.is_empty() {
                *text = format!("{text}{more}").into();
            }
        }
        joined.push((node, formats));
    }
    joined
}

fn string_of(value: &Any) -> Option<Arc<str>> {
    if let Any::String(text) = value { Some(Arc::clone(text)) } else { None }
}

impl PartialEq for Shared {
    fn eq(&self, other: &Shared) -> bool {
        self.kind == other.kind && self.entries == other.entries && self.children == other.children
    }
}

impl Hash for Shared {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.kind, &self.entries, &self.children).hash(state);
    }
}

impl Node {
    fn of(txn: &TransactionMut<'_>, value: Out, budget: &mut usize) -> Result<Node, Error> {
        Ok(match value {
            Out::Any(Any::String(text)) => Node::Text(text),
            Out::Any(Any::Array(json)) => {
                Node::Embed(json.first().and_then(string_of).ok_or(Error::MixedContent)?)
            }
            Out::Any(Any::Buffer(bytes)) => match &*bytes {
                [ANY, value @ ..] => Node::Value(value.into()),
                _ => Node::Value(bytes),
            },
            shared => Node::Shared(Box::new(Shared::of(txn, &shared, budget)?)),
        })
    }

    /// Its units in a sequence.
    fn len(&self) -> u32 {
        if let Node::Text(text) = self { units(text) } else { 1 }
    }

    fn shared(&self) -> Option<&Shared> {
        if let Node::Shared(shared) = self { Some(shared) } else { None }
    }

    fn is_xml_text(&self) -> bool {
        self.shared().is_some_and(|shared| shared.kind == Kind::XmlText)
    }
}
