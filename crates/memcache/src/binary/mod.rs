//! Parses the binary protocol: a 24-byte header, extras, a key and a value.

mod opcode;
pub(crate) mod response;

use crate::KEY_LEN_MAX;
use crate::format::{Format, Header, Operation, Report, Status};
use crate::request::{Mode, Requests, Step, Store};
use opcode::Verb;

/// The first byte of every request.
pub(crate) const MAGIC: u8 = 0x80;
const HEADER_LEN: usize = 24;
/// As the expiry time of a counter: do not create it on a miss.
const DO_NOT_CREATE: u64 = 0xffff_ffff;

/// A complete request whose lengths fit its opcode.
struct Request<'a> {
    header: Header,
    cas: u64,
    extras: &'a [u8],
    key: &'a [u8],
    value: &'a [u8],
}

#[inline]
fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

/// Queues the request at the front of `input`.
pub(crate) fn parse(requests: &mut Requests, input: &[u8]) -> Step {
    let Some(head) = input.first_chunk::<HEADER_LEN>() else { return Step::NeedsBytes(HEADER_LEN) };
    let header = Header { opcode: head[1], opaque: [head[12], head[13], head[14], head[15]] };
    let (key_len, extras_len) = (big_endian(&head[2..4]) as usize, usize::from(head[4]));
    let value_at = HEADER_LEN + extras_len + key_len;
    let total = HEADER_LEN + big_endian(&head[8..12]) as usize;
    let error = |status| Format::BinaryError(header, status);
    let verb = Verb::of(header.opcode);
    let fits = |verb: Verb| verb.takes(extras_len, key_len, total - value_at);
    let fatal = if head[0] != MAGIC {
        Some(Format::Silent)
    } else if total < value_at {
        Some(error(Status::UnknownCommand))
    } else {
        (key_len > KEY_LEN_MAX || !verb.is_none_or(fits)).then(|| error(Status::Invalid))
    };
    if let Some(format) = fatal {
        requests.queue.quit(format, b"");
        return Step::Closed;
    }
    let Some(verb) = verb else {
        requests.queue.respond(error(Status::UnknownCommand), b"");
        return Step::Consumed(total);
    };
    let Some(front) = input.get(HEADER_LEN..value_at) else { return Step::NeedsBytes(value_at) };
    let (extras, key) = front.split_at(extras_len);
    let cas = big_endian(&head[16..]);
    if total - value_at > requests.value_len_max(key) {
        let overwrites = verb == Verb::Store(Mode::Set) && cas == 0;
        requests.queue.too_large(overwrites.then_some(key), error(Status::TooLarge));
        return Step::Consumed(total);
    }
    let Some(value) = input.get(value_at..total) else { return Step::NeedsBytes(total) };
    translate(requests, verb, &Request { header, cas, extras, key, value });
    if verb == Verb::Quit { Step::Closed } else { Step::Consumed(total) }
}

fn translate(requests: &mut Requests, verb: Verb, request: &Request<'_>) {
    let &Request { header, cas, extras, key, .. } = request;
    let (queue, format) = (&mut requests.queue, Format::Binary(header));
    match verb {
        Verb::Get => {
            queue.command("mc.get", Operation::Get, format, key).arg(key).arg(b"v").arg(b"c");
        }
        Verb::GetAndTouch | Verb::Touch => {
            let mut command = queue.command("mc.gat", Operation::Touch, format, key);
            command.arg(key).option(b'T', big_endian(extras)).arg(b"c");
            if verb == Verb::GetAndTouch {
                command.arg(b"v");
            }
        }
        Verb::Store(mode) => store(requests, mode, request),
        Verb::Delete => {
            let name = if cas == 0 { "del" } else { "mc.del" };
            queue.command(name, Operation::Delete, format, b"").arg(key).nonzero(b'C', cas);
        }
        Verb::Increment => arithmetic(requests, "mc.incr", Operation::Increment, request),
        Verb::Decrement => arithmetic(requests, "mc.decr", Operation::Decrement, request),
        Verb::Flush => queue.flush(big_endian(extras) as i64, format),
        Verb::Quit => queue.quit(format, b""),
        Verb::Noop | Verb::Version | Verb::SaslList => queue.respond(format, b""),
        Verb::Stat if key == b"reset" => requests.reset_stats(format),
        Verb::Stat if Report::named(key).is_some() => {
            queue.command("info", Operation::Other, format, key);
        }
        Verb::Stat => queue.respond(Format::BinaryError(header, Status::NotFound), b""),
        Verb::SaslAuth => sasl_plain(requests, request),
    }
}

fn store(requests: &mut Requests, mode: Mode, request: &Request<'_>) {
    let &Request { header, cas, extras, key, value } = request;
    let (flags, expiry) = extras.split_at(extras.len() / 2);
    let store = Store {
        // Unlike in the meta protocol, a CAS value overrides the condition of `add`.
        mode: if mode == Mode::Add && cas != 0 { Mode::Set } else { mode },
        key,
        value,
        flags: big_endian(flags) as u32,
        expiry: big_endian(expiry) as i64,
        cas: (cas != 0).then_some(cas),
    };
    requests.store(&store, Format::Binary(header), b"").arg(b"c");
}

fn arithmetic(requests: &mut Requests, name: &str, operation: Operation, request: &Request<'_>) {
    let &Request { header, cas, extras, key, .. } = request;
    let mut command = requests.queue.command(name, operation, Format::Binary(header), b"");
    command.arg(key).arg(b"v").arg(b"c").option(b'D', big_endian(&extras[..8])).nonzero(b'C', cas);
    let expiry = big_endian(&extras[16..]);
    if expiry != DO_NOT_CREATE {
        command.option(b'N', expiry).option(b'J', big_endian(&extras[8..16]));
    }
}

/// The message is an identity to act as, a user and a password, separated by zero bytes. The
/// identity is ignored: the connection always acts as the user whose password it gave.
fn sasl_plain(requests: &mut Requests, request: &Request<'_>) {
    let mut fields = request.value.splitn(3, |&byte| byte == 0).skip(1);
    match (request.key, fields.next(), fields.next()) {
        (b"PLAIN", Some(user), Some(password)) => {
            requests.log_in(user, password, Format::Binary(request.header));
        }
        _ => requests.queue.respond(Format::BinaryError(request.header, Status::AuthError), b""),
    }
}
