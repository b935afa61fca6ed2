//! Any bytes as the effects of a record: decoding never panics, and a decoded effect survives a
//! round trip.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_store::record::Effect;

fuzz_target!(|bytes: &[u8]| {
    let mut input = bytes;
    while !input.is_empty() {
        let Ok(effect) = Effect::decode(&mut input) else { return };
        let mut encoded = Vec::new();
        effect.encode(&mut encoded);
        assert_eq!(Effect::decode(&mut &encoded[..]), Ok(effect));
    }
});
