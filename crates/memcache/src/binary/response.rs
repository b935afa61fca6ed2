//! Encodes the responses of the binary protocol.

use super::HEADER_LEN;
use super::opcode::{Verb, is_quiet, returns_key};
use crate::VERSION;
use crate::format::{Header, Report, Status};
use crate::line::Words;
use crate::numbers::unsigned;
use crate::reply::{Refusal, Reply};
use crate::request::Mode;
use crate::stats::Service;

const MAGIC: u8 = 0x81;

#[derive(Default)]
struct Packet<'a> {
    status: Status,
    cas: u64,
    extras: &'a [u8],
    key: &'a [u8],
    value: &'a [u8],
}

impl Packet<'_> {
    fn put(&self, out: &mut Vec<u8>, header: Header) {
        let body_len = self.extras.len() + self.key.len() + self.value.len();
        let mut head = [0; HEADER_LEN];
        head[..2].copy_from_slice(&[MAGIC, header.opcode]);
        head[2..4].copy_from_slice(&(self.key.len() as u16).to_be_bytes());
        head[4] = self.extras.len() as u8;
        head[6..8].copy_from_slice(&(self.status as u16).to_be_bytes());
        head[8..12].copy_from_slice(&(body_len as u32).to_be_bytes());
        head[12..16].copy_from_slice(&header.opaque);
        head[16..].copy_from_slice(&self.cas.to_be_bytes());
        for part in [&head, self.extras, self.key, self.value] {
            out.extend_from_slice(part);
        }
    }
}

/// Appends the response to a request, unless its opcode is quiet about this outcome.
pub(crate) fn encode(
    out: &mut Vec<u8>,
    header: Header,
    key: &[u8],
    reply: &Reply<'_>,
    service: &Service,
) {
    let verb = Verb::of(header.opcode).expect("the parser refuses unknown opcodes");
    let item = match reply {
        Reply::Done(item) => item,
        Reply::Refused(refusal) => return refuse(out, header, verb, key, *refusal),
        Reply::Error(text) => return fail(out, header, text),
    };
    let (flags, counter);
    let mut packet = Packet::default();
    match verb {
        Verb::Get | Verb::GetAndTouch | Verb::Touch => {
            flags = (item.flags as u32).to_be_bytes();
            let key = if returns_key(header.opcode) { key } else { b"" };
            packet = Packet { cas: item.cas, extras: &flags, key, value: item.value, ..packet };
        }
        _ if is_quiet(header.opcode) => return,
        Verb::Store(_) => packet.cas = item.cas,
        Verb::Increment | Verb::Decrement => {
            counter = unsigned(item.value).unwrap_or(0).to_be_bytes();
            packet = Packet { cas: item.cas, value: &counter, ..packet };
        }
        Verb::Version => packet.value = VERSION.as_bytes(),
        Verb::SaslList => packet.value = b"PLAIN",
        Verb::SaslAuth => packet.value = b"Authenticated",
        Verb::Stat => {
            let report = Report::named(key).unwrap_or(Report::Empty);
            for (name, value) in service.report(report, item.value) {
                Packet { key: name.as_bytes(), value: value.as_bytes(), ..packet }.put(out, header);
            }
        }
        Verb::Delete | Verb::Quit | Verb::Flush | Verb::Noop => {}
    }
    packet.put(out, header);
}

fn refuse(out: &mut Vec<u8>, header: Header, verb: Verb, key: &[u8], refusal: Refusal) {
    let status = match (refusal, verb) {
        (_, Verb::Get | Verb::GetAndTouch) if is_quiet(header.opcode) => return,
        _ if returns_key(header.opcode) => {
            return Packet { status: Status::NotFound, key, ..Packet::default() }.put(out, header);
        }
        (Refusal::Exists, _) | (Refusal::NotStored, Verb::Store(Mode::Add)) => Status::Exists,
        (Refusal::NotFound, _) | (Refusal::NotStored, Verb::Store(Mode::Replace)) => {
            Status::NotFound
        }
        (Refusal::NotStored, _) => Status::NotStored,
        (Refusal::NotNumeric, _) => Status::NotNumeric,
    };
    error(out, header, status);
}

fn fail(out: &mut Vec<u8>, header: Header, text: &[u8]) {
    let status = match Words(text).next().unwrap_or_default() {
        b"NOAUTH" | b"WRONGPASS" => return error(out, header, Status::AuthError),
        b"OOM" => return error(out, header, Status::OutOfMemory),
        b"NOPERM" => Status::AuthError,
        b"WRONGTYPE" => Status::Invalid,
        _ => Status::InternalError,
    };
    Packet { status, value: text, ..Packet::default() }.put(out, header);
}

/// Appends a response with a status and memcached's message for it.
pub(crate) fn error(out: &mut Vec<u8>, header: Header, status: Status) {
    let message = match status {
        Status::Success | Status::InternalError => "",
        Status::NotFound => "Not found",
        Status::Exists => "Data exists for key.",
        Status::TooLarge => "Too large.",
        Status::Invalid => "Invalid arguments",
        Status::NotStored => "Not stored.",
        Status::NotNumeric => "Non-numeric server-side value for incr or decr",
        Status::AuthError => "Auth failure.",
        Status::UnknownCommand => "Unknown command",
        Status::OutOfMemory => "Out of memory",
    };
    Packet { status, value: message.as_bytes(), ..Packet::default() }.put(out, header);
}
