//! `trefoil key`: asks each replica of a key for its own copy, and prints how they compare.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Args;
use trefoil_status::cluster::Status;
use trefoil_status::key::{
    Contrast, Element, Excerpt, KeyView, Replica, Request, StoredValue, Verdict, unescape,
};
use trefoil_status::text::{bytes, span, split_address, utc};
use trefoil_wire::resp::client::Value;

use crate::all_nodes::reason;
use crate::connection::{AskError, Connector, DEFAULT_TIMEOUT};
use crate::output::print;
use crate::paint::{Look, Tone, usual};
use crate::target::{AskOptions, is_denial};

/// The most characters of a value in the table of replicas.
const CELL_CHARS_MAX: usize = 40;
/// The longest wait for a page of a value, which is large, from a node that has just answered.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Options of `trefoil key`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct KeyOptions {
    /// The key. As in the output, \xHH is a byte and \\ is a backslash.
    name: OsString,
    /// The database.
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 0,
          value_parser = clap::value_parser!(u8).range(..16))]
    db: u8,
    #[command(flatten)]
    ask: AskOptions,
}

const EXAMPLES: &str = "\
The replicas are read at slightly different moments, so a write in between shows as a difference.

Exit codes:
  0  no replica is known to differ, also if the key does not exist
  1  the replicas differ, or the key has siblings or several types
  3  a replica has not answered, or a login or permission is refused

Examples:
  trefoil key cart:42               ask the cluster of the node on this machine
  trefoil key cart:42 --json        print the same as JSON";

/// Runs the command. Failures exit with 3, so that 1 always means a difference.
pub(crate) fn run(options: &KeyOptions) -> ExitCode {
    ExitCode::from(show(options).unwrap_or_else(|error| {
        trefoil_server::terminal::print_error(&format!("{error:#}"));
        3
    }))
}

fn show(options: &KeyOptions) -> Result<u8> {
    let target = &options.ask.target;
    let (status, connector) = (crate::status::cluster_status(target)?, target.connector()?);
    let name = options.name.to_str().map_or_else(|| options.name.as_bytes().to_vec(), unescape);
    let ask = |requests: &[Request<'_>]| {
        let reads_values = requests.iter().any(|(_, words)| words[1] == b"VALUE");
        ask_all(&connector, requests, if reads_values { PAGE_TIMEOUT } else { DEFAULT_TIMEOUT })
    };
    let view = KeyView::collect(&status, options.db, &name, &ask).map_err(|why| {
        if is_denial(&why) { target.explain(AskError::Refused(why)) } else { anyhow!(why) }
    })?;
    print(&match options.ask.json {
        true => format!("{}\n", serde_json::to_string_pretty(&view)?),
        false => page(&view, &status, Look::of_stdout()),
    })?;
    Ok(match view.verdict {
        _ if !view.siblings.is_empty() || view.siblings_denied.is_some() => 1,
        Verdict::Differs => 1,
        Verdict::Unknown => 3,
        Verdict::Same | Verdict::Similar => 0,
    })
}

/// Sends each node its command, all at once.
pub(crate) fn ask_all(
    connector: &Connector,
    requests: &[Request<'_>],
    timeout: Duration,
) -> Vec<Result<Value, String>> {
    let ask = |(node, words): &Request<'_>| {
        let (host, port) = split_address(&node.address).ok_or("its client address is not known")?;
        let words = Vec::from_iter(words.iter().map(Vec::as_slice));
        connector.open(host, port).and_then(|mut it| it.ask_bytes(timeout, &words)).map_err(reason)
    };
    thread::scope(|scope| {
        let threads = Vec::from_iter(requests.iter().map(|it| scope.spawn(move || ask(it))));
        threads.into_iter().map(|it| it.join().expect("asking does not panic")).collect()
    })
}

