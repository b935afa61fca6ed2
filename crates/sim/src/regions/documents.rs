//! Clients that edit, compact and delete the same documents in all regions.
//!
//! Each edit appends a unique word, and each client reads the text first. The checks use only those
//! texts, so they do not depend on how a document is stored:
//!
//! * A word that a delete has seen is gone, and so is a word that was appended to such a text.
//! * A word stays, exactly once, unless a delete has seen a text that it was ever a part of.

use std::collections::BTreeSet;

use trefoil_clock::Lsn;

use super::region::Region;
use crate::data::Line;
use crate::rng::Rng;

const DB: u8 = 0;
/// Clients move on to a new key after about this many operations, so that some are never deleted.
const OPERATIONS_PER_KEY: u64 = 16;

/// The clients, and all that they have done.
pub(super) struct Editors {
    rng: Rng,
    operations: Vec<Operation>,
    last_key: u64,
}

struct Operation {
    key: u64,
    region: u32,
    /// `None` once the region has restarted.
    lsn: Option<Lsn>,
    /// No crash may have lost it.
    is_durable: bool,
    action: Action,
    /// The words that the client saw, with the one that it appended.
    words: BTreeSet<String>,
}

#[derive(PartialEq, Eq)]
enum Action {
    Append(String),
    /// A compaction or a saved version. Both store the whole text again.
    Copy,
    Delete,
}

impl Editors {
    pub(super) fn new(seed: u64) -> Editors {
        Editors { rng: Rng::new(!seed), operations: Vec::new(), last_key: 0 }
    }

    /// Perhaps runs one operation in a region that accepts writes.
    pub(super) fn act(&mut self, region: &mut Region) {
        let rng = &mut self.rng;
        if rng.one_in(2) {
            return;
        }
        self.last_key += u64::from(rng.one_in(OPERATIONS_PER_KEY));
        let key = self.last_key.saturating_sub(rng.below(2));
        let (name, now_ms, id) = (key_name(key), region.now_ms(), self.operations.len());
        if !region.has(&name) {
            return;
        }
        let text = region.life().text(now_ms, DB, &name).unwrap_or_default();
        let mut words: BTreeSet<_> = words_of(&text).map(str::to_owned).collect();
        let (action, line) = match rng.below(12) {
            0 => (Action::Delete, format!("DEL {name}")),
            1..=3 => (Action::Copy, format!("DOC.COMPACT {name}")),
            4 => (Action::Copy, format!("DOC.VERSION SAVE {name} v{id}")),
            _ => {
                words.insert(format!("w{id}"));
                (Action::Append(format!("w{id}")), format!("DOC.APPEND {name} w{id},"))
            }
        };
        let lsn = region.life().run(now_ms, DB, &[Line::new(line)], rng);
        if lsn.is_some() {
            let region = region.number();
            self.operations.push(Operation { key, region, lsn, is_durable: true, action, words });
        }
    }

    /// A region has crashed, and has all records up to `kept`.
    pub(super) fn on_crash(&mut self, region: usize, kept: Lsn) {
        for operation in self.operations.iter_mut().filter(|it| it.region as usize == region) {
            operation.is_durable &= operation.lsn.take().is_none_or(|lsn| lsn <= kept);
        }
    }

    /// A region has lost its disk.
    pub(super) fn on_loss(&mut self, region: usize) {
        let lost = self.operations.iter_mut().filter(|it| it.region as usize == region);
        lost.for_each(|operation| operation.is_durable = false);
    }

    /// The number of writes to a text that another region had already deleted.
    pub(super) fn late_edits(&self) -> u64 {
        let (mut deleted, mut count) = (BTreeSet::new(), 0);
        for operation in &self.operations {
            if operation.action == Action::Delete {
                deleted.extend(&operation.words);
            } else {
                count += u64::from(operation.words.iter().any(|word| deleted.contains(word)));
            }
        }
        count
    }

    /// Checks the text of every document on every replica. The regions have converged.
    pub(super) fn check(&self, regions: &mut [Region]) -> Result<(), String> {
        for key in 0..=self.last_key {
            let (name, mut texts) = (key_name(key), BTreeSet::new());
            for region in regions.iter_mut().filter(|it| it.life.is_some() && it.has(&name)) {
                let now_ms = region.now_ms();
                texts.insert(region.life().text(now_ms, DB, &name));
            }
            if texts.len() != 1 {
                return Err(format!("P10: the replicas of {name} have the texts {texts:?}"));
            }
            self.check_text(key, texts.first().and_then(Option::as_deref))
                .map_err(|what| format!("{what}, and {name} is {texts:?}"))?;
        }
        Ok(())
    }

    fn check_text(&self, key: u64, text: Option<&str>) -> Result<(), String> {
        let operations = || self.operations.iter().filter(move |it| it.key == key);
        let deletes = || operations().filter(|it| it.action == Action::Delete);
        let deleted: BTreeSet<_> =
            deletes().filter(|it| it.is_durable).flat_map(|it| &it.words).collect();
        let mut may_be_gone: BTreeSet<_> = deletes().flat_map(|it| &it.words).collect();
        while let Some(operation) = operations().find(|it| {
            let count = it.words.iter().filter(|word| may_be_gone.contains(word)).count();
            (1..it.words.len()).contains(&count)
        }) {
            may_be_gone.extend(&operation.words);
        }
        if text == Some("") {
            return Err("P20: a deleted document is back without its text".to_owned());
        }
        for operation in operations() {
            let Action::Append(word) = &operation.action else { continue };
            let count = words_of(text.unwrap_or_default()).filter(|it| it == word).count();
            if count > 0 && operation.words.iter().any(|seen| deleted.contains(seen)) {
                return Err(format!("P20: a deleted document is back with {word}"));
            }
            if count > 1 || (count == 0 && operation.is_durable && !may_be_gone.contains(word)) {
                return Err(format!("P20: {word} was appended once and is there {count} times"));
            }
        }
        Ok(())
    }
}

fn key_name(key: u64) -> String {
    format!("notes-{key}")
}

fn words_of(text: &str) -> impl Iterator<Item = &str> {
    text.split_terminator(',')
}
