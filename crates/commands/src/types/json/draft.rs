//! A view of a document with writes that have not been applied yet. JSON.MSET uses it to validate
//! several writes to one key before it changes anything.

use std::borrow::Cow;
use std::collections::BTreeMap;

use trefoil_json::{Kind, Name, Packed, Span, Step, Value};
use trefoil_store::types::json::Node;

/// The pending writes to one value and its descendants.
#[derive(Default)]
pub(super) struct Draft {
    replacement: Option<Packed>,
    children: BTreeMap<Step<'static>, Draft>,
}

static UNCHANGED: Draft = Draft { replacement: None, children: BTreeMap::new() };

impl Draft {
    /// Replaces a value, or adds a member.
    pub(super) fn set(&mut self, location: &[Step<'static>], value: Packed) {
        let child = |draft, step: &Step<'static>| Draft::child(draft, step.clone());
        *location.iter().fold(self, child) = Draft { replacement: Some(value), ..Draft::default() };
    }

    fn child(&mut self, step: Step<'static>) -> &mut Draft {
        self.children.entry(step).or_default()
    }

    /// The stored root with these writes.
    pub(super) fn over<'a>(&'a self, stored: Option<Node<'a>>) -> Option<View<'a>> {
        self.view(stored.map(Base::Stored))
    }

    fn view<'a>(&'a self, base: Option<Base<'a>>) -> Option<View<'a>> {
        let replacement = self.replacement.as_ref().map(|value| Base::Written(value.value()));
        Some(View { base: replacement.or(base)?, draft: self })
    }
}

#[derive(Clone, Copy)]
enum Base<'a> {
    Stored(Node<'a>),
    Written(Span<'a>),
}

/// Evaluates an expression with the value of either form of a base, and the constructor of that
/// form.
macro_rules! on_base {
    ($base:expr, |$value:ident, $form:pat_param| $body:expr) => {
        match $base {
            Base::Stored($value) => {
                let $form = Base::Stored;
                $body
            }
            Base::Written($value) => {
                let $form = Base::Written;
                $body
            }
        }
    };
}

/// A value as it will be.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    base: Base<'a>,
    draft: &'a Draft,
}

impl<'a> View<'a> {
    fn child(self, step: &Step<'_>, base: Option<Base<'a>>) -> Option<View<'a>> {
        // A lookup needs keys with the lifetime of `step`, which would shorten that of the result.
        let draft = match self.draft.children.is_empty() {
            true => None,
            false => self.draft.children.get(&step.clone().into_owned()),
        };
        draft.unwrap_or(&UNCHANGED).view(base)
    }

    fn base_member(self, name: &Name<'_>) -> Option<Base<'a>> {
        on_base!(self.base, |value, form| value.member(name).map(form))
    }
}

impl<'a> Value<'a> for View<'a> {
    fn kind(self) -> Kind {
        on_base!(self.base, |value, _| value.kind())
    }

    fn text(self) -> Cow<'a, str> {
        if self.draft.children.is_empty() {
            return on_base!(self.base, |value, _| value.text());
        }
        let members =
            self.members().map(|(name, it)| format!("\"{}\":{}", name.escaped(), it.text()));
        let children: Vec<_> =
            members.map(Cow::Owned).chain(self.items().map(View::text)).collect();
        let (open, close) = if self.kind() == Kind::Array { ('[', ']') } else { ('{', '}') };
        format!("{open}{}{close}", children.join(",")).into()
    }

    fn size(self) -> usize {
        on_base!(self.base, |value, _| value.size())
    }

    fn child_count(self) -> usize {
        match self.kind() {
            Kind::Object => self.members().count(),
            _ => on_base!(self.base, |value, _| value.child_count()),
        }
    }

    fn member(self, name: &Name<'_>) -> Option<Self> {
        self.child(&Step::Member(Name::of_escaped(name.escaped())), self.base_member(name))
    }

    fn item(self, index: usize) -> Option<Self> {
        self.child(
            &Step::Index(index),
            on_base!(self.base, |value, form| value.item(index).map(form)),
        )
    }

    /// Added members come last, in the order of their names.
    fn members(self) -> impl Iterator<Item = (Name<'a>, Self)> {
        let present: Box<dyn Iterator<Item = _>> = on_base!(self.base, |value, form| {
            Box::new(value.members().map(move |(name, member)| (name, Some(form(member)))))
        });
        let added = self.draft.children.keys().filter_map(move |step| match step {
            Step::Member(name) if self.base_member(name).is_none() => Some((name.clone(), None)),
            _ => None,
        });
        present.chain(added).filter_map(move |(name, base): (Name<'a>, _)| {
            Some((name.clone(), self.child(&Step::Member(name), base)?))
        })
    }

    fn items(self) -> impl Iterator<Item = Self> {
        let items: Box<dyn Iterator<Item = _>> =
            on_base!(self.base, |value, form| Box::new(value.items().map(form)));
        items.enumerate().filter_map(move |(index, it)| self.child(&Step::Index(index), Some(it)))
    }
}
