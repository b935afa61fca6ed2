//! `trefoil changes`: prints the changes feed as JSON lines, or delivers it to a receiver.

mod delivery;
mod exec;
mod lines;
pub(crate) mod nodes;
mod signature;
mod sizing;
mod webhook;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use rustix::fs::{FileType, fstat};
use signal_hook::consts::{SIGINT, SIGTERM};
use trefoil_replica::feed::change_slots::Cursor;
use trefoil_server::terminal::print_error;
use trefoil_status::record::{rows, text};
use trefoil_wire::resp::client::Value;

use crate::output::{Reader, print};
use crate::target::Target;
use delivery::{Delivery, DeliveryOptions, Outcome};
use nodes::{Nodes, Retry, has_slot_moved, is_migrated};

/// How long a read blocks, which also bounds the time to notice a signal.
const BLOCK_MS: &[u8] = b"500";
/// A node ends such a read sooner than this when a cutover waits for an acknowledgement.
const EARLY_REPLY: Duration = Duration::from_millis(450);
/// A node that has more log to search does not send an empty reply sooner than this.
const SHORT_READ: Duration = Duration::from_secs(1);
/// The shortest time between acknowledgements of printed events.
const ACK_INTERVAL: Duration = Duration::from_millis(250);
/// The same without events. An acknowledgement is a write, which itself advances the cursor.
const IDLE_ACK_INTERVAL: Duration = Duration::from_secs(10);

/// The options of `trefoil changes`.
#[derive(Args, Debug)]
#[command(after_help = HELP, after_long_help = HELP)]
pub(crate) struct ChangesOptions {
    /// Keep waiting for changes, and reconnect after a failure.
    #[arg(long, short)]
    follow: bool,
    /// Where to begin: a cursor, `now`, or `start` for the cluster's first write. [default: `now`
    /// with --follow, `start` without]
    #[arg(long, value_name = "CURSOR|now|start", group = "position")]
    from: Option<String>,
    /// Begin with all existing keys.
    #[arg(long, group = "position")]
    snapshot: bool,
    /// Continue from this slot, with its pattern, and acknowledge the printed or accepted events.
    #[arg(long, value_name = "NAME", group = "position")]
    slot: Option<String>,
    /// Print only the keys that match this glob pattern.
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "slot")]
    pattern: Option<OsString>,
    /// End a batch with the transaction that reaches this many events, or about 1 MB.
    #[arg(
        long,
        value_name = "EVENTS",
        default_value_t = 1000,
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    batch_size: u32,
    #[command(flatten)]
    delivery: DeliveryOptions,
    /// Client addresses of several nodes, to use in turn instead of --host and --port.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        value_parser = nodes::parse_address,
        conflicts_with_all = ["host", "port"],
        help_heading = "Connection"
    )]
    cluster: Vec<(String, u16)>,
    #[command(flatten)]
    target: Target,
}

const HELP: &str = "\
Each event is one line. The last line of each batch has a `cursor`, from which --from resumes.
A string that is not UTF-8 is printed as {\"base64\":\"...\"}.
Without --follow, the command stops after the existing changes, and prints its cursor to standard
error.
With --exec or --webhook, a batch is repeated until it is accepted, and only then acknowledged.

Examples:
  trefoil changes --follow --match 'user:*'
  trefoil changes --snapshot > keys.jsonl
  redis-cli CHANGES SLOT CREATE search SNAPSHOT
  trefoil changes --follow --slot search --cluster db-1:6379,db-2:6379 --exec ./index
  trefoil changes --follow --slot search --webhook https://search.example/changes";

const PIPE_WARNING: &str = "warning: lines are acknowledged once they are in the pipe, even if its \
    reader then fails; use --exec or --webhook to lose none";

/// One reply of CHANGES READ.
struct Batch<'r> {
    cursor: String,
    events: &'r [Value],
    in_snapshot: bool,
}

impl Batch<'_> {
    fn parse(reply: &Value) -> Result<Batch<'_>> {
        let parse = || {
            let [cursor, events, in_snapshot, ..] = reply.as_elements()? else { return None };
            Some(Batch {
                cursor: text(cursor)?,
                events: events.as_elements()?,
                in_snapshot: in_snapshot.as_integer()? != 0,
            })
        };
        parse().context("invalid reply to CHANGES READ")
    }

    fn print(&self) -> Result<Reader> {
        let lines = lines::format(self.events, Some(&self.cursor));
        print(&lines).context("cannot write to standard output")
    }
}

