//! Parses the classic text protocol, and hands meta commands to [`crate::meta`].

mod admin;
pub(crate) mod response;

use crate::format::{Format, Operation};
use crate::line::{BAD_FORMAT, Line, UNKNOWN_COMMAND, Words, value_len};
use crate::numbers::{signed, unsigned};
use crate::request::{Login, Mode, Requests, Step, Store, UNAUTHENTICATED_LEN_MAX};
use crate::{KEY_LEN_MAX, meta};

/// The longest line, in bytes, except for retrievals.
const LINE_LEN_MAX: usize = 8 << 10;
/// As in memcached, the end of such a line is not waited for beyond this many bytes.
const PARTIAL_LINE_LEN_MAX: usize = 2 << 10;
const RETRIEVAL_LEN_MAX: usize = 4 << 20;
const RETRIEVAL_KEYS_MAX: usize = 250_000;
/// One more than any command but a retrieval takes.
const ARGS_MAX: usize = 7;

const BAD_EXPIRY: &str = "CLIENT_ERROR invalid exptime argument";

/// Queues the request at the front of `input`.
#[inline]
pub(crate) fn parse(requests: &mut Requests, input: &[u8]) -> Step {
    let is_retrieval = matches!(
        input,
        [b'g', b'e' | b'a', b't', b' ', ..] | [b'g', b'e' | b'a', b't', b's', b' ', ..]
    );
    let len_max = match is_retrieval {
        _ if requests.login == Login::Required => UNAUTHENTICATED_LEN_MAX,
        true => RETRIEVAL_LEN_MAX,
        false => LINE_LEN_MAX,
    };
    let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(len_max)]) else {
        let len_max = if is_retrieval { len_max } else { PARTIAL_LINE_LEN_MAX };
        if input.len() < len_max {
            return Step::NeedsNewline(len_max);
        }
        let error = format!("CLIENT_ERROR line is longer than {len_max} bytes");
        requests.queue.quit(Format::Fixed, error.as_bytes());
        return Step::Closed;
    };
    let text = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
    let line = Line { text, len: end + 1, rest: &input[end + 1..] };
    let mut words = Words(text);
    let parsed = match words.next().unwrap_or_default() {
        name @ (b"get" | b"gets" | b"gat" | b"gats") => {
            retrieval(requests, name, words).map(|()| Step::Consumed(line.len))
        }
        &[b'm', letter] => meta::parse(requests, letter, words, &line),
        name => Ok(simple(requests, name, words, &line)),
    };
    parsed.unwrap_or_else(|error| {
        requests.queue.respond(Format::Fixed, error.as_bytes());
        Step::Consumed(line.len)
    })
}

/// Queues one command for each key. The server prefetches and routes them like any pipeline.
#[inline]
fn retrieval(
    requests: &mut Requests,
    name: &[u8],
    mut keys: Words<'_>,
) -> Result<(), &'static str> {
    let expiry = match name[1] {
        b'a' => Some(signed(keys.next().ok_or(UNKNOWN_COMMAND)?).ok_or(BAD_EXPIRY)?),
        _ => None,
    };
    let mut next =
        Some(keys.next().ok_or(if expiry.is_some() { "END" } else { UNKNOWN_COMMAND })?);
    let (with_cas, queue) = (name.len() == 4, &mut requests.queue);
    let (start, mut count) = (queue.mark(), 0);
    while let Some(key) = next {
        count += 1;
        if key.len() > KEY_LEN_MAX || count > RETRIEVAL_KEYS_MAX {
            queue.roll_back(start);
            let is_too_many = count > RETRIEVAL_KEYS_MAX;
            return Err(if is_too_many {
                "CLIENT_ERROR more than 250000 keys"
            } else {
                BAD_FORMAT
            });
        }
        next = keys.next();
        let format = Format::Value { with_cas, is_last: next.is_none() };
        if let Some(expiry) = expiry {
            let mut command = queue.command("mc.gat", Operation::Touch, format, key);
            command.arg(key).option(b'T', expiry).arg(b"v").arg(b"c");
        } else if with_cas {
            queue.command("mc.get", Operation::Get, format, key).arg(key).arg(b"v").arg(b"c");
        } else {
            queue.command("mc.get", Operation::Get, format, key).arg(key);
        }
    }
    Ok(())
}

/// A request with a few arguments, the last of which may be `noreply`.
struct Request<'a> {
    args: &'a [&'a [u8]],
    is_silent: bool,
}

impl Request<'_> {
    /// Returns the first `N` arguments. memcached ignores one more, whether or not it is `noreply`.
    fn exactly<const N: usize>(&self) -> Result<[&[u8]; N], &'static str> {
        self.args.first_chunk().copied().filter(|_| self.args.len() <= N + 1).ok_or(UNKNOWN_COMMAND)
    }

    fn format(&self, format: Format) -> Format {
        if self.is_silent { Format::Silent } else { format }
    }
}

