//! The chosen version of each loop and the portable one, against a plain definition.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// Random bytes between long runs, which saturate counters and fill whole blocks.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(0), Just(0xff), any::<u8>()];
    let run = (byte, 0..1_500usize).prop_map(|(byte, len)| vec![byte; len]);
    vec(prop_oneof![run, vec(any::<u8>(), 0..300)], 0..5).prop_map(|parts| parts.concat())
}

#[test]
fn a_single_other_bit_is_found_at_every_offset() {
    for skipped in [0, 0xff] {
        for len in 0..600 {
            let mut bytes = [skipped; 600];
            bytes[len] ^= 1 << (len % 8);
            for find in [find_other, portable::find_other] {
                assert_eq!(find(&bytes, skipped), Some(len));
                assert_eq!(find(&bytes[..len], skipped), None);
            }
        }
    }
}

proptest! {
    #[test]
    fn bits_are_counted_and_found_at_any_alignment(bytes in bytes(), start in 0..64usize) {
        let bytes = bytes.get(start..).unwrap_or_default();
        let count: u64 = bytes.iter().map(|byte| u64::from(byte.count_ones())).sum();
        prop_assert_eq!([count_ones(bytes), portable::count_ones(bytes)], [count; 2]);
        for skipped in [0, 0xff] {
            let found = [find_other, portable::find_other].map(|find| find(bytes, skipped));
            prop_assert_eq!(found, [bytes.iter().position(|&byte| byte != skipped); 2]);
        }
    }

    #[test]
    fn bytes_are_combined_up_to_the_shorter_end(target in bytes(), other in bytes()) {
        let padded = other.iter().chain(std::iter::repeat(&0));
        let expected: Vec<u8> = target.iter().zip(padded).map(|(a, b)| a & !b).collect();
        let (mut chosen, mut fallback) = (target.clone(), target);
        combine(&mut chosen, &other, |a, b| a & !b);
        portable::combine(&mut fallback, &other, |a, b| a & !b);
        prop_assert_eq!([&chosen, &fallback], [&expected; 2]);
    }

    #[test]
    fn registers_are_packed_and_merged(mut packed in bytes(), own in vec(0..64u8, 1..50)) {
        packed.truncate(packed.len() / 6 * 6);
        let bit = |at: usize| packed[at / 8] >> (at % 8) & 1;
        let rank = |index: usize| (0..6).map(|at| bit(6 * index + at) << at).sum::<u8>();
        let ranks: Vec<u8> = (0..packed.len() / 6 * 8).map(rank).collect();
        let groups = ranks.as_chunks().0.iter().copied();
        prop_assert_eq!(&Vec::from_iter(groups.flat_map(pack_registers)), &packed);

        let own: Vec<u8> = own.into_iter().cycle().take(ranks.len()).collect();
        let expected: Vec<u8> = own.iter().zip(&ranks).map(|(a, b)| *a.max(b)).collect();
        for merge in [merge_packed, portable::merge_packed] {
            let mut merged = own.clone();
            merge(&mut merged, &packed);
            prop_assert_eq!(&merged, &expected);
        }
    }

    #[test]
    fn ranks_are_counted(bytes in bytes()) {
        let ranks: Vec<u8> = bytes.iter().map(|byte| byte % 64).collect();
        let mut expected = [0; 64];
        ranks.iter().for_each(|&rank| expected[usize::from(rank)] += 1);
        prop_assert_eq!([histogram(&ranks), portable::histogram(&ranks)], [expected; 2]);
    }
}
