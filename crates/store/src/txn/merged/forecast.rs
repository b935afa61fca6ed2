//! Decides whether the steps of a [plan](super::plan) can be applied to a key as they are.
//!
//! A removal leaves no metadata in a dot map, so a concurrent one shows only in the stored value.
//! The full join is therefore needed if the key is missing, or if the record might remove its last
//! element.

use trefoil_clock::VersionVector;

use super::Stored;
use super::plan::Step;
use crate::crdt::names::name_of;
use crate::crdt::{Class, DotMap, Place, StoredValue};
use crate::hyperloglog::Sketch;
use crate::kind::Kind;
use crate::record::{Edit, Edits, Effect};

/// The state of a key after the steps that have been checked so far.
pub(super) struct Forecast<'t> {
    stored: Stored<'t>,
    /// `None` if the record's writer had observed all writes that are left.
    dots: Option<&'t DotMap>,
    class: Option<Class>,
    deadline: Option<u64>,
    /// The number of elements that the steps remove.
    removed: u64,
    /// A step has written the whole key, so `stored` is outdated.
    is_replaced: bool,
}

impl<'t> Forecast<'t> {
    /// Starts from a key's stored value and its deadline.
    #[inline]
    pub(super) fn new(stored: Stored<'t>, deadline: Option<u64>, dots: Option<&'t DotMap>) -> Self {
        Forecast { class: stored.class(), stored, dots, deadline, removed: 0, is_replaced: false }
    }

    /// Whether a step replaces only values that its writer had `seen`. Advances the forecast.
    #[inline]
    pub(super) fn admits(&mut self, step: &Step<'_>, seen: &VersionVector) -> bool {
        let (exists, creates) = (self.class.is_some(), step.effect.creates());
        let details = step.notes.details;
        let is_other_deadline = |kept| creates || self.deadline != Some(kept);
        if exists && creates
            || details.deadline_ms.is_some_and(is_other_deadline)
            || step.notes.needs_all && self.dots.is_some()
        {
            return false;
        }
        if let Some(place) = step.counted() {
            return self.count(step, place, seen);
        }
        match step.effect {
            Effect::Edit { edits, .. } if creates => {
                self.replace(Some(Class::Plain(edits.kind())), None, seen)
            }
            Effect::Edit { edits, .. } => self.edit(edits, seen),
            Effect::SetDeadline { deadline, .. } => {
                self.deadline = deadline;
                exists && self.dots.is_none_or(|it| it.is_observed(&Place::Deadline, seen))
            }
            Effect::PutString { value, deadline, .. } => {
                let sketch = Sketch::parse_canonical(value).map(|_| Class::Sketch);
                let class = sketch.or(Some(Class::Plain(Kind::String)));
                (!details.is_narrow || (self.class, self.deadline) == (class, deadline))
                    && self.replace(class, deadline, seen)
            }
            Effect::PutCollection { content, deadline, .. } => {
                self.replace(Some(Class::Plain(content.kind())), deadline, seen)
            }
            Effect::RaiseRegisters { .. } => self.class == Some(Class::Sketch),
            _ => exists && self.replace(None, None, seen),
        }
    }

    fn count(&mut self, step: &Step<'_>, place: &Place, seen: &VersionVector) -> bool {
        // On replay, the base of an increment is read before any step has changed the value.
        let is_current = self.removed == 0 && !self.is_replaced;
        is_current
            && match step.effect.creates() {
                true => self.replace(place.class(), None, seen),
                false => {
                    self.class == place.class()
                        && self.dots.is_none_or(|it| it.is_observed_number(place, seen))
                }
            }
    }

    #[inline]
    fn replace(
        &mut self,
        class: Option<Class>,
        deadline: Option<u64>,
        seen: &VersionVector,
    ) -> bool {
        self.class = class;
        self.deadline = deadline;
        self.is_replaced = true;
        self.dots.take().is_none_or(|dots| dots.is_all_observed(seen))
    }

    fn edit(&mut self, edits: Edits<'_>, seen: &VersionVector) -> bool {
        let is_observed = |dots: &DotMap| {
            let mut names = edits.iter().filter_map(name_of);
            names.all(|name| dots.is_observed(&Place::In(edits.kind(), name.into()), seen))
        };
        self.removed += edits.iter().filter(|edit| matches!(edit, Edit::Remove(_))).count() as u64;
        self.class == Some(Class::Plain(edits.kind()))
            && (self.removed == 0 || self.is_replaced || self.removed < self.stored.len())
            && self.dots.is_none_or(is_observed)
    }
}