fn page(view: &KeyView, status: &Status, look: Look) -> String {
    let line = |tone, text: &str| look.paint(tone, text) + "\n";
    let mut page = line(Tone::Strong, &format!("{}  (database {})", view.key, view.db));
    let parts = [
        Some(format!("slot {}", view.slot)),
        view.shard.map(|shard| format!("shard {shard}")),
        view.partition.map(|partition| format!("partition {partition}")),
        view.home.as_ref().map(|home| format!("home {home}")),
    ];
    page += &line(Tone::Usual, &format!("Lives in  {}", joined(parts)));
    match &view.value {
        None => page += &line(Tone::Warning, &format!("No such key on {}", view.reference)),
        Some(value) => {
            let memory = value.memory.map(|it| format!("{} of memory", bytes(it)));
            page +=
                &line(Tone::Usual, &format!("Type      {}", joined([Some(shape(value)), memory])));
            let deadline = value.deadline_ms.map_or("none".into(), |at_ms| {
                format!("{} (in {})", utc(at_ms), span(at_ms.saturating_sub(status.at_ms)))
            });
            page += &line(Tone::Usual, &format!("Deadline  {deadline}"));
            page += &format!("\n{}", line(Tone::Strong, &format!("VALUE on {}", view.reference)));
            page.extend(value.preview.iter().map(|it| line(Tone::Usual, &element(it))));
            let left = value.length.unwrap_or(0).saturating_sub(value.preview.len() as u64);
            if value.preview.is_empty() {
                page += &line(Tone::Faint, "(no preview)");
            } else if value.kind != "string" && left > 0 {
                page += &line(Tone::Faint, &format!("and {left} more"));
            }
        }
    }
    let is_conflict = view.verdict == Verdict::Same && !view.siblings.is_empty();
    let summary = line(if is_conflict { Tone::Warning } else { tone(view.verdict) }, &view.summary);
    page += &format!("\n{summary}");
    let rows = Vec::from_iter(view.replicas.iter().map(replica_row));
    page += &look.table(["node", "role", "state", "lag", "copy", "holds"], &rows);
    page.extend(view.replicas.iter().map(|it| differences(it, view, look)));
    page + &siblings(view, look)
}

fn differences(replica: &Replica, view: &KeyView, look: Look) -> String {
    if replica.differences.is_empty() {
        return String::new();
    }
    let is_set = replica.value.as_ref().is_some_and(|it| it.kind == "set");
    let side = |value: &Option<Contrast>| match value {
        None => (Tone::Warning, "absent".into()),
        Some(_) if is_set => usual("present"),
        Some(value) => usual(contrasted(value)),
    };
    let rows = Vec::from_iter(replica.differences.iter().map(|it| {
        let offset = it.own.as_ref().zip(it.reference.as_ref()).map(|(own, _)| own);
        let offset = offset.filter(|own| own.cut_before || it.name.is_none() && it.index.is_none());
        let place = [
            it.name.as_ref().map(contrasted),
            it.index.map(|index| format!("index {index}")),
            offset.map(|own| format!("byte {}", own.offset)),
        ];
        [usual(joined(place)), side(&it.own), side(&it.reference)]
    }));
    let title = format!("DIFFERENCES on {}", replica.display_name);
    let table = look.table(["at", &replica.display_name, &view.reference], &rows);
    let more = match replica.difference_count - rows.len() {
        0 => String::new(),
        left => look.paint(Tone::Faint, &format!("and {left} more")) + "\n",
    };
    format!("\n{}\n{table}{more}", look.paint(Tone::Strong, &title))
}

fn contrasted(Contrast { before, text, after, cut_before, cut, .. }: &Contrast) -> String {
    let start = if *cut_before { "..." } else { "" };
    start.to_owned() + &quoted(&Excerpt { text: format!("{before}{text}{after}"), cut: *cut })
}

