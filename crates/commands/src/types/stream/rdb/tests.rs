//! Old formats and damaged payloads. `tests/clients` exchanges current payloads with Valkey.

use trefoil_store::stream::{Stream, StreamId};

use crate::rdb::{REDIS_7, Value, decode, encode, seal};
use crate::rdb_format::form;
use crate::rdb_format::listpack::Builder;
use crate::rdb_format::string::put_string;

const ID: StreamId = StreamId { ms: 5, seq: 1 };

/// A live entry and a deleted one; the group `g` has delivered the live one to the consumer `c`.
fn body(form: u8) -> Vec<u8> {
    let mut node = Builder::default();
    for word in "1 1 1 f 0 2 0 0 v 4 1 1 -1 1 x y 6".split(' ') {
        match word.parse() {
            Ok(number) => node.integer(number),
            Err(_) => node.string(word.as_bytes()),
        }
    }
    let (mut body, id, time) = (vec![form, 1], ID.to_bytes(), &b"\x09\0\0\0\0\0\0\0"[..]);
    put_string(&mut body, &id);
    put_string(&mut body, &node.finish());
    let since = |first: u8, bytes: &'static [u8]| if form >= first { bytes } else { &[] };
    body.extend([&[1, 6, 0], since(form::STREAM_COUNTED, &[5, 1, 6, 0, 2])].concat());
    body.extend(
        [&[1, 1, b'g', 5, 1], since(form::STREAM_COUNTED, &[1]), &[1], &id, time, &[3]].concat(),
    );
    body.extend([&[1, 1, b'c'], time, since(form::STREAM_ACTIVE, time), &[1], &id].concat());
    body
}

fn read(body: &[u8]) -> Option<Stream> {
    let payload = seal(body.to_vec(), REDIS_7);
    let value = decode(&payload).ok()?;
    assert_eq!(decode(&encode(&value)).as_ref(), Ok(&value), "{body:?}");
    if let Value::Other(other) = value { other.downcast::<Stream>().cloned() } else { None }
}

#[test]
fn all_three_formats_are_read() {
    for (form, added) in [(form::STREAM, 1), (form::STREAM_COUNTED, 2), (form::STREAM_ACTIVE, 2)] {
        let stream = read(&body(form)).expect("a stream");
        assert_eq!((stream.len(), stream.first_id(), stream.counters().added), (1, ID, added));
        let pending = stream.group(b"g").and_then(|group| group.pending(ID)).expect("delivered");
        assert_eq!((pending.consumer, pending.delivered_ms, pending.deliveries), (&b"c"[..], 9, 3));
    }
}

#[test]
fn a_damaged_payload_is_refused_or_survives_a_round_trip() {
    let body = body(form::STREAM_ACTIVE);
    let mut refused = 0;
    for at in 0..body.len() {
        assert_eq!(read(&body[..at]), None);
        for byte in 0..=u8::MAX {
            let mut damaged = body.clone();
            damaged[at] = byte;
            refused += usize::from(read(&damaged).is_none());
        }
    }
    assert!(refused > body.len() * 128, "most damage is detected: {refused}");
}
