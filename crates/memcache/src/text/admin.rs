//! Text commands about the server: `stats`, `flush_all`, `version` and the tuning commands.

use super::{BAD_EXPIRY, Request};
use crate::VERSION;
use crate::format::{Format, Operation, Report};
use crate::line::{BAD_FORMAT, UNKNOWN_COMMAND};
use crate::numbers::{signed, unsigned};
use crate::request::Requests;

pub(super) fn parse(
    requests: &mut Requests,
    name: &[u8],
    request: &Request<'_>,
) -> Result<(), &'static str> {
    let (queue, status) = (&mut requests.queue, request.format(Format::Status));
    match (name, request.args) {
        (b"stats", args) => stats(requests, args)?,
        (b"version", _) => queue.respond(Format::Fixed, format!("VERSION {VERSION}").as_bytes()),
        (b"flush_all", [] | [b"noreply"]) => queue.flush(0, status),
        (b"flush_all", [delay] | [delay, _]) => {
            queue.flush(signed(delay).ok_or(BAD_EXPIRY)?, status);
        }
        (b"verbosity", [level] | [level, _]) => {
            unsigned(level).ok_or(BAD_FORMAT)?;
            queue.respond(status, b"");
        }
        (b"cache_memlimit", [megabytes] | [megabytes, _]) => {
            let bytes = unsigned(megabytes).and_then(|it| it.checked_mul(1 << 20));
            let bytes = bytes.ok_or(UNKNOWN_COMMAND)?;
            if bytes < 8 << 20 {
                return Err("MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m");
            }
            let mut command = queue.command("config", Operation::Other, status, b"");
            command.arg(b"set").arg(b"maxmemory").number(bytes);
        }
        (b"lru_crawler", [b"metadump", classes]) => list(requests, b"metadump", classes, 0),
        // There are no slabs, LRU segments or crawler to tune.
        (b"slabs", [b"automove" | b"reassign", _, ..])
        | (b"lru", [b"tune" | b"mode" | b"temp_ttl", _, ..])
        | (b"lru_crawler", [b"enable" | b"disable"] | [b"sleep" | b"tocrawl" | b"crawl", _]) => {
            queue.respond(status, b"");
        }
        (b"shutdown", _) => return Err("ERROR: shutdown not enabled"),
        (b"watch", _) => return Err("CLIENT_ERROR watch commands not allowed"),
        _ => return Err(UNKNOWN_COMMAND),
    }
    Ok(())
}

fn stats(requests: &mut Requests, args: &[&[u8]]) -> Result<(), &'static str> {
    match args {
        [b"reset", ..] => requests.reset_stats(Format::Status),
        [b"detail", b"on" | b"off"] => requests.queue.respond(Format::Status, b""),
        [b"detail", b"dump"] => requests.queue.respond(Format::Listing, b""),
        [b"cachedump", class, limit, ..] => {
            if unsigned(class).ok_or(BAD_FORMAT)? >= 64 {
                return Err("CLIENT_ERROR Illegal slab id");
            }
            list(requests, b"cachedump", class, unsigned(limit).ok_or(BAD_FORMAT)?);
        }
        _ => {
            let report = Report::named(args.first().copied().unwrap_or_default());
            let format = Format::Stats(report.ok_or(UNKNOWN_COMMAND)?);
            requests.queue.command("info", Operation::Other, format, b"");
        }
    }
    Ok(())
}

/// Lists the items of some slab classes. All items are reported in class 1.
fn list(requests: &mut Requests, style: &[u8], classes: &[u8], limit: u64) {
    let queue = &mut requests.queue;
    if classes.split(|&byte| byte == b',').any(|class| matches!(class, b"1" | b"all" | b"hash")) {
        queue.command("mc.keys", Operation::Other, Format::Listing, b"").arg(style).number(limit);
    } else {
        queue.respond(Format::Listing, b"");
    }
}
