//! The text of `trefoil top`. Names come last in a row, where their length disturbs nothing.

use trefoil_status::key::Excerpt;
use trefoil_status::text::bytes;
use trefoil_status::top::{Activity, Estimate, Memory, Prefix, Rates, Top};

use crate::paint::{Look, Tone, usual};

/// A section's title and the names of its columns.
const HEAD_LINES: usize = 2;

struct Section {
    title: String,
    /// The lines of a table, or one line that says why there is none.
    lines: Vec<String>,
    /// The importance of each row, for a terminal that is too low. Empty without a table.
    weights: Vec<u64>,
}

impl Section {
    /// Each row comes with its weight.
    fn new<const N: usize>(
        title: &str,
        names: [&str; N],
        rows: impl Iterator<Item = (u64, [String; N])>,
        error: Option<&String>,
    ) -> Section {
        let (weights, rows): (Vec<_>, Vec<_>) = rows.map(|(it, row)| (it, row.map(usual))).unzip();
        let lines = match error {
            Some(error) => vec![Look::Plain.paint(Tone::Usual, &format!("Not shown: {error}"))],
            None if rows.is_empty() => vec!["None".into()],
            None => Look::Plain.table(names, &rows).lines().map(String::from).collect(),
        };
        Section { title: title.into(), lines, weights }
    }

    /// Drops the lightest row. Among equals that is the last, so a child goes before its parent.
    fn drop_row(&mut self) {
        let rows = self.weights.iter().enumerate().rev();
        if let Some((at, _)) = rows.min_by_key(|(_, weight)| **weight) {
            self.weights.remove(at);
            self.lines.remove(at + 1);
        }
    }
}

/// With a `height`, rows are left out until the page fits.
pub(super) fn page(top: &Top<'_>, look: Look, height: Option<usize>) -> String {
    let line = |tone, text: &str| look.paint(tone, text) + "\n";
    let mut page = String::new();
    for (tone, text) in summary(top) {
        page += &line(tone, &text);
    }
    let mut sections = sections(top.memory, top.activity);
    // Each section follows an empty line, and the cursor needs a line of its own.
    let fixed = page.lines().count() + sections.len() * (HEAD_LINES + 1) + 1;
    let room = height.map_or(usize::MAX, |it| it.saturating_sub(fixed).max(sections.len()));
    while sections.iter().map(|it| it.weights.len()).sum::<usize>() > room
        && let Some(longest) = sections.iter_mut().max_by_key(|it| it.weights.len())
    {
        longest.drop_row();
    }
    for Section { title, lines, .. } in sections {
        page += &format!("\n{}", line(Tone::Strong, &title));
        for (at, text) in lines.iter().enumerate() {
            page += &line(if at == 0 { Tone::Faint } else { Tone::Usual }, text);
        }
    }
    page
}

fn summary(Top { prefix, memory, activity }: &Top<'_>) -> Vec<(Tone, String)> {
    let mut lines = Vec::new();
    if memory.error.is_none() {
        let keys = if memory.keys == 1 { "1 key".into() } else { format!("{} keys", memory.keys) };
        let under = if prefix.is_empty() { String::new() } else { format!(" under {prefix}") };
        let (total, sources) = (bytes(memory.bytes), memory.sources.join(", "));
        lines.push((Tone::Strong, format!("{total} in {keys}{under}, measured on {sources}")));
    }
    let warnings = memory.warnings.iter().chain(&activity.warnings);
    lines.extend(warnings.map(|it| (Tone::Warning, it.clone())));
    lines
}

fn sections(memory: &Memory, activity: &Activity) -> [Section; 4] {
    let share = |part: u64| format!("{:.1}%", 100.0 * part as f64 / memory.bytes.max(1) as f64);
    let prefixes = memory.prefixes.iter().map(|Prefix { prefix, db, depth, bytes: size, keys }| {
        let name = "  ".repeat(*depth) + prefix.as_deref().unwrap_or("(other keys)");
        let db = db.map(|db| db.to_string()).unwrap_or_default();
        let part = share(size.value.min(memory.bytes));
        (size.value, [estimate(*size, bytes), part, estimate(*keys, count), db, name])
    });
    let largest = memory.largest.iter().map(|it| {
        let (size, kind) = (it.bytes, it.kind.clone());
        (size, [bytes(size), share(size), kind, it.db.to_string(), name(&it.name)])
    });
    let keys = activity.keys.iter().map(|it| {
        let [time, commands, traffic] = rates(&it.rates);
        (it.rates.ns_per_s.value, [time, commands, traffic, it.db.to_string(), name(&it.name)])
    });
    let clients = activity.clients.iter().map(|it| {
        let [time, commands, traffic] = rates(&it.rates);
        let [address, user, name] = [&it.address, &it.user, &it.name].map(String::clone);
        (it.rates.ns_per_s.value, [time, commands, traffic, address, user, name])
    });
    let error = memory.error.as_ref();
    [
        Section::new(
            "MEMORY BY PREFIX",
            ["memory", "share", "keys", "db", "prefix"],
            prefixes,
            error,
        ),
        Section::new("LARGEST KEYS", ["memory", "share", "type", "db", "key"], largest, error),
        Section::new(
            "BUSIEST KEYS, in one second",
            ["time", "commands", "traffic", "db", "key"],
            keys,
            activity.keys_error.as_ref(),
        ),
        Section::new(
            "BUSIEST CLIENTS, in one second",
            ["time", "commands", "traffic", "address", "user", "name"],
            clients,
            activity.clients_error.as_ref(),
        ),
    ]
}

fn rates(rates: &Rates) -> [String; 3] {
    let time = |nanos: u64| match nanos {
        ..999_000 => format!("{} µs", nanos.div_ceil(1_000)),
        _ => format!("{:.1} ms", nanos as f64 / 1e6),
    };
    [
        estimate(rates.ns_per_s, time),
        estimate(rates.commands_per_s, count),
        estimate(rates.bytes_per_s, bytes),
    ]
}

fn count(number: u64) -> String {
    number.to_string()
}

fn estimate(Estimate { value, error }: Estimate, format: fn(u64) -> String) -> String {
    match error {
        0 => format(value),
        _ => format!("{} ± {}", format(value), format(error)),
    }
}

fn name(Excerpt { text, cut }: &Excerpt) -> String {
    if *cut { format!("{text}...") } else { text.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_terminal_keeps_the_largest_prefixes_and_their_parents() {
        let row = |(name, depth, value): (&str, usize, u64)| Prefix {
            prefix: Some(name.into()),
            db: Some(0),
            depth,
            bytes: Estimate { value, error: 5 },
            keys: Estimate { value: 2, error: 0 },
        };
        let rows = [("a:", 0, 60), ("a:x:", 1, 50), ("a:y:", 1, 9), ("b:", 0, 20), ("b:x:", 1, 20)];
        let prefixes = rows.into_iter().chain([("c:", 0, 20), ("d:", 0, 30)]).map(row).collect();
        let memory = Memory { bytes: 130, prefixes, ..Memory::default() };
        let top = Top { prefix: String::new(), memory: &memory, activity: &Activity::default() };
        let text = page(&top, Look::Plain, Some(18));
        let names = Vec::from_iter(text.split_whitespace().filter(|word| word.ends_with(':')));
        assert_eq!((names, text.lines().count()), (vec!["a:", "a:x:", "b:", "d:"], 17), "{text}");
        assert!(text.contains("60 B ± 5 B"), "{text}");
    }
}