/// The end of the feed when the command began. Without it, steady writes would keep it running.
struct End(Option<Cursor>);

impl End {
    fn now(nodes: &mut Nodes) -> Result<End> {
        let reply = match nodes.call(&[b"CHANGES", b"READ", b"$"], Retry::EachNode) {
            Err(error) if is_migrated(&error) => None,
            reply => reply?,
        };
        let batch = reply.as_ref().map(Batch::parse).transpose()?;
        Ok(End(batch.and_then(|batch| Cursor::decode(batch.cursor.as_bytes()))))
    }

    /// Cursors from different replicas cannot be compared, so a read that finds nothing counts too.
    fn is_reached(&self, batch: &Batch<'_>, read_time: Duration) -> bool {
        let cursors = self.0.as_ref().zip(Cursor::decode(batch.cursor.as_bytes()));
        cursors.is_some_and(|(end, cursor)| end.is_covered_by(&cursor))
            || (batch.events.is_empty() && !batch.in_snapshot && read_time < SHORT_READ)
    }
}

/// Runs `trefoil changes`.
pub(crate) fn run(options: &ChangesOptions) -> Result<()> {
    let stop = stop_on_signal()?;
    let batch_size = options.batch_size as usize;
    let mut delivery = Delivery::new(&options.delivery, batch_size, options.follow)?;
    let mut nodes = Nodes::new(&options.target, &options.cluster)?;
    let retry = if options.follow { Retry::Until(&stop) } else { Retry::EachNode };
    let Some((mut cursor, pattern)) = start(options, &mut nodes, retry)? else { return Ok(()) };
    let end = if options.follow { None } else { Some(End::now(&mut nodes)?) };
    let mut slot = options.slot.as_deref().map(|name| Slot::new(name, delivery.is_some()));
    if let Some(slot) = &slot {
        // This changes nothing, but fails before any delivery if the slot is another user's.
        slot.acknowledge(&mut nodes, &cursor, Retry::Never)?;
        if delivery.is_none() && prints_to_pipe() {
            print_error(PIPE_WARNING);
        }
    }
    let (mut has_read, mut outcome) = (false, Ok(Outcome::Accepted));
    while !stop.load(Ordering::Relaxed) {
        let count = delivery.as_ref().map_or(batch_size, Delivery::count).to_string();
        let mut words: Vec<&[u8]> =
            vec![b"CHANGES", b"READ", cursor.as_bytes(), b"COUNT", count.as_bytes()];
        words.extend(pattern.iter().flat_map(|pattern| [b"MATCH".as_slice(), pattern]));
        // The first read turns `$` into a cursor at once, so that a reconnect misses nothing.
        if options.follow && has_read {
            words.extend([b"BLOCK", BLOCK_MS]);
        }
        let begun = Instant::now();
        let reply = match (nodes.call(&words, retry), &slot) {
            (Err(error), Some(slot)) if has_slot_moved(&error) => {
                cursor = slot_position(&mut nodes, slot.name, retry)?.ok_or(error)?.0;
                continue;
            }
            (Err(error), _) if is_migrated(&error) => {
                outcome = Err(error);
                None
            }
            (reply, _) => reply?,
        };
        let Some(reply) = reply else { break };
        let batch = Batch::parse(&reply)?;
        if let Some(delivery) = &mut delivery {
            let mut report = || slot.iter().for_each(|slot| slot.report_pending(&mut nodes));
            outcome = delivery.send(&cursor, &batch, &stop, &mut report);
            match outcome {
                Ok(Outcome::Accepted) => {}
                Ok(Outcome::TooLarge) => continue,
                Ok(Outcome::Stopped) | Err(_) => break,
            }
        } else if batch.print()? == Reader::Gone {
            return Ok(());
        }
        let is_done = end.as_ref().is_some_and(|end| end.is_reached(&batch, begun.elapsed()));
        let is_urgent = !batch.events.is_empty() || (has_read && begun.elapsed() < EARLY_REPLY);
        (cursor, has_read) = (batch.cursor, true);
        if is_done {
            break;
        }
        if let Some(slot) = &mut slot {
            slot.advance(&mut nodes, &cursor, is_urgent)?;
        }
    }
    if has_read {
        print_error(&format!("stopped at cursor {cursor}"));
        if let Some(slot) = &slot {
            slot.acknowledge(&mut nodes, &cursor, Retry::EachNode)?;
        }
    }
    outcome.map(drop)
}

