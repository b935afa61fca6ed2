//! Conditional writes on stores that implement them differently, and the probe that tells how.
//!
//! Invariant: a refusal alone proves nothing. A write has lost to another writer only if the file,
//! read again, holds neither the expected nor the written bytes.

use std::time::Duration;
use std::{io, thread};

use object_store::{PutMode, UpdateVersion};

use super::{Backend, Version, is_missing};

/// S3 also refuses a write while a conflicting one is in flight, so a refusal is tried this often.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(100);

/// A store's reply to one conditional write.
pub(super) enum Reply {
    Written,
    /// The store says, in these words, that the condition is false or malformed.
    Refused(String),
    Unsupported,
}

/// A store whose conditional writes cannot be taken at face value.
pub(super) trait Store: Backend {
    fn send(&self, name: &str, bytes: &[u8], mode: PutMode) -> io::Result<Reply>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Support {
    Honored,
    Ignored,
    Unsupported,
}

/// How a store wants its entity tags back. Some versions of Ceph refuse their own quotes, and a
/// compressing proxy marks tags as weak.
#[derive(Clone, Copy)]
enum Quoting {
    Verbatim,
    Quoted,
    Bare,
}

impl Quoting {
    fn condition(self, expected: Option<&Version>) -> PutMode {
        let Some(UpdateVersion { e_tag, version }) = expected.and_then(|it| it.tag.clone()) else {
            return PutMode::Create;
        };
        let e_tag = e_tag.map(|tag| {
            let bare = tag.trim_start_matches("W/").trim_matches('"');
            match self {
                Quoting::Verbatim => tag,
                Quoting::Quoted => format!("\"{bare}\""),
                Quoting::Bare => bare.into(),
            }
        });
        PutMode::Update(UpdateVersion { e_tag, version })
    }
}

/// The measured behavior of a store.
#[derive(Clone, Copy)]
pub(super) struct Abilities {
    create: Support,
    update: Support,
    quoting: Quoting,
}

impl Abilities {
    /// Tries true and false conditions on the file `name`, which no other process may use.
    pub(super) fn probe(store: &impl Store, name: &str) -> io::Result<Abilities> {
        // A plain write comes first, so that missing access is not blamed on a condition.
        store.put(name, unique())?;
        let abilities = probe_update(store, name).and_then(|(update, quoting)| {
            Ok(Abilities { create: probe_false(store, name, PutMode::Create)?, update, quoting })
        });
        // Archiving needs no permission to delete, and readers ignore the file.
        let _ = store.delete(name);
        abilities
    }

    /// Describes the conditions that the store does not enforce, if there are any.
    pub(super) fn warning(self) -> Option<String> {
        let describe = |support, writes| match support {
            Support::Honored => None,
            Support::Ignored => Some(format!("ignores the condition of conditional {writes}")),
            Support::Unsupported => Some(format!("has no conditional {writes}")),
        };
        let faults = match self.create == self.update {
            true => [describe(self.create, "writes"), None],
            false => [describe(self.create, "creates"), describe(self.update, "updates")],
        };
        let faults = faults.into_iter().flatten().reduce(|a, b| format!("{a} and {b}"))?;
        Some(format!("the backup store {faults}; {}", super::UNFENCED))
    }

    /// Implements [`Backend::put_if`].
    pub(super) fn put_if(
        self,
        store: &impl Store,
        name: &str,
        bytes: Vec<u8>,
        expected: Option<&Version>,
    ) -> io::Result<bool> {
        let (support, action) = match expected {
            Some(_) => (self.update, "update"),
            None => (self.create, "create"),
        };
        let is_expected =
            |found: Option<&Version>| found.map(|it| &it.file) == expected.map(|it| &it.file);
        if support != Support::Honored && !is_expected(read(store, name)?.as_ref()) {
            return Ok(false);
        } else if support == Support::Unsupported {
            return store.put(name, bytes).map(|()| true);
        }
        let (mut condition, mut reason) = (self.quoting.condition(expected), String::new());
        for attempt in 0..ATTEMPTS {
            thread::sleep(PAUSE * attempt);
            reason = match store.send(name, &bytes, condition)? {
                Reply::Written => return Ok(true),
                Reply::Refused(reason) => reason,
                Reply::Unsupported => "not implemented".into(),
            };
            let found = read(store, name)?;
            // After a lost reply, the repeated request fails on the effect of the first one.
            let is_written = found.as_ref().is_some_and(|it| it.file == bytes);
            if is_written || !is_expected(found.as_ref()) {
                return Ok(is_written);
            }
            condition = self.quoting.condition(found.as_ref());
        }
        Err(refuses_true_condition(action, &reason))
    }
}

/// Finds the form of a tag that the store accepts while it is current, and not afterwards.
fn probe_update(store: &impl Store, name: &str) -> io::Result<(Support, Quoting)> {
    let (mut ignored, mut refusal) = (None, String::new());
    for quoting in [Quoting::Verbatim, Quoting::Quoted, Quoting::Bare] {
        let condition = quoting.condition(Some(&store.get(name)?));
        match probe_write(store, name, condition.clone())? {
            Reply::Written if probe_false(store, name, condition)? == Support::Honored => {
                return Ok((Support::Honored, quoting));
            }
            Reply::Written => ignored = ignored.or(Some((Support::Ignored, quoting))),
            Reply::Refused(reason) => refusal = reason,
            Reply::Unsupported => return Ok((Support::Unsupported, quoting)),
        }
    }
    ignored.ok_or_else(|| refuses_true_condition("update", &refusal))
}

fn probe_false(store: &impl Store, name: &str, condition: PutMode) -> io::Result<Support> {
    Ok(match probe_write(store, name, condition)? {
        Reply::Written => Support::Ignored,
        Reply::Refused(_) => Support::Honored,
        Reply::Unsupported => Support::Unsupported,
    })
}

fn probe_write(store: &impl Store, name: &str, condition: PutMode) -> io::Result<Reply> {
    let bytes = unique();
    Ok(match store.send(name, &bytes, condition)? {
        Reply::Refused(_) if store.get(name)?.file == bytes => Reply::Written,
        reply => reply,
    })
}

/// Content that gives a file a new tag, even if tags are hashes.
fn unique() -> Vec<u8> {
    rand::random::<u64>().to_string().into_bytes()
}

fn read(store: &impl Store, name: &str) -> io::Result<Option<Version>> {
    match store.get(name) {
        Err(error) if is_missing(&error) => Ok(None),
        other => other.map(Some),
    }
}

/// Outdated reads have the same symptom, and with those not even a comparison before the write
/// would fence. So only the operator may turn the conditions off.
fn refuses_true_condition(action: &str, reason: &str) -> io::Error {
    let text = format!(
        "the store refuses a conditional {action} although a read shows that the condition holds. \
         Upgrade the store or bypass any cache in front of it. To write to an S3 store without \
         fencing set AWS_CONDITIONAL_PUT to `disabled`. Its reply: {reason}"
    );
    io::Error::new(io::ErrorKind::Unsupported, text)
}