fn simple(requests: &mut Requests, name: &[u8], words: Words<'_>, line: &Line<'_>) -> Step {
    let (mut args, mut count) = ([&b""[..]; ARGS_MAX], 0);
    for (arg, word) in args.iter_mut().zip(words) {
        *arg = word;
        count += 1;
    }
    let args = &args[..count];
    let is_key = name == b"delete" && count == 1;
    let request = Request { args, is_silent: matches!(args, [.., b"noreply"]) && !is_key };
    let done = |()| Step::Consumed(line.len);
    let parsed = match name {
        b"set" | b"add" | b"replace" | b"append" | b"prepend" | b"cas" => {
            storage(requests, name, &request, line)
        }
        b"incr" => arithmetic(requests, "mc.incr", Operation::Increment, &request).map(done),
        b"decr" => arithmetic(requests, "mc.decr", Operation::Decrement, &request).map(done),
        b"delete" => delete(requests, &request).map(done),
        b"touch" => touch(requests, &request).map(done),
        // A web page can make a browser send HTTP here. The body must not run as commands.
        _ if name == b"quit" || args.last().is_some_and(|last| last.starts_with(b"HTTP/")) => {
            requests.queue.quit(Format::Silent, b"");
            Ok(Step::Closed)
        }
        _ => admin::parse(requests, name, &request).map(done),
    };
    parsed.unwrap_or_else(|error| {
        let is_known = error != UNKNOWN_COMMAND;
        let format = if is_known { request.format(Format::Fixed) } else { Format::Fixed };
        requests.queue.respond(format, error.as_bytes());
        done(())
    })
}

fn checked_key(key: &[u8]) -> Result<&[u8], &'static str> {
    if key.len() <= KEY_LEN_MAX { Ok(key) } else { Err(BAD_FORMAT) }
}

fn storage(
    requests: &mut Requests,
    name: &[u8],
    request: &Request<'_>,
    line: &Line<'_>,
) -> Result<Step, &'static str> {
    let ([key, flags, expiry, len], cas) = if name == b"cas" {
        let [args @ .., cas] = request.exactly::<5>()?;
        (args, Some(unsigned(cas).ok_or(BAD_FORMAT)?))
    } else {
        (request.exactly()?, None)
    };
    let (key, expiry, len) =
        (checked_key(key)?, signed(expiry).ok_or(BAD_FORMAT)?, value_len(len)?);
    // memcached drops the upper bits too.
    let flags = unsigned(flags).ok_or(BAD_FORMAT)? as u32;
    let total = line.len_with_block(len);
    if len > requests.value_len_max(key) {
        requests.queue.too_large((name == b"set").then_some(key), request.format(Format::Fixed));
        return Ok(Step::Consumed(total));
    }
    let mode = match name {
        b"add" => Mode::Add,
        b"replace" => Mode::Replace,
        b"append" => Mode::Append,
        b"prepend" => Mode::Prepend,
        _ => Mode::Set,
    };
    let format = request.format(Format::Status);
    match line.block(len) {
        None => return Ok(Step::NeedsBytes(total)),
        Some(Err(error)) => requests.queue.respond(request.format(Format::Fixed), error.as_bytes()),
        Some(Ok(value)) if requests.login == Login::Required && name == b"set" => {
            match memchr::memchr(b' ', value) {
                Some(space) => requests.log_in(&value[..space], &value[space + 1..], format),
                None => requests.queue.respond(
                    request.format(Format::Fixed),
                    b"CLIENT_ERROR bad authentication token format",
                ),
            }
        }
        Some(Ok(value)) => {
            requests.store(&Store { mode, key, value, flags, expiry, cas }, format, b"");
        }
    }
    Ok(Step::Consumed(total))
}

fn arithmetic(
    requests: &mut Requests,
    name: &str,
    operation: Operation,
    request: &Request<'_>,
) -> Result<(), &'static str> {
    let [key, delta] = request.exactly()?;
    let key = checked_key(key)?;
    let delta = unsigned(delta).ok_or("CLIENT_ERROR invalid numeric delta argument")?;
    let format = request.format(Format::Status);
    requests.queue.command(name, operation, format, b"").arg(key).option(b'D', delta).arg(b"v");
    Ok(())
}

fn delete(requests: &mut Requests, request: &Request<'_>) -> Result<(), &'static str> {
    let key = match request.args {
        [key] | [key, b"0" | b"noreply"] | [key, b"0", b"noreply"] => checked_key(key)?,
        [_, _] | [_, _, _] => {
            return Err("CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]");
        }
        _ => return Err(UNKNOWN_COMMAND),
    };
    requests.queue.command("del", Operation::Delete, request.format(Format::Status), b"").arg(key);
    Ok(())
}

fn touch(requests: &mut Requests, request: &Request<'_>) -> Result<(), &'static str> {
    let [key, expiry] = request.exactly()?;
    let (key, expiry) = (checked_key(key)?, signed(expiry).ok_or(BAD_EXPIRY)?);
    let format = request.format(Format::Status);
    requests.queue.command("mc.gat", Operation::Touch, format, b"").arg(key).option(b'T', expiry);
    Ok(())
}
