//! Two ends, connected in memory.

use super::*;

fn deliver(from: &mut Mux, to: &mut Mux, piece_len: usize) -> Vec<Event> {
    let mut events = Vec::new();
    let write = |bytes: &[u8]| {
        for piece in bytes.chunks(piece_len) {
            to.receive(piece, &mut events).expect("valid frames");
        }
        Ok(bytes.len())
    };
    from.send(write).expect("it takes everything");
    events
}

fn connect(dialer: &mut Mux, listener: &mut Mux, token: usize) -> StreamId {
    let id = dialer.open(b"header", token);
    assert_eq!(dialer.write(id, b"x").map_err(|it| it.kind()), Err(ErrorKind::WouldBlock));
    assert_eq!(deliver(dialer, listener, 1), [Event::Opened(id, b"header".to_vec())]);
    listener.accept(id, token);
    assert_eq!(deliver(listener, dialer, 1), [Event::Writable(token)]);
    id
}

#[test]
fn a_stalled_stream_does_not_delay_another_however_the_bytes_are_split() {
    let data: Vec<u8> = (0..3 * WINDOW_BYTES).map(|at| (at % 251) as u8).collect();
    for piece_len in [7, 13, 4_099, 65_549, usize::MAX] {
        let (mut dialer, mut listener) = (Mux::dialer(), Mux::listener());
        let [stalled, busy] = [0, 1].map(|token| connect(&mut dialer, &mut listener, token));
        assert_eq!(dialer.write(stalled, &data).ok(), Some(WINDOW_BYTES));
        let (mut sent, mut received, mut room) = (0, Vec::new(), vec![0; 50_001]);
        while received.len() < data.len() {
            sent += dialer.write(busy, &data[sent..]).unwrap_or(0);
            deliver(&mut dialer, &mut listener, piece_len);
            let len = listener.read(busy, &mut room).expect("progress");
            received.extend_from_slice(&room[..len]);
            deliver(&mut listener, &mut dialer, piece_len);
        }
        assert!(received == data && dialer.write(stalled, b"x").is_err());
    }
}

#[test]
fn a_half_closed_stream_gets_its_reply_and_then_the_reason() {
    let (mut dialer, mut listener) = (Mux::dialer(), Mux::listener());
    let id = connect(&mut dialer, &mut listener, 7);
    dialer.finish(id);
    assert_eq!(deliver(&mut dialer, &mut listener, 5), [Event::Ended(7)]);
    assert_eq!(listener.read(id, &mut [0]).ok(), Some(0));
    listener.write(id, b"reply").expect("still writable");
    listener.close(id, "done");
    deliver(&mut listener, &mut dialer, 5);
    dialer.fail("lost", &mut Vec::new());
    assert_eq!(dialer.take(id).expect("buffered"), b"reply");
    assert_eq!(dialer.take(id).expect_err("closed").to_string(), "done");
}

#[test]
fn protocol_violations_are_refused() {
    let cases = [(Kind::Open, &b""[..]), (Kind::Data, b"early"), (Kind::Credit, &[1, 0, 60, 0])];
    for (kind, payload) in cases {
        let mut bytes = Vec::new();
        encode(&mut bytes, Kind::Open, StreamId(1), b"");
        assert!(Mux::dialer().receive(&bytes, &mut Vec::new()).is_err());
        encode(&mut bytes, kind, StreamId(1), payload);
        assert!(Mux::listener().receive(&bytes, &mut Vec::new()).is_err(), "{kind:?}");
    }
    for bytes in [&[9][..], &[2; 13]] {
        assert!(Mux::listener().receive(bytes, &mut Vec::new()).is_err());
    }
}

#[test]
fn a_mark_needs_no_credit_and_replaces_the_previous_one() {
    let (mut dialer, mut listener) = (Mux::dialer(), Mux::listener());
    let id = connect(&mut dialer, &mut listener, 1);
    assert_eq!(listener.write(id, &vec![0; 2 * WINDOW_BYTES]).ok(), Some(WINDOW_BYTES));
    listener.mark(id, b"old");
    listener.mark(id, b"new");
    assert_eq!(deliver(&mut listener, &mut dialer, 4_096).last(), Some(&Event::Marked(1)));
    assert_eq!((dialer.take_mark(id), dialer.take_mark(id)), (Some(b"new".to_vec()), None));
}

/// Sends `len` bytes to a reader that keeps up, and returns the number of round trips.
fn round_trips(dialer: &mut Mux, listener: &mut Mux, id: StreamId, len: usize) -> usize {
    let (data, mut received, mut rounds) = (vec![0; len], 0, 0);
    while received < len {
        dialer.write(id, &data[received..]).expect("credit");
        deliver(dialer, listener, usize::MAX);
        received += listener.take(id).expect("data").len();
        deliver(listener, dialer, usize::MAX);
        rounds += 1;
    }
    rounds
}

#[test]
fn a_window_grows_only_once_that_is_allowed() {
    let (mut dialer, mut listener) = (Mux::dialer(), Mux::listener());
    let id = connect(&mut dialer, &mut listener, 0);
    assert_eq!(round_trips(&mut dialer, &mut listener, id, 4 << 20), 16);
    listener.allow_growth();
    assert_eq!(round_trips(&mut dialer, &mut listener, id, 4 << 20), 2);
    assert_eq!(round_trips(&mut dialer, &mut listener, id, 4 << 20), 1);
}

#[test]
fn a_short_message_overtakes_most_of_a_grown_window() {
    let (mut dialer, mut listener) = (Mux::dialer(), Mux::listener());
    listener.allow_growth();
    let [bulk, short] = [0, 1].map(|token| connect(&mut dialer, &mut listener, token));
    round_trips(&mut dialer, &mut listener, bulk, 8 << 20);
    assert_eq!(dialer.write(bulk, &vec![1; 2 << 20]).ok(), Some(2 << 20));
    dialer.close(bulk, "done");
    dialer.write(short, b"x").expect("it has credit");
    let events = deliver(&mut dialer, &mut listener, usize::MAX);
    assert!(events[..10].contains(&Event::Readable(1)));
    assert_eq!(events.last(), Some(&Event::Ended(0)));
    assert_eq!(listener.take(bulk).expect("data").len(), 2 << 20);
}

#[test]
fn streams_share_one_budget_and_return_it() {
    let (mut dialer, mut listener) = (Mux::dialer(), Mux::listener());
    listener.allow_growth();
    let ids = Vec::from_iter((0..40).map(|token| connect(&mut dialer, &mut listener, token)));
    for &id in &ids {
        round_trips(&mut dialer, &mut listener, id, 100);
        assert_eq!(listener.streams[&id].growth, 0, "small requests need no more");
        round_trips(&mut dialer, &mut listener, id, WINDOW_BYTES);
        assert!(listener.streams[&id].growth > 0);
    }
    let credit: usize = dialer.streams.values().map(|it| it.send_credit).sum();
    assert!(credit <= ids.len() * WINDOW_BYTES + GROWTH_BYTES_MAX);
    for _ in 0..100 {
        assert_eq!(round_trips(&mut dialer, &mut listener, ids[0], 50_000), 1);
    }
    assert_eq!(listener.streams[&ids[0]].growth, 0);
    ids.iter().for_each(|&id| listener.close(id, "done"));
    assert_eq!(listener.spare_growth, GROWTH_BYTES_MAX);
}
