//! The policy for data that Trefoil cannot store, or that the operator wants left out.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::settings::Settings;

use crate::error::{Fault, quoted};
use crate::files::Event;
use crate::parameters;

/// The number of skipped items that are reported by name.
const NAMED_SKIPS_MAX: u64 = 100;

/// Decides which data is left out and which is an error, and counts the former.
pub struct Skips {
    /// Whether to continue after unsupported data.
    pub allowed: bool,
    /// The option that allows it, for error messages.
    pub option: &'static str,
    /// The keys to leave out, in any database.
    pub keys: BTreeSet<Vec<u8>>,
    /// The option that names them, for error messages.
    pub key_option: &'static str,
    /// Receives the descriptions of the first 100 items.
    pub report: fn(&str),
    /// The number of items skipped so far.
    pub count: u64,
}

impl Skips {
    /// The policy of a server, which logs the items.
    pub(crate) fn configured(settings: &Settings) -> Skips {
        let names = parameters::text(&settings.migration.skip_keys);
        let keys = names.split(|&byte| byte == b' ').filter(|name| !name.is_empty());
        Skips {
            allowed: settings.migration.skip_unsupported.load(Relaxed),
            option: "import-skip-unsupported yes",
            keys: keys.map(Vec::from).collect(),
            key_option: "import-skip-keys",
            report: |what: &str| tracing::warn!("skipped: {what}"),
            count: 0,
        }
    }

    /// Takes over a changed policy, and keeps the count.
    pub(crate) fn configure(&mut self, settings: &Settings) {
        *self = Skips { count: self.count, ..Skips::configured(settings) };
    }

    pub(crate) fn has_policy_of(&self, other: &Skips) -> bool {
        self.allowed == other.allowed && self.keys == other.keys
    }

    /// Whether an event has to be applied. Otherwise it goes to [`Skips::leave_out`].
    pub(crate) fn keeps(&self, event: Event<'_>) -> bool {
        match event {
            Event::Key(entry) => !self.keys.contains(entry.key),
            Event::Unsupported(..) | Event::Unreadable(_) => false,
            Event::Library(_) | Event::Transaction(_) | Event::StreamDb(_) => true,
        }
    }

    /// Counts an event that is not kept, or fails if the policy does not allow that.
    pub(crate) fn leave_out(&mut self, event: Event<'_>) -> Result<(), Fault> {
        match event {
            _ if let Some(key) = event.key().filter(|key| self.keys.contains(*key)) => {
                self.note(&format!("key {}, as {} asks", quoted(key), self.key_option));
                Ok(())
            }
            Event::Unreadable(key) => Err(Fault::Corrupt(format!(
                "key {} is malformed; name it in {} to leave it out",
                quoted(key),
                self.key_option
            ))),
            // A module's own state, such as search indexes. A key that needs it fails by itself.
            Event::Unsupported(None, what) => {
                self.note(what);
                Ok(())
            }
            Event::Unsupported(_, what) => self.skip(what),
            _ => Ok(()),
        }
    }

    pub(crate) fn skip(&mut self, what: &str) -> Result<(), Fault> {
        if !self.allowed {
            return Err(Fault::Rejected(format!("{what}; use {} to leave it out", self.option)));
        }
        self.note(what);
        Ok(())
    }

    pub(crate) fn note(&mut self, what: &str) {
        self.count += 1;
        if self.count <= NAMED_SKIPS_MAX {
            (self.report)(what);
        }
    }
}
