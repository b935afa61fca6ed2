//! The presence of a document's editors: Yjs calls it awareness. It is never logged.
//!
//! Each client id has a clock and a JSON state, and the higher clock wins. Clients repeat the
//! states and removals that they receive, so only the editor that last advanced a state may remove
//! it.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use trefoil_document::lib0::{put_bytes, put_number, take_bytes, take_number};

/// Clients renew their state every 15 s.
const EXPIRY_MS: u64 = 30_000;
const STATE_BYTES_MAX: usize = 16 << 10;
const IDS_PER_EDITOR_MAX: usize = 8;
const IDS_MAX: usize = 4_096;
const BYTES_MAX: usize = 1 << 20;
const ANSWER_INTERVAL_MS: u64 = 1_000;
const REMOVED: &[u8] = b"null";

/// The states of one document's clients.
#[derive(Default)]
pub struct Presence {
    entries: BTreeMap<u64, Entry>,
    /// Another hub has opened the document, and needs the states of this hub's editors.
    pub(crate) is_asked: bool,
    next_answer_ms: u64,
}

/// How much of the limits is in use.
struct Usage {
    ids_of_sender: usize,
    bytes: usize,
}

struct Entry {
    clock: u64,
    state: Box<[u8]>,
    /// The editor on this hub that sent it, if any.
    owner: Option<usize>,
    changed_ms: u64,
    /// This hub's editors have yet to receive it.
    is_unsent: bool,
    /// The other hubs have yet to receive it.
    is_unpublished: bool,
}

impl Presence {
    /// Applies an update from an editor, or from another hub if `from` is `None`. States beyond the
    /// limits are skipped. Returns whether anything must be sent, or `None` if the update is
    /// malformed.
    pub fn apply(&mut self, update: &[u8], from: Option<usize>, now_ms: u64) -> Option<bool> {
        let (mut input, mut is_changed, mut usage) = (update, false, None);
        for _ in 0..take_number(&mut input).ok().filter(|count| *count <= IDS_MAX as u64)? {
            let (id, clock) = (take_number(&mut input).ok()?, take_number(&mut input).ok()?);
            let state = take_bytes(&mut input).ok()?;
            let is_news = match self.entries.get_mut(&id) {
                None => state != REMOVED,
                Some(known) if state == REMOVED => {
                    known.owner == from && clock >= known.clock && *known.state != *REMOVED
                }
                Some(known) if (known.clock, &*known.state) == (clock, REMOVED) => {
                    // The client has reconnected. It advances its clock when it sees its own
                    // removal.
                    (known.is_unsent, is_changed) = (true, true);
                    false
                }
                Some(known) => clock > known.clock,
            };
            if !is_news {
                continue;
            }
            let usage = usage.get_or_insert_with(|| self.measure(from));
            if self.reserve(usage, id, state, from) {
                // Every client parses it, and one that fails drops the whole batch.
                serde_json::from_str::<IgnoredAny>(str::from_utf8(state).ok()?).ok()?;
                let (state, is_unpublished) = (state.into(), from.is_some());
                let (owner, changed_ms, is_unsent) = (from, now_ms, true);
                let entry = Entry { clock, state, owner, changed_ms, is_unsent, is_unpublished };
                self.entries.insert(id, entry);
                is_changed = true;
            }
        }
        Some(is_changed)
    }

    /// Also makes room in a full table, by forgetting removals.
    fn measure(&mut self, from: Option<usize>) -> Usage {
        if self.entries.len() >= IDS_MAX {
            self.entries.retain(|_, entry| *entry.state != *REMOVED);
        }
        let ids_of_sender = self.entries.values().filter(|it| it.owner == from).count();
        Usage { ids_of_sender, bytes: self.entries.values().map(|it| it.state.len()).sum() }
    }

    /// Counts a new state toward the limits, or returns false if it does not fit.
    fn reserve(&self, usage: &mut Usage, id: u64, state: &[u8], from: Option<usize>) -> bool {
        let known = self.entries.get(&id);
        let ids_of_sender =
            usage.ids_of_sender + usize::from(known.is_none_or(|it| it.owner != from));
        let bytes = usage.bytes + state.len() - known.map_or(0, |it| it.state.len());
        let fits = state.len() <= STATE_BYTES_MAX
            && bytes <= BYTES_MAX.max(usage.bytes)
            && (known.is_some() || self.entries.len() < IDS_MAX)
            && (from.is_none() || ids_of_sender <= IDS_PER_EDITOR_MAX);
        if fits {
            *usage = Usage { ids_of_sender, bytes };
        }
        fits
    }

