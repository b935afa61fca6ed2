//! Both encodings against plain arrays of registers.

use proptest::prelude::*;

use super::*;

fn parsed(bytes: &[u8]) -> Sketch<'_> {
    Sketch::parse(bytes).expect("a valid header")
}

/// Mostly neighbours with equal ranks, so that runs split and join.
fn update() -> impl Strategy<Value = Update> {
    let index = prop_oneof![0..24u16, 0..600u16, 0..16_384u16, 16_376..16_384u16];
    let rank = prop_oneof![4 => 1..3u8, 1 => 1..=32u8];
    (index, rank).prop_map(|(index, rank)| Update { index, rank })
}

#[test]
fn estimates_are_within_three_standard_errors() {
    assert_eq!(Registers::default().encode_canonical(), EMPTY);
    for count in [0, 1, 100, 10_000, 200_000u64] {
        let mut registers = Registers::default();
        registers.extend((0..count).map(|n| update_for(n.to_string().as_bytes())));
        assert!(registers.count().abs_diff(count) <= count / 40, "{count}");
        for encoding in [Encoding::Sparse, Encoding::Dense] {
            assert_eq!(parsed(&registers.encode(encoding)).count(), Ok(registers.count()));
        }
    }
}

#[test]
fn only_one_encoding_is_canonical() {
    for (set, rank) in [(1_600, 32), (1_601, 32), (1_601, 1), (1, 33)] {
        let mut registers = Registers::default();
        registers.extend((0..set).map(|nth| Update { index: 3 * nth, rank }));
        for bytes in [Encoding::Sparse, Encoding::Dense].map(|it| registers.encode(it)) {
            let is_accepted = Sketch::parse_canonical(&bytes).is_some();
            assert_eq!(is_accepted, bytes == registers.encode_canonical(), "{set} of rank {rank}");
        }
    }
}

#[test]
fn logged_updates_are_range_checked() {
    assert!(Updates::decode(&[0xff, 0x3f, 63]).is_some());
    for bytes in [&[0, 0][..], &[0, 0x40, 1], &[0, 0, 0], &[0, 0, 64]] {
        assert_eq!(Updates::decode(bytes), None);
    }
}

proptest! {
    #[test]
    fn updates_in_place_equal_a_fresh_encoding(updates in prop::collection::vec(update(), 0..200)) {
        let mut model = Registers::default();
        let (mut sparse, mut dense) = (EMPTY.to_vec(), model.encode(Encoding::Dense));
        for batch in updates.chunks(3) {
            let effective = parsed(&sparse).effective(batch.iter().copied()).expect("valid runs");
            sparse = parsed(&sparse).raised(Updates(&effective), Encoding::Sparse).expect("valid runs");
            raise_dense(&mut dense, Updates(&effective));
        }
        model.extend(updates);
        prop_assert!(Sketch::parse_canonical(&sparse).is_some());
        prop_assert_eq!(sparse, model.encode(Encoding::Sparse));
        prop_assert_eq!(dense, model.encode(Encoding::Dense));
    }

    #[test]
    fn a_merge_needs_only_the_registers_that_rise(
        sides in prop::array::uniform2(prop::collection::vec(update(), 0..100)),
    ) {
        let [own, other] = sides.map(|updates| {
            let mut registers = Registers::default();
            registers.extend(updates);
            registers
        });
        let rising = own.updates().filter(|it| it.rank > other.0[usize::from(it.index)]);
        prop_assert_eq!(own.updates_above(&other), Vec::from_iter(rising));
    }

    #[test]
    fn a_search_agrees_with_full_decoding(runs in prop::collection::vec(any::<(u8, u8)>(), 0..70)) {
        let (mut bytes, mut len) = (Encoding::Sparse.header().to_vec(), 0);
        for (first, second) in runs {
            let (run, stored_len) = match first >> 6 {
                0 => (vec![first], first.into()),
                1 => (vec![first & 0x41, second], u16::from_be_bytes([first & 1, second])),
                _ => (vec![first], (first & 3).into()),
            };
            if usize::from(len + stored_len) + 1 >= REGISTERS {
                break;
            }
            bytes.extend(run);
            len += stored_len + 1;
        }
        bytes.extend((0x7fff - len).to_be_bytes());
        let Registers(ranks) = parsed(&bytes).registers().expect("the last run fills the rest");
        for index in 0..len {
            prop_assert_eq!(parsed(&bytes).rank(index), Ok(ranks[usize::from(index)]));
        }
    }

    #[test]
    fn arbitrary_runs_never_panic(body in prop::collection::vec(any::<u8>(), 0..40), update in update()) {
        let bytes = [&Encoding::Sparse.header()[..], &body].concat();
        let sketch = parsed(&bytes);
        prop_assert_eq!(sketch.count(), sketch.registers().map(|it| it.count()));
        if let Ok(raised) = sketch.raised(Updates(&[update.to_bytes()]), Encoding::Sparse) {
            prop_assert!(parsed(&raised).rank(update.index).is_ok_and(|rank| rank >= update.rank));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn both_checks_of_the_shortest_form_agree(
        updates in prop::collection::vec(update(), 0..80),
        damage in any::<u8>(),
    ) {
        let mut registers = Registers::default();
        registers.extend(updates);
        let body = registers.encode(Encoding::Sparse).split_off(HEADER_LEN);
        let set = registers.updates().count();
        prop_assert!(sparse::is_canonical(&body, set));
        prop_assert!(set == 0 || !sparse::is_canonical(&body, set - 1));
        for (at, &byte) in body.iter().enumerate() {
            // Most of these keep the number of registers: a split run, a padded one, another rank.
            let split = [byte.wrapping_sub(1), if byte < 0x80 { 0 } else { byte & !3 }];
            for new in [&split[..], &[0x40, byte], &[byte ^ 4], &[damage], &[]] {
                let changed = [&body[..at], new, &body[at + 1..]].concat();
                let expected = sparse::is_canonical_by_runs(&changed, set);
                prop_assert_eq!(sparse::is_canonical(&changed, set), expected);
            }
        }
    }
}
