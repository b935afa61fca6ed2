//! Any bytes as the effects of a record: decoding never panics, and a decoded effect survives a
//! round trip. So does a request for keys.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_store::record::{Effect, Note};
use trefoil_store::txn::{KeyRequest, KeyStates, Piece};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(request) = KeyRequest::of_bytes(bytes) {
        assert_eq!(KeyRequest::of_bytes(&request.to_bytes()), Ok(request));
    }
    let mut input = bytes;
    while !input.is_empty() {
        let Ok(effect) = Effect::decode(&mut input) else { return };
        let mut encoded = Vec::new();
        effect.encode(&mut encoded);
        assert_eq!(Effect::decode(&mut &encoded[..]), Ok(effect));
        if let Effect::Note(Note::Sample { clock, stable, effects }) = effect {
            drop(KeyStates::decode(clock, stable, effects));
        }
        if let Effect::Note(note @ Note::Piece { .. }) = effect {
            drop(Piece::decode(&note));
        }
    }
});
