//! Formats the text of an INFO reply.

use std::fmt::{Display, Write as _};

/// Collects `name:value` lines under `# Title` lines.
#[derive(Default)]
pub(super) struct Lines(String);

impl Lines {
    /// Starts a section. Sections are separated by an empty line.
    pub(super) fn section(&mut self, title: &str) {
        if !self.0.is_empty() {
            self.0.push_str("\r\n");
        }
        let _infallible = write!(self.0, "# {title}\r\n");
    }

    /// Appends a `name:value` line.
    pub(super) fn field(&mut self, name: &str, value: impl Display) {
        let _infallible = write!(self.0, "{name}:{value}\r\n");
    }

    /// Appends a size twice: in bytes, and in human-readable form.
    pub(super) fn bytes(&mut self, name: &str, bytes: u64) {
        self.field(name, bytes);
        self.field(&format!("{name}_human"), human(bytes));
    }

    /// The whole text.
    pub(super) fn into_text(self) -> String {
        self.0
    }
}

/// Formats a size such as `1.50M`, in units of 1024.
fn human(bytes: u64) -> String {
    let units = ["K", "M", "G", "T", "P"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.2}{}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::human;

    #[test]
    fn sizes_are_formatted_with_units() {
        for (bytes, text) in [
            (0, "0B"),
            (1023, "1023B"),
            (1536, "1.50K"),
            (5 << 30, "5.00G"),
            (u64::MAX, "16384.00P"),
        ] {
            assert_eq!(human(bytes), text);
        }
    }
}