    /// The bytes of each state, with the editor that sent it if that is on this hub.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (Option<usize>, usize)> {
        self.entries.values().map(|it| (it.owner, size_of::<Entry>() + it.state.len()))
    }

    /// Removes the states of an editor that has left.
    pub(crate) fn remove_editor(&mut self, editor: usize, now_ms: u64) {
        for entry in self.entries.values_mut().filter(|it| it.owner == Some(editor)) {
            (entry.state, entry.owner, entry.changed_ms) = (REMOVED.into(), None, now_ms);
            (entry.is_unsent, entry.is_unpublished) = (true, true);
        }
    }

    /// Forgets the states that were not renewed, as clients do, and answers other hubs. Returns
    /// whether there is something to publish.
    pub(crate) fn on_tick(&mut self, now_ms: u64) -> bool {
        self.entries.retain(|_, entry| now_ms < entry.changed_ms + EXPIRY_MS);
        let answers = self.is_asked && now_ms >= self.next_answer_ms;
        if answers {
            (self.is_asked, self.next_answer_ms) = (false, now_ms + ANSWER_INTERVAL_MS);
            self.entries.values_mut().for_each(|it| it.is_unpublished |= it.owner.is_some());
        }
        answers
    }

    /// An update with all current states, unless there are none.
    pub fn all(&mut self) -> Option<Vec<u8>> {
        self.encode(|entry| *entry.state != *REMOVED)
    }

    /// Takes the changes for this hub's editors.
    pub(crate) fn take_unsent(&mut self) -> Option<Vec<u8>> {
        self.encode(|entry| std::mem::take(&mut entry.is_unsent))
    }

    /// Takes the changes for the other hubs.
    pub(crate) fn take_unpublished(&mut self) -> Option<Vec<u8>> {
        self.encode(|entry| std::mem::take(&mut entry.is_unpublished))
    }

    fn encode(&mut self, mut is_wanted: impl FnMut(&mut Entry) -> bool) -> Option<Vec<u8>> {
        let (mut count, mut entries, mut update) = (0, Vec::new(), Vec::new());
        for (id, entry) in &mut self.entries {
            if is_wanted(entry) {
                count += 1;
                put_number(&mut entries, *id);
                put_number(&mut entries, entry.clock);
                put_bytes(&mut entries, &entry.state);
            }
        }
        (count > 0).then(|| {
            put_number(&mut update, count);
            update.append(&mut entries);
            update
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(id: u8, clock: u8, state: &str) -> Vec<u8> {
        [&[1, id, clock, state.len() as u8], state.as_bytes()].concat()
    }

    #[test]
    fn only_the_owner_removes_a_state() {
        let mut presence = Presence::default();
        assert_eq!(presence.apply(&update(7, 1, "{}"), Some(0), 0), Some(true));
        assert_eq!(presence.take_unpublished(), Some(update(7, 1, "{}")));
        for from in [Some(1), None] {
            assert_eq!(presence.apply(&update(7, 1, "{}"), from, 0), Some(false));
            assert_eq!(presence.apply(&update(7, 1, "null"), from, 0), Some(false));
        }
        presence.remove_editor(0, 0);
        assert_eq!(presence.take_unsent(), Some(update(7, 1, "null")));
        assert_eq!(presence.apply(&update(7, 1, "{}"), Some(2), 0), Some(true));
        assert_eq!((presence.take_unsent(), presence.all()), (Some(update(7, 1, "null")), None));
    }

    #[test]
    fn states_are_bounded_valid_and_expire() {
        let mut presence = Presence::default();
        assert_eq!(presence.apply(&update(1, 1, "{"), Some(0), 0), None);
        let accepted = (0..20).filter_map(|id| presence.apply(&update(id, 1, "{}"), Some(0), 0));
        assert_eq!(accepted.filter(|is_changed| *is_changed).count(), IDS_PER_EDITOR_MAX);
        presence.on_tick(EXPIRY_MS);
        assert_eq!(presence.all(), None);
    }
}
