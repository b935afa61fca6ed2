//! Names the places that an effect writes, without copying anything.

use super::Place;
use crate::Kind;
use crate::collection::element::split_positioned;
use crate::record::{Edit, Effect};

/// A borrowed [`Place`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PlaceName<'n> {
    Deadline,
    /// A whole string, or a whole sketch.
    String,
    Element(Kind, &'n [u8]),
    /// Some registers of a sketch.
    Registers,
}

impl<'n> PlaceName<'n> {
    pub(crate) fn of(place: &'n Place) -> PlaceName<'n> {
        match place {
            Place::Deadline => PlaceName::Deadline,
            Place::In(Kind::String, name) if name.is_empty() => PlaceName::String,
            Place::In(kind, name) => PlaceName::Element(*kind, name),
            Place::Register(_) => PlaceName::Registers,
        }
    }

    /// Its type and name, if it can be a counter.
    pub(crate) fn parts(self) -> Option<(Kind, &'n [u8])> {
        match self {
            PlaceName::String => Some((Kind::String, &[])),
            PlaceName::Element(kind, name) => Some((kind, name)),
            PlaceName::Deadline | PlaceName::Registers => None,
        }
    }

    /// The place, if it is a single one.
    pub(super) fn to_place(self) -> Option<Place> {
        let within = self.parts().map(|(kind, name)| Place::In(kind, name.into()));
        within.or((self == PlaceName::Deadline).then_some(Place::Deadline))
    }
}

/// Whether an effect removes all places that it does not write, unless a note narrows it.
#[inline]
pub(crate) fn is_whole(effect: &Effect<'_>) -> bool {
    matches!(
        effect,
        Effect::PutString { .. }
            | Effect::PutCollection { .. }
            | Effect::Delete { .. }
            | Effect::Edit { creates: true, .. }
    )
}

/// Calls `visit` with each place that an effect writes, and whether it leaves a value there. The
/// deadline of a whole value is left out.
#[inline]
pub(crate) fn names_in<'e>(effect: &Effect<'e>, mut visit: impl FnMut(PlaceName<'e>, bool)) {
    let mut visit_edit = |kind: Kind, edit| match (edit, name_of(edit)) {
        // It only announces an element.
        (Edit::Add(_), _) if kind.registered().is_some() => {}
        (_, Some(name)) => visit(PlaceName::Element(kind, name), !matches!(edit, Edit::Remove(_))),
        (_, None) => {}
    };
    match *effect {
        Effect::Edit { edits, .. } => edits.iter().for_each(|it| visit_edit(edits.kind(), it)),
        Effect::PutCollection { content, .. } => {
            Edit::of_content(content).for_each(|it| visit_edit(content.kind(), it));
        }
        Effect::PutString { .. } | Effect::Append { .. } | Effect::SetRange { .. } => {
            visit(PlaceName::String, true);
        }
        Effect::SetDeadline { .. } => visit(PlaceName::Deadline, true),
        Effect::RaiseRegisters { .. } => visit(PlaceName::Registers, true),
        _ => {}
    }
}

/// The name of the place that an edit writes.
#[inline]
pub(crate) fn name_of(edit: Edit<'_>) -> Option<&[u8]> {
    match edit {
        Edit::Append(element) | Edit::Insert(_, element) | Edit::Replace(_, element) => {
            Some(split_positioned(element).0)
        }
        Edit::Add(name)
        | Edit::Set(name, _)
        | Edit::SetUntil(name, ..)
        | Edit::Score(name, _)
        | Edit::Remove(name) => Some(name),
        Edit::RemoveRange(..) => None,
    }
}

/// Whether an effect stores a value at `place`, and changes nothing else.
pub(crate) fn writes_only(effect: &Effect<'_>, place: &Place) -> bool {
    let (mut count, mut is_it) = (0, false);
    names_in(effect, |name, has_value| {
        count += 1;
        is_it = has_value && name == PlaceName::of(place);
    });
    let is_narrow = match *effect {
        Effect::PutString { creates, deadline, .. } => !(creates && deadline.is_some()),
        _ => matches!(effect, Effect::Edit { .. }),
    };
    count == 1 && is_it && is_narrow
}
