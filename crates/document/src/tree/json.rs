//! Shows any content as JSON: maps and arrays as Yjs does, XML as ProseMirror nodes, and formatted
//! text as a delta.

use super::{Formats, Kind, Node, Shared, Tree};
use crate::update::{put_json, put_quoted};

impl Tree {
    /// One root, which is `null` if it is empty, or an object with all roots.
    #[must_use]
    pub fn json(&self, root: Option<&str>) -> String {
        let mut out = String::new();
        match root.map(|name| self.0.get(name)) {
            Some(Some(root)) => root.put_root(&mut out),
            Some(None) => out.push_str("null"),
            None => put_object(&mut out, &self.0, Shared::put_root),
        }
        out
    }
}

impl Shared {
    fn put_root(&self, out: &mut String) {
        if self.kind == Kind::Text { self.put_delta(out) } else { self.put(out) }
    }

    fn put(&self, out: &mut String) {
        match (&self.kind, self.tag()) {
            (_, Some(tag)) => self.put_element(tag, out),
            (Kind::XmlFragment, _) => self.put_element("doc", out),
            (Kind::Map | Kind::Named(_), _) => put_object(out, &self.entries, Node::put),
            (Kind::Array, _) => put_array(out, self.nodes(), Node::put),
            (Kind::Text, _) => {
                let mut text = String::new();
                self.put_inline(&mut text);
                put_quoted(out, &text);
            }
            (Kind::XmlText, _) => {
                out.push_str(r#"{"delta":"#);
                self.put_delta(out);
                self.put_attrs(out);
                out.push('}');
            }
        }
    }

    fn put_attrs(&self, out: &mut String) {
        if !self.entries.is_empty() {
            out.push_str(r#","attrs":"#);
            put_object(out, &self.entries, Node::put);
        }
    }

    fn put_delta(&self, out: &mut String) {
        put_array(out, &self.children, |(node, formats), out| {
            out.push_str(r#"{"insert":"#);
            node.put(out);
            if !formats.is_empty() {
                out.push_str(r#","attributes":"#);
                put_object(out, formats.iter().cloned(), |json, out| out.push_str(&json));
            }
            out.push('}');
        });
    }

    fn put_element(&self, tag: &str, out: &mut String) {
        out.push_str(r#"{"type":"#);
        put_quoted(out, tag);
        self.put_attrs(out);
        let content = self.children.iter().flat_map(|child| match child.0.shared() {
            Some(text) if text.kind == Kind::XmlText => &text.children[..],
            _ => std::slice::from_ref(child),
        });
        if content.clone().next().is_some() {
            out.push_str(r#","content":"#);
            put_array(out, content, |(node, formats), out| match node {
                Node::Text(text) => put_text_node(text, formats, out),
                _ => node.put(out),
            });
        }
        out.push('}');
    }
}

impl Node {
    fn put(&self, out: &mut String) {
        match self {
            Node::Text(text) => put_quoted(out, text),
            Node::Embed(json) => out.push_str(json),
            Node::Value(value) => put_json(out, value),
            Node::Shared(shared) => shared.put(out),
        }
    }
}

fn put_text_node(text: &str, formats: &Formats, out: &mut String) {
    out.push_str(r#"{"type":"text","text":"#);
    put_quoted(out, text);
    if !formats.is_empty() {
        out.push_str(r#","marks":"#);
        put_array(out, formats, |(name, attrs), out| {
            // y-prosemirror appends a hash to the name of a mark that may overlap itself.
            let hashed = name.rsplit_once("--").filter(|(_, hash)| hash.len() == 8);
            out.push_str(r#"{"type":"#);
            put_quoted(out, hashed.map_or(name, |(name, _)| name));
            out.extend([r#","attrs":"#, attrs, "}"]);
        });
    }
    out.push('}');
}

fn put_array<T>(out: &mut String, items: impl IntoIterator<Item = T>, put: fn(T, &mut String)) {
    out.push('[');
    for (at, item) in items.into_iter().enumerate() {
        out.extend((at > 0).then_some(','));
        put(item, out);
    }
    out.push(']');
}

fn put_object<T>(
    out: &mut String,
    members: impl IntoIterator<Item = (impl AsRef<str>, T)>,
    put: fn(T, &mut String),
) {
    out.push('{');
    for (at, (name, value)) in members.into_iter().enumerate() {
        out.extend((at > 0).then_some(','));
        put_quoted(out, name.as_ref());
        out.push(':');
        put(value, out);
    }
    out.push('}');
}
