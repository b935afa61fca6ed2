//! Tests the packed structures against plain models.

use proptest::prelude::*;
use trefoil_clock::{Epoch, Origin, RegionId};

use super::*;
use crate::types::Elements as _;

type Model = BTreeMap<StreamId, (Vec<u8>, Vec<u8>)>;

fn id(number: u64) -> StreamId {
    StreamId { ms: number / 3 * 1_000, seq: number % 3 * 5_000 }
}

fn item<'m>((&id, (header, body)): (&StreamId, &'m (Vec<u8>, Vec<u8>))) -> Item<'m> {
    Item { id, header, body }
}

fn assert_same(map: &IdMap, model: &Model, probe: StreamId) {
    let below = model.range(..probe).count() as u64;
    assert_eq!((map.len(), map.count_below(probe)), (model.len() as u64, below));
    assert_eq!(map.get(probe), model.get_key_value(&probe).map(item));
    assert!(map.ascending(probe).eq(model.range(probe..).map(item)));
    assert!(map.skipping(below).eq(model.range(probe..).map(item)));
    assert!(map.descending(probe).eq(model.range(..=probe).rev().map(item)));
    let time = |item: Item<'_>| item.id.ms % 1_009 + item.body.len() as u64;
    let mut timed: Vec<_> = model.range(probe..).map(item).map(|it| (time(it), it.id)).collect();
    timed.sort_unstable();
    assert!(map.by_time(probe, time).eq(timed));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn an_id_map_behaves_like_a_btree_and_clones_keep_their_contents(
        runs in prop::collection::vec((0..5, 0..3_000u64, 1..900u64, prop_oneof![0..9usize, 0..3_000usize]), 1..14),
    ) {
        let (mut map, mut model) = (IdMap::default(), Model::new());
        for (action, start, count, len) in runs {
            let before = (map.clone(), model.clone());
            for id in (start..start + count).step_by(1 + len % 3).map(id).filter(|_| action > 0) {
                prop_assert_eq!(map.remove(id), model.remove(&id).is_some());
                if action > 1 {
                    let value = (vec![action as u8; len % 4], vec![id.ms as u8; len]);
                    map.insert(item((&id, &value)));
                    model.insert(id, value);
                }
            }
            if action == 0 {
                map.remove_first(count);
                model = model.into_iter().skip(count as usize).collect();
            }
            assert_same(&map, &model, id(start));
            assert_same(&before.0, &before.1, id(start + count));
        }
        map.remove_first(u64::MAX);
        prop_assert_eq!(map.memory(), 0);
    }
}

/// A stream with every sort of element.
fn sample() -> Stream {
    let (mut stream, source, id) = (Stream::default(), Source(2), StreamId { ms: 5, seq: 1 });
    let fields = [(&b"f"[..], &b"v"[..]), (b"n", b"7")].into_iter();
    let counters = Counters { last_id: id, added: 3, max_deleted_id: id, resets: 4 };
    stream.put(Element::Pending(
        b"g",
        Pending { id, consumer: b"c", delivered_ms: 9, deliveries: 2 },
    ));
    stream.put(Element::Consumer(b"g", b"c", Activity { seen_ms: 9, active_ms: None }));
    stream.put(Element::Cursor(b"g", source, Cursor { generation: 4, last_id: id }));
    stream.put(Element::Group(b"g", Position { last_id: id, entries_read: Some(1) }));
    stream.put(Element::Entry(StreamEntry::encode(&mut Vec::new(), source, id, fields)));
    stream.put(Element::Counters(source, counters));
    stream
}

#[test]
fn the_bytes_of_each_element_are_pinned() {
    let (id, number) = (&b"\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01"[..], u64::to_be_bytes);
    let golden = [
        [b"\x05\0\0\0\0\x02\x14", id, b"\x03\x05\x01\x04"].concat(),
        [b"\x11\x01", id, b"\x09\x02\x02\x01f\x01n\x02v\x0f"].concat(),
        [b"\x02\x02g\x11", id, b"\x02"].concat(),
        [&b"\x06\x03g\0\0\0\x02\x18"[..], &number(4), id].concat(),
        [&b"\x04\x04\x01gc\x10"[..], &number(9), &number(0)].concat(),
        [b"\x12\x05g", id, b"\x0b\0", &number(9), b"\x02c"].concat(),
    ];
    let stream = sample();
    for (skip, golden) in (0..).zip(golden) {
        let (element, mut bytes) =
            (stream.elements(skip).next().expect("six elements"), Vec::new());
        element.encode(&mut bytes);
        assert_eq!(bytes, golden);
        assert_eq!(take(&mut &bytes[..]), Some(element));
        assert!((0..bytes.len()).all(|len| take(&mut &bytes[..len]).is_none()));
    }
}

#[test]
fn removing_every_element_releases_all_memory() {
    let mut stream = sample();
    assert!(sample().elements(0).all(|element| stream.remove(element.name())));
    assert_eq!((stream.element_count(), stream.memory()), (0, Stream::default().memory()));
}

#[test]
fn generated_ids_name_their_region_and_epoch() {
    let next = |region, epoch, seq| {
        let source = Source::of_origin(Origin::of_region(RegionId(region), Epoch(epoch)));
        source.id_after(StreamId { ms: 7, seq }, 7).map(|id| id.seq)
    };
    assert_eq!(
        [next(2, 1, 0), next(2, 3, 0), next(2, 1, 1_002)],
        [1_002, 3_002, 1_001_002].map(Some)
    );
    assert_eq!(next(2, 1, u64::MAX - 1), None);
}

fn take<'a>(input: &mut &'a [u8]) -> Option<Element<'a>> {
    Element::decode(bytes::take_bytes(input)?, bytes::take_bytes(input)?)
}
