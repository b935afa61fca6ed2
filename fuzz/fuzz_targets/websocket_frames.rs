//! Any bytes from a browser: as a handshake, a token, and frames in pieces of any size.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_websocket::frame::{Frame, Reader};
use trefoil_websocket::handshake;
use trefoil_websocket::message::{self, Dialect, Incoming};
use trefoil_websocket::presence::Presence;
use trefoil_websocket::token::Claims;

const MESSAGE_BYTES_MAX: usize = 300;

fuzz_target!(|data: &[u8]| {
    let Some((&piece_len, bytes)) = data.split_first() else { return };
    if let Ok(Some(upgrade)) = handshake::read(bytes, "loopback") {
        assert!(upgrade.len <= bytes.len());
    }
    assert!(Claims::verify(bytes, &[b"secret".to_vec()], 0).is_err());
    let (mut reader, mut presence) = (Reader::default(), Presence::default());
    for piece in bytes.chunks(usize::from(piece_len) + 1) {
        reader.push(piece);
        while let Some(frame) = reader.next_frame(MESSAGE_BYTES_MAX).transpose() {
            match frame {
                Ok(Frame::Message(bytes)) => handle(&bytes, &mut presence),
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }
});

fn handle(bytes: &[u8], presence: &mut Presence) {
    assert!(bytes.len() <= MESSAGE_BYTES_MAX);
    if Dialect::of(bytes) == Dialect::Hocuspocus {
        assert!(message::parse(Dialect::Hocuspocus, bytes).is_some());
    }
    for (editor, dialect) in [Dialect::YWebsocket, Dialect::Hocuspocus].into_iter().enumerate() {
        if let Some((_, Incoming::Awareness(update))) = message::parse(dialect, bytes) {
            let _ = presence.apply(update, Some(editor), 0);
        }
    }
    if let Some(all) = presence.all() {
        let mut other_hub = Presence::default();
        assert_eq!(other_hub.apply(&all, None, 0), Some(true));
        assert_eq!(other_hub.all(), Some(all));
    }
}
