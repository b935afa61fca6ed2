//! Any bytes from another node, as a handshake and as frames. Decoding never panics, the result
//! does not depend on how the input is split, and decoded frames encode to the same bytes.

#![cfg_attr(fuzzing, no_main)]

use trefoil_clock::{ClusterId, NodeId};
use trefoil_fuzz::fuzz_target;
use trefoil_replica::peers::compression::expand;
use trefoil_wire::peer::{FrameReader, Handshaker, Hello, PEER_VERSIONS, SecretState, encode};

fn handshake(bytes: &[u8]) {
    let hello = Hello {
        versions: PEER_VERSIONS,
        node: NodeId(1),
        cluster: ClusterId(2),
        nonce: [3; 32],
        client_port: 6379,
        client_tls_port: 0,
        secret: SecretState::Unset,
    };
    let mut out = Vec::new();
    let mut handshaker = Handshaker::accept(hello, None);
    if let Ok(progress) = handshaker.read(bytes, &mut out) {
        assert!(progress.used <= bytes.len());
        assert!(
            progress.peer.is_none() || matches!(Handshaker::requested_kind(bytes), Ok(Some(_)))
        );
    }
}

/// Decodes frames from input that arrives in pieces of this size, and returns the valid ones
/// encoded again.
fn frames(bytes: &[u8], piece: usize) -> Vec<u8> {
    let mut reader = FrameReader::new();
    let mut again = Vec::new();
    for piece in bytes.chunks(piece) {
        reader.feed(piece);
        while let Ok(Some((fence, message))) = reader.next_message() {
            encode(&fence, &message, &mut again);
        }
    }
    assert!(reader.memory() <= 2 * bytes.len() + (256 << 10));
    again
}

fuzz_target!(|bytes: &[u8]| {
    let _ = Handshaker::requested_kind(bytes);
    handshake(bytes);
    // A fuzzer rarely finds a frame's checksum, so the block of a Compressed is also fed directly.
    if let Some((len, block)) = bytes.split_first_chunk() {
        let (len, mut buffer) = (u32::from_le_bytes(*len), Vec::new());
        let _ = expand(len, block, &mut buffer);
        assert!(buffer.len() <= 255 * block.len());
    }
    let whole = frames(bytes, bytes.len().max(1));
    assert!(bytes.starts_with(&whole));
    assert_eq!(frames(bytes, 7), whole);
});
