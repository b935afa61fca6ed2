//! Any bytes as a HyperLogLog: decoding never panics, both encodings round-trip, and exactly one
//! form is canonical.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_store::hyperloglog::{Encoding, Registers, Sketch};

const HEADER_LEN: usize = 16;

fn check(bytes: &[u8]) {
    let Ok(sketch) = Sketch::parse(bytes) else { return };
    let is_canonical = Sketch::parse_canonical(bytes).is_some();
    let count = sketch.count();
    let Ok(registers) = sketch.registers() else {
        assert!(!is_canonical);
        return;
    };
    assert!(count.is_ok());
    assert_eq!(is_canonical, registers.encode_canonical() == bytes);
    for encoding in [Encoding::Sparse, Encoding::Dense] {
        let encoded = registers.encode(encoding);
        let again = Sketch::parse(&encoded).expect("an encoded sketch parses");
        assert_eq!(again.registers().as_ref(), Ok(&registers));
        assert_eq!(again.count(), Ok(registers.count()));
    }
}

fuzz_target!(|bytes: &[u8]| {
    check(bytes);
    let sparse = Registers::default().encode(Encoding::Sparse);
    check(&[&sparse[..HEADER_LEN], bytes].concat());
    let mut dense = Registers::default().encode(Encoding::Dense);
    dense[HEADER_LEN..].iter_mut().zip(bytes).for_each(|(to, from)| *to = *from);
    check(&dense);
});