fn prints_to_pipe() -> bool {
    fstat(std::io::stdout()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::Fifo)
}

/// Returns a flag that SIGINT and SIGTERM set. A second signal ends the process at once.
fn stop_on_signal() -> Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_default(signal, Arc::clone(&stop))?;
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    Ok(stop)
}

/// The first cursor and the pattern, unless a signal arrives first.
fn start(
    options: &ChangesOptions,
    nodes: &mut Nodes,
    retry: Retry<'_>,
) -> Result<Option<Position>> {
    let pattern = options.pattern.as_ref().map(|it| it.as_bytes().to_vec());
    match &options.slot {
        Some(name) => slot_position(nodes, name, retry),
        None => Ok(Some((first_cursor(options), pattern))),
    }
}

fn first_cursor(options: &ChangesOptions) -> String {
    match options.from.as_deref() {
        None if options.snapshot => "SNAPSHOT",
        None if options.follow => "$",
        Some("now") => "$",
        None | Some("start") => "0",
        Some(cursor) => sizing::position(cursor),
    }
    .to_owned()
}

/// A cursor and a pattern.
type Position = (String, Option<Vec<u8>>);

/// Returns `None` if `retry` gives up without an error.
fn slot_position(nodes: &mut Nodes, name: &str, retry: Retry<'_>) -> Result<Option<Position>> {
    let Some(slots) = nodes.call(&[b"CHANGES", b"SLOT", b"LIST"], retry)? else { return Ok(None) };
    let Some(slot) = rows(&slots).into_iter().find(|slot| slot.text("name") == name) else {
        bail!("there is no slot '{name}'\nCreate it with: redis-cli CHANGES SLOT CREATE {name}");
    };
    if let Some(stream) = slot.said("into") {
        bail!("the slot '{name}' feeds the stream '{stream}'; read that, or use another slot");
    }
    let pattern = slot.get("match").and_then(Value::as_bytes).map(<[u8]>::to_vec);
    Ok(Some((slot.text("cursor"), pattern)))
}

/// Limits the rate of acknowledgements to a slot.
struct Slot<'o> {
    name: &'o str,
    /// The shortest time between acknowledgements of events.
    interval: Duration,
    last_attempt: Instant,
    /// There are unacknowledged events, or a cutover is waiting.
    is_urgent: bool,
}

impl Slot<'_> {
    fn new(name: &str, acknowledges_each_batch: bool) -> Slot<'_> {
        let interval = if acknowledges_each_batch { Duration::ZERO } else { ACK_INTERVAL };
        Slot { name, interval, last_attempt: Instant::now(), is_urgent: false }
    }

    /// Acknowledges `cursor` if that is due. All events before it must have been delivered.
    fn advance(&mut self, nodes: &mut Nodes, cursor: &str, is_urgent: bool) -> Result<()> {
        self.is_urgent |= is_urgent;
        let interval = if self.is_urgent { self.interval } else { IDLE_ACK_INTERVAL };
        if self.last_attempt.elapsed() >= interval {
            // Reads continue while the cluster refuses writes; a later attempt covers this one.
            self.is_urgent = !self.acknowledge(nodes, cursor, Retry::Never)?;
            self.last_attempt = Instant::now();
        }
        Ok(())
    }

    /// Shows a node that the slot has events which its consumer has not acknowledged. Otherwise
    /// only the node that sent them would know, and only until it restarts.
    fn report_pending(&self, nodes: &mut Nodes) {
        let words = ["CHANGES", "READ", "SLOT", self.name, "COUNT", "1"].map(str::as_bytes);
        // The batch in hand can still be delivered, and the next read gets a lasting error again.
        let _ = nodes.call(&words, Retry::Never);
    }

    /// Returns whether the cluster has stored the cursor.
    fn acknowledge(&self, nodes: &mut Nodes, cursor: &str, retry: Retry<'_>) -> Result<bool> {
        let words = ["CHANGES", "SLOT", "ACK", self.name, cursor].map(str::as_bytes);
        let reply = match nodes.call(&words, retry) {
            // The cutover has waited for an earlier acknowledgement.
            Err(error) if has_slot_moved(&error) => Ok(None),
            reply => reply,
        };
        let reply = reply.with_context(|| {
            format!("cannot acknowledge the slot '{}', so it may repeat events", self.name)
        })?;
        Ok(reply.is_some())
    }
}
