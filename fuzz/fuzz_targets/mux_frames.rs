//! Any bytes as the frames of a forwarding link, in pieces of any size.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_wire::mux::{Event, Mux, WINDOW_BYTES_MAX};

fuzz_target!(|data: &[u8]| {
    let Some((&piece_len, bytes)) = data.split_first() else { return };
    let (mut mux, mut streams) = (Mux::listener(), Vec::new());
    mux.allow_growth();
    for piece in bytes.chunks(usize::from(piece_len) + 1) {
        let mut events = Vec::new();
        if mux.receive(piece, &mut events).is_err() {
            return;
        }
        for event in events {
            match event {
                Event::Opened(id, _) => {
                    mux.accept(id, streams.len());
                    streams.push(id);
                }
                Event::Readable(at) | Event::Writable(at) => {
                    let input = mux.take(streams[at]).unwrap_or_default();
                    assert!(input.len() <= WINDOW_BYTES_MAX);
                    let _ = mux.write(streams[at], &input);
                }
                Event::Marked(at) => {
                    let mark = mux.take_mark(streams[at]).unwrap_or_default();
                    mux.mark(streams[at], &mark);
                }
                Event::Ended(at) => mux.close(streams[at], "ended"),
            }
        }
    }
    Mux::dialer().receive(mux.unsent(), &mut Vec::new()).expect("the output is well formed");
});
