//! Parses the meta commands `mg`, `ms`, `md`, `ma`, `me` and `mn`.

pub(crate) mod response;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::KEY_LEN_MAX;
use crate::format::{Format, Operation};
use crate::line::{BAD_FORMAT, Line, UNKNOWN_COMMAND, Words, value_len};
use crate::options::Options;
use crate::request::{Mode, Requests, Step, Store};

/// The longest `O` flag, with its letter.
const OPAQUE_LEN_MAX: usize = 32;

/// A request whose flags are valid.
struct Request<'a> {
    /// Decoded, if it was sent in base64.
    key: &'a [u8],
    options: Options,
    flags: Words<'a>,
    line: &'a Line<'a>,
}

/// Queues the meta command whose name ends in `letter`. An error consumes only the line.
pub(crate) fn parse(
    requests: &mut Requests,
    letter: u8,
    mut words: Words<'_>,
    line: &Line<'_>,
) -> Result<Step, &'static str> {
    let key = match letter {
        b'n' => {
            requests.queue.respond(Format::Fixed, b"MN");
            return Ok(Step::Consumed(line.len));
        }
        b'e' => words.next().ok_or(BAD_FORMAT)?,
        b'g' | b's' | b'd' | b'a' => words.next().ok_or(UNKNOWN_COMMAND)?,
        _ => return Err(UNKNOWN_COMMAND),
    };
    if key.len() > KEY_LEN_MAX {
        return Err(BAD_FORMAT);
    }
    let len = (letter == b's').then(|| value_len(words.next().unwrap_or_default())).transpose()?;
    let done = Step::Consumed(len.map_or(line.len, |len| line.len_with_block(len)));
    let mut decoded = [0; KEY_LEN_MAX];
    let queued = validate(letter, key, &words, &mut decoded).and_then(|(key, options)| {
        let request = Request { key, options, flags: words, line };
        match len {
            Some(len) => storage(requests, &request, len),
            None => other(requests, letter, &request).map(|()| done),
        }
    });
    Ok(queued.unwrap_or_else(|reason| {
        requests.queue.respond(Format::Fixed, format!("CLIENT_ERROR {reason}").as_bytes());
        done
    }))
}

fn validate<'a>(
    letter: u8,
    key: &'a [u8],
    flags: &Words<'_>,
    decoded: &'a mut [u8],
) -> Result<(&'a [u8], Options), &'static str> {
    let reword = |reason| match letter {
        b'd' | b'a' => "invalid or duplicate flag",
        _ => reason,
    };
    let options = Options::parse(flags.clone()).map_err(reword)?;
    if options.has(b'W') {
        return Err(reword("invalid flag"));
    }
    if options.has(b'O') && flags.clone().any(|flag| flag[0] == b'O' && flag.len() > OPAQUE_LEN_MAX)
    {
        return Err("opaque token too long");
    }
    if !options.has(b'b') {
        return Ok((key, options));
    }
    let len = STANDARD.decode_slice(key, decoded).map_err(|_| reword("error decoding key"))?;
    Ok((&decoded[..len], options))
}

fn storage(
    requests: &mut Requests,
    request: &Request<'_>,
    len: usize,
) -> Result<Step, &'static str> {
    let &Request { key, options, line, .. } = request;
    let mode = match options.mode {
        None | Some(b'S') => Mode::Set,
        Some(b'E') => Mode::Add,
        Some(b'R') => Mode::Replace,
        Some(b'A') => Mode::Append,
        Some(b'P') => Mode::Prepend,
        Some(_) => return Err("invalid mode for ms M token"),
    };
    let total = line.len_with_block(len);
    if len > requests.value_len_max(key) {
        let overwrites = mode == Mode::Set && options.cas.is_none();
        requests.queue.too_large(overwrites.then_some(key), Format::Fixed);
        return Ok(Step::Consumed(total));
    }
    match line.block(len) {
        None => return Ok(Step::NeedsBytes(total)),
        Some(Err(error)) => requests.queue.respond(Format::Fixed, error.as_bytes()),
        Some(Ok(value)) => {
            let Options { flags, expiry, cas, .. } = options;
            let store = Store { mode, key, value, flags, expiry, cas };
            requests.store(&store, Format::Meta, line.text).args(request.only(b"cI"));
        }
    }
    Ok(Step::Consumed(total))
}

fn other(requests: &mut Requests, letter: u8, request: &Request<'_>) -> Result<(), &'static str> {
    let options = &request.options;
    let (name, operation, passed): (_, _, &[u8]) = match (letter, options.mode) {
        (b'g', _) if options.has(b'T') => {
            let name = if options.has(b'N') { "mc.claim" } else { "mc.gat" };
            (name, Operation::Touch, b"vctuNRT")
        }
        (b'g', _) => ("mc.get", Operation::Get, b"vctuNR"),
        (b'e', _) => ("mc.get", Operation::Other, b""),
        (b'd', _) if options.has(b'C') || options.has(b'I') => {
            ("mc.del", Operation::Delete, b"CIT")
        }
        (b'd', _) => ("del", Operation::Delete, b""),
        (_, None | Some(b'I' | b'+')) => ("mc.incr", Operation::Increment, b"vctCDJNT"),
        (_, Some(b'D' | b'-')) => ("mc.decr", Operation::Decrement, b"vctCDJNT"),
        _ => return Err("invalid mode for ma M token"),
    };
    let added: &[u8] = match letter {
        b'g' => b"W",
        b'e' => b"c t u",
        _ => b"",
    };
    let mut command = requests.queue.command(name, operation, Format::Meta, request.line.text);
    command.arg(request.key).args(request.only(passed)).args(Words(added));
    Ok(())
}

impl Request<'_> {
    /// The flags with these letters, in the client's order.
    fn only(&self, letters: &'static [u8]) -> impl Iterator<Item = &[u8]> {
        self.flags.clone().filter(move |flag| letters.contains(&flag[0]))
    }
}
