//! Formats one log event as exactly one line of text or JSON.

use std::fmt;

use owo_colors::{AnsiColors, OwoColorize as _};
use serde::Serialize;
use serde_json::{Map, Value};
use tracing::Level;
use tracing::field::{Field, Visit};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

use crate::terminal::{escape, needs_escape};

/// How lines are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    ColoredText,
    Json,
}

/// A log event. The field names are the keys of the JSON format.
#[derive(Serialize)]
pub(super) struct Line {
    /// RFC 3339, in UTC.
    timestamp: String,
    level: &'static str,
    /// Absent, like `epoch`, until recovery has finished.
    pub(super) node: Option<String>,
    pub(super) epoch: Option<u64>,
    pub(super) message: String,
    #[serde(skip_serializing_if = "Map::is_empty")]
    fields: Map<String, Value>,
}

impl Line {
    /// An empty line with the current time.
    pub(super) fn now(level: Level) -> Line {
        let mut timestamp = String::new();
        // Writing to a String cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
        Line {
            timestamp,
            level: level.as_str(),
            node: None,
            epoch: None,
            message: String::new(),
            fields: Map::new(),
        }
    }

    /// Returns the line, including its final newline.
    pub(super) fn render(&self, format: Format) -> String {
        let level = format!("{:<5}", self.level);
        match format {
            Format::Text => self.text(&level),
            Format::ColoredText => self.text(&level.color(self.color()).to_string()),
            Format::Json => self.json(),
        }
    }

    fn color(&self) -> AnsiColors {
        match self.level {
            "ERROR" => AnsiColors::Red,
            "WARN" => AnsiColors::Yellow,
            "INFO" => AnsiColors::Green,
            _ => AnsiColors::Default,
        }
    }

    fn text(&self, level: &str) -> String {
        let node = self.node.as_deref().unwrap_or("-");
        let epoch = self.epoch.map_or_else(|| "-".to_owned(), |epoch| epoch.to_string());
        let mut body = self.message.clone();
        for (name, value) in &self.fields {
            body.push_str(&format!(" {name}={value}"));
        }
        format!("{} {level} node={node:.8} epoch={epoch} {}\n", self.timestamp, escape(&body))
    }

    fn json(&self) -> String {
        let mut line = String::new();
        // JSON itself only requires escapes below U+0020, but terminals act on more than those.
        for character in serde_json::to_string(self).expect("all keys are strings").chars() {
            if needs_escape(character) {
                line.push_str(&format!("\\u{:04x}", u32::from(character)));
            } else {
                line.push(character);
            }
        }
        line + "\n"
    }

    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        match (field.name(), value.into()) {
            ("message", Value::String(message)) => self.message = message,
            (name, value) => _ = self.fields.insert(name.to_owned(), value),
        }
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }
}
