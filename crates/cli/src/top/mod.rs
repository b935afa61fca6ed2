//! `trefoil top`: what uses the cluster's memory and time. It asks the nodes on their client ports.

mod page;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use trefoil_status::cluster::Status;
use trefoil_status::record::{Record, text};
use trefoil_status::text::split_address;
use trefoil_status::top::{Activity, Memory, Request, Top, parse_prefix};
use trefoil_wire::address::join;

use crate::connection::AskError;
use crate::key::ask_all;
use crate::output::{Reader, print};
use crate::paint::{Look, Tone};
use crate::status::{cluster_status, framed};
use crate::target::{AskOptions, Target, is_denial, is_proxy};

/// A node takes a second on purpose.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Counting slows the nodes' commands, so it pauses this long.
const PAUSE: Duration = Duration::from_secs(1);
/// The keys are walked again after this many times the duration of the last walk.
const WALK_ONE_IN: u32 = 20;
const WALK_EVERY_MAX: Duration = Duration::from_secs(60);

/// Options of `trefoil top`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct TopOptions {
    /// Count only the keys that start with this, and the clients that use them.
    #[arg(value_parser = |text: &str| parse_prefix(text).map(Vec::into_boxed_slice))]
    prefix: Option<Box<[u8]>>,
    /// Print all rows once, as in a pipe. Otherwise a terminal is refreshed until Ctrl-C.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    ask: AskOptions,
}

const EXAMPLES: &str = "\
Each key counts once, however many replicas it has. Estimates show their error after ±.

Examples:
  trefoil top                   watch the cluster of the node on this machine
  trefoil top tenant:42:        look only at the keys with this prefix
  trefoil top --json            print one report as JSON";

pub(crate) fn run(options: &TopOptions) -> Result<()> {
    let (look, prefix) = (Look::of_stdout(), options.prefix.as_deref().unwrap_or_default());
    let is_live = look != Look::Plain && !options.once && !options.ask.json;
    let mut walked = None;
    let mut look_once = || -> Result<String> {
        let target = &options.ask.target;
        let (status, connector) = (status_behind(target)?, target.connector()?);
        let mut ask = |requests: &[Request<'_>]| ask_all(&connector, requests, TIMEOUT);
        let activity = Activity::collect(&status, prefix, &mut ask);
        walked.take_if(|(_, stale_at)| Instant::now() >= *stale_at);
        let (memory, _) = walked.get_or_insert_with(|| {
            let start = Instant::now();
            let memory = Memory::collect(&status, prefix, usize::MAX, &mut ask);
            (memory, start + (start.elapsed() * WALK_ONE_IN).min(WALK_EVERY_MAX))
        });
        let top = Top::new(prefix, memory, &activity).map_err(|why| match is_denial(&why) {
            true => target.explain(AskError::Refused(why)),
            false => anyhow!("no node has answered: {why}"),
        })?;
        Ok(match options.ask.json {
            true => format!("{}\n", serde_json::to_string_pretty(&top)?),
            false => page::page(&top, look, terminal_height().filter(|_| is_live)),
        })
    };
    // A mistake in the options ends the command, but a later outage does not.
    let mut text = look_once()?;
    if !is_live {
        print(&text)?;
        return Ok(());
    }
    // Lines do not wrap, so that a long name cannot push the top of the page out of sight.
    while print(&format!("\u{1b}[?7l{}\u{1b}[?7h", framed(look, &text)))? == Reader::Reads {
        thread::sleep(PAUSE);
        text = look_once().unwrap_or_else(|error| {
            format!("{error:#}").lines().map(|line| look.paint(Tone::Bad, line) + "\n").collect()
        });
    }
    Ok(())
}

fn terminal_height() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok()?;
    Some(size.ws_row.into()).filter(|rows| *rows > 0)
}

/// The status of the target's cluster, also if the target is a proxy.
fn status_behind(target: &Target) -> Result<Status> {
    match cluster_status(target) {
        Err(error) if is_proxy(&error) => {
            let leader = leader_of_proxy(target).and_then(|it| cluster_status(&target.at(&it)?));
            leader.with_context(|| format!("cannot ask the nodes behind {}", target.address()))
        }
        other => other,
    }
}

/// A proxy knows its leader's peer address, and passes CONFIG GET on to that node.
fn leader_of_proxy(target: &Target) -> Result<String> {
    let mut connection = target.connect()?;
    let mut ask = |words: &[&str]| connection.ask(words).map_err(|error| target.explain(error));
    let info = text(&ask(&["INFO", "proxy"])?).unwrap_or_default();
    let peer = info.lines().find_map(|line| split_address(line.strip_prefix("proxy_leader:")?));
    let (host, _) = peer.context("the proxy knows no leader")?;
    let ports = ask(&["CONFIG", "GET", "port", "tls-port"])?;
    let name = if target.connector()?.tls.is_some() { "tls-port" } else { "port" };
    let port = Record::new(&ports).text(name).parse().ok().filter(|port| *port > 0);
    Ok(join(host, port.with_context(|| format!("the leader has no {name}; name a node instead"))?))
}