fn siblings(view: &KeyView, look: Look) -> String {
    let line = |tone, text: &str| look.paint(tone, text) + "\n";
    let mut page = String::new();
    for group in &view.siblings {
        let place = Some(&group.name).filter(|it| !it.text.is_empty());
        let whole = if group.kind.is_empty() { " between types" } else { "" };
        let place = place.map_or(whole.into(), |name| format!(" in {}", quoted(name)));
        page += &format!("\n{}", line(Tone::Warning, &format!("CONFLICT{place}")));
        for sibling in &group.values {
            let (region, at) = (sibling.region.as_deref().unwrap_or("?"), sibling.at_ms);
            let at = at.map_or(String::new(), |ms| format!(" at {}", utc_with_millis(ms)));
            let kind = sibling.kind.as_ref().map_or(String::new(), |kind| format!("{kind} "));
            let value = quoted(&sibling.value);
            page += &line(Tone::Usual, &format!("{kind}{value} from {region}{at}"));
            if let Some(it) = sibling.contrast.as_ref().filter(|it| !it.is_whole()) {
                let text = format!("  Differs at byte {}: {}", it.offset, contrasted(it));
                page += &line(Tone::Usual, &text);
            }
            let step = sibling.command.as_deref().unwrap_or(match sibling.kind {
                Some(_) if group.values.last() == Some(sibling) => "write to it",
                Some(_) => "delete the key, and write the value again from CONFLICT LOG",
                None => "write the value again",
            });
            page += &line(Tone::Faint, &format!("  To keep it: {step}"));
        }
    }
    if view.more_siblings {
        page += &line(Tone::Faint, "Other fields may have siblings; CONFLICT SIBLINGS lists all.");
    }
    if let Some(why) = &view.siblings_denied {
        page += &format!("\n{}", line(Tone::Warning, &format!("The key has siblings: {why}")));
    }
    page
}

fn replica_row(replica: &Replica) -> [(Tone, String); 6] {
    let lag = [replica.lag_ms.map(span), replica.lag_records.map(|it| format!("{it} records"))];
    let copy = match replica.verdict {
        Verdict::Same => "same".into(),
        Verdict::Similar => replica.detail.clone(),
        Verdict::Unknown => format!("unknown: {}", replica.detail),
        Verdict::Differs => format!("DIFFERS: {}", replica.detail),
    };
    let holds = match &replica.value {
        None if replica.verdict == Verdict::Unknown => String::new(),
        None => "nothing".into(),
        Some(value) => {
            let start = Vec::from_iter(value.preview.iter().map(element)).join(", ");
            let end = if start.chars().count() > CELL_CHARS_MAX { "..." } else { "" };
            let start = String::from_iter(start.chars().take(CELL_CHARS_MAX));
            format!("{}: {start}{end}", shape(value))
        }
    };
    let is_well = matches!(replica.state, "ok" | "streaming");
    [
        usual(&replica.display_name),
        usual(replica.role),
        (if is_well { Tone::Usual } else { Tone::Warning }, replica.state.into()),
        usual(joined(lag)),
        (tone(replica.verdict), copy),
        usual(holds),
    ]
}

fn tone(verdict: Verdict) -> Tone {
    match verdict {
        Verdict::Same => Tone::Good,
        Verdict::Similar => Tone::Usual,
        Verdict::Unknown => Tone::Warning,
        Verdict::Differs => Tone::Bad,
    }
}

fn shape(value: &StoredValue) -> String {
    let unit = if value.kind == "string" { "byte" } else { "element" };
    match value.length {
        None => value.kind.clone(),
        Some(1) => format!("{}, 1 {unit}", value.kind),
        Some(length) => format!("{}, {length} {unit}s", value.kind),
    }
}

fn element(Element { name, value }: &Element) -> String {
    name.as_ref().map_or(String::new(), |name| quoted(name) + " = ") + &quoted(value)
}

fn utc_with_millis(at_ms: u64) -> String {
    utc(at_ms).replace(" UTC", &format!(".{:03} UTC", at_ms % 1_000))
}

/// A text never contains the quote that ends it.
fn quoted(Excerpt { text, cut }: &Excerpt) -> String {
    let rest = if *cut { "..." } else { "" };
    match text.contains('"') && !text.contains('\'') {
        true => format!("'{text}'{rest}"),
        false => format!("\"{}\"{rest}", text.replace('"', "\\x22")),
    }
}

fn joined<const N: usize>(parts: [Option<String>; N]) -> String {
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}
