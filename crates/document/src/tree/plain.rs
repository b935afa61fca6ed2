//! Shows any content as plain text: one line for each paragraph, and for each string value.

use super::{Kind, Node, Shared, Tree};
use crate::update::strings_of;

impl Tree {
    /// The text of all roots, in the order of their names.
    #[must_use]
    pub fn text(&self) -> String {
        text_of(self.0.values())
    }

    /// The text of the XML roots, in which rich-text editors keep their documents.
    #[must_use]
    pub fn xml_text(&self) -> String {
        text_of(self.0.values().filter(|it| matches!(it.kind, Kind::XmlFragment | Kind::XmlText)))
    }
}

fn text_of<'t>(roots: impl Iterator<Item = &'t Shared>) -> String {
    let mut out = String::new();
    roots.for_each(|root| root.put_lines(&mut out));
    out.pop();
    out
}

impl Shared {
    /// Ends every line with a newline.
    fn put_lines(&self, out: &mut String) {
        if self.is_paragraph() {
            self.put_inline(out);
            return out.push('\n');
        }
        // The entries of the other types are attributes.
        let entries = self.entries.values().filter(|_| self.kind == Kind::Map);
        for node in self.nodes().chain(entries) {
            match node {
                Node::Shared(shared) => shared.put_lines(out),
                Node::Text(text) => out.extend([text, "\n"]),
                Node::Value(value) => strings_of(value, &mut |text| out.extend([text, "\n"])),
                Node::Embed(_) => {}
            }
        }
    }

    fn is_paragraph(&self) -> bool {
        match self.kind {
            Kind::Array | Kind::Map => false,
            _ if self.children.is_empty() => true,
            Kind::Text => true,
            Kind::XmlText => self.nodes().any(|node| matches!(node, Node::Text(_))),
            Kind::XmlFragment | Kind::Named(_) => self.nodes().any(Node::is_xml_text),
        }
    }

    pub(super) fn put_inline(&self, out: &mut String) {
        if matches!(self.tag(), Some("hardBreak" | "hard_break" | "br")) {
            out.push('\n');
        }
        for node in self.nodes() {
            match node {
                Node::Text(text) => out.push_str(text),
                Node::Shared(shared) => shared.put_inline(out),
                Node::Embed(_) | Node::Value(_) => {}
            }
        }
    }
}
