//! Shorthands for reading settings.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{PoisonError, RwLock};

use trefoil_config::settings::Settings;

pub(crate) fn text(setting: &RwLock<Vec<u8>>) -> Vec<u8> {
    setting.read().unwrap_or_else(PoisonError::into_inner).clone()
}

pub(crate) fn uses_tls(settings: &Settings) -> bool {
    settings.migration.tls.load(Relaxed)
}
