//! Binds each parameter to its storage in the settings.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{PoisonError, RwLock};

use crate::settings::Settings;
use crate::shape::{OutputLimit, Value};

/// An accessor for the field that stores a parameter.
#[derive(Clone, Copy)]
pub enum Place {
    /// A boolean.
    Flag(fn(&Settings) -> &AtomicBool),
    /// A number.
    Number(fn(&Settings) -> &AtomicU64),
    /// An index into the parameter's list of allowed words.
    Word(fn(&Settings) -> &AtomicU8),
    /// A byte string.
    Text(fn(&Settings) -> &RwLock<Vec<u8>>),
    /// [`Settings::save_points`].
    SavePoints,
    /// The limits of `client-output-buffer-limit`.
    OutputLimits,
    /// A shorthand for other parameters, without storage of its own.
    Shorthand {
        /// Derives its value from the other parameters.
        load: fn(&Settings) -> String,
        /// Sets the other parameters from a value that its shape has accepted.
        store: fn(&Settings, &[u8]),
    },
    /// Stored only for CONFIG GET and the configuration file. The parameter has no effect, as its
    /// description says.
    Remembered,
    /// Only the default value is accepted. Any other is refused with this reason.
    Fixed(&'static str),
}

impl Place {
    /// Returns the current value, or `None` if it was never set and the default applies.
    #[must_use]
    pub fn load(self, name: &'static str, settings: &Settings) -> Option<Value> {
        Some(match self {
            Place::Flag(at) => Value::Flag(at(settings).load(Relaxed)),
            Place::Number(at) => Value::Number(at(settings).load(Relaxed).cast_signed()),
            Place::Word(at) => Value::Number(i64::from(at(settings).load(Relaxed))),
            Place::Text(at) => {
                Value::Text(at(settings).read().unwrap_or_else(PoisonError::into_inner).clone())
            }
            Place::SavePoints => Value::SavePoints(settings.save_points()),
            Place::OutputLimits => Value::OutputLimits(std::array::from_fn(|class| OutputLimit {
                hard_bytes: settings.output_hard_bytes[class].load(Relaxed),
                soft_bytes: settings.output_soft_bytes[class].load(Relaxed),
                soft_seconds: settings.output_soft_seconds[class].load(Relaxed),
            })),
            Place::Shorthand { load, .. } => Value::Text(load(settings).into()),
            Place::Remembered => return settings.remembered(name),
            Place::Fixed(_) => return None,
        })
    }

    /// Stores a value. A value of the wrong type is ignored.
    pub fn store(self, name: &'static str, settings: &Settings, value: Value) {
        match (self, value) {
            (Place::Flag(at), Value::Flag(flag)) => at(settings).store(flag, Relaxed),
            (Place::Number(at), Value::Number(number)) => {
                at(settings).store(number.cast_unsigned(), Relaxed);
            }
            (Place::Word(at), Value::Number(index)) => at(settings).store(index as u8, Relaxed),
            (Place::Text(at), Value::Text(text)) => {
                *at(settings).write().unwrap_or_else(PoisonError::into_inner) = text;
            }
            (Place::SavePoints, Value::SavePoints(points)) => settings.set_save_points(points),
            (Place::OutputLimits, Value::OutputLimits(limits)) => {
                for (class, limit) in limits.into_iter().enumerate() {
                    settings.output_hard_bytes[class].store(limit.hard_bytes, Relaxed);
                    settings.output_soft_bytes[class].store(limit.soft_bytes, Relaxed);
                    settings.output_soft_seconds[class].store(limit.soft_seconds, Relaxed);
                }
            }
            (Place::Shorthand { store, .. }, Value::Text(text)) => store(settings, &text),
            (Place::Remembered, value) => settings.remember(name, value),
            (_, value) => debug_assert!(matches!(self, Place::Fixed(_)), "{name}: {value:?}"),
        }
    }
}
