//! Tests of frames: the encoding is pinned, and any input in any split is decoded safely.

use proptest::collection::vec;
use proptest::prelude::*;
use trefoil_clock::{Hlc, Lsn};
use trefoil_wire::peer::{
    APPEND_HEAD_BYTES, Append, FRAME_MAX, FrameError, FrameReader, Kind, Message, RecordBatch,
    RecordStamp, Stamps, encode, encode_head,
};

use crate::fixture::{self, Drawn, FENCE, drawn, messages, messages_of_version_4};

const GOLDEN: &str = include_str!("../golden/peer-v1.txt");

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn frame(message: &Message<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&FENCE, message, &mut out);
    out
}

/// The name of a kind in the golden file, which dates from protocol version 1.
fn golden_label(kind: Kind) -> String {
    match kind {
        Kind::Subscribe => "Listen".to_owned(),
        Kind::RecordBatch => "Tell".to_owned(),
        _ => format!("{kind:?}"),
    }
}

/// A frame with its checksum recomputed.
fn sealed(mut frame: Vec<u8>) -> Vec<u8> {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(&frame[..4]);
    digest.update(&frame[8..]);
    let crc = digest.finalize() as u32;
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    frame
}

/// Decodes the input, and returns the number of complete frames.
fn read(frame: &[u8]) -> Result<usize, FrameError> {
    let mut reader = FrameReader::new();
    reader.feed(frame);
    let mut count = 0;
    while reader.next_message()?.is_some() {
        count += 1;
    }
    Ok(count)
}

const MESSAGES_OF_VERSION_5: [Message<'static>; 2] =
    [Message::WantKeys { payload: &[1, 3] }, Message::Sync];

#[test]
fn the_bytes_of_every_message_are_pinned() {
    let actual: String = messages()
        .iter()
        .map(|message| format!("{} {}\n", golden_label(message.kind()), hex(&frame(message))))
        .collect();
    assert_eq!(actual, GOLDEN, "what is read and written must stay version 1");
}

#[test]
fn the_messages_of_version_4_are_pinned() {
    let line = |message: &Message<'_>| format!("{:?} {}\n", message.kind(), hex(&frame(message)));
    let actual: String = messages_of_version_4().iter().map(line).collect();
    assert_eq!(actual, include_str!("../golden/peer-v4.txt"));
}

#[test]
fn the_messages_of_version_5_are_pinned() {
    let line = |message: &Message<'_>| format!("{:?} {}\n", message.kind(), hex(&frame(message)));
    let actual: String = MESSAGES_OF_VERSION_5.iter().map(line).collect();
    assert_eq!(actual, include_str!("../golden/peer-v5.txt"));
}

#[test]
fn the_fields_of_version_6_are_pinned() {
    let batch = RecordBatch { tainted: 0b110, level: 6, ..RecordBatch::default() };
    let bytes = hex(&frame(&Message::RecordBatch(batch)));
    assert!(
        bytes.contains(&["30", "0600000000000000", "06", &"00".repeat(40)].concat()),
        "{bytes}"
    );
}

#[test]
fn a_follower_in_doubt_sets_the_second_flag() {
    let Message::Follow(mut follow) = messages().remove(0) else { panic!("it comes first") };
    (follow.adopts, follow.in_doubt) = (false, true);
    assert_eq!(frame(&Message::Follow(follow))[53 + 32], 2);
}

#[test]
fn the_stamps_of_version_5_follow_the_epochs() {
    let Message::Follow(mut follow) = messages().remove(0) else { panic!("it comes first") };
    let plain = frame(&Message::Follow(follow.clone()));
    let stamp = |lsn, hlc| RecordStamp { lsn: Lsn(lsn), hlc: Hlc(hlc) };
    follow.stamps = Stamps { restarts: vec![stamp(1, 2)], last: Some(stamp(3, 4)) };
    let message = Message::Follow(follow);
    let encoded = frame(&message);
    assert_eq!(encoded[53 + 32], 4);
    assert_eq!(encoded[plain.len()..][..2], [1, 1]);
    assert_eq!(encoded[plain.len() + 2..], *[1, 2, 3, 4].map(u64::to_le_bytes).as_flattened());
    let mut reader = FrameReader::new();
    reader.feed(&encoded);
    assert_eq!(reader.next_message(), Ok(Some((FENCE, message))));
}

#[test]
fn the_doubts_of_version_4_follow_the_flags_of_a_batch() {
    let Some(Message::RecordBatch(mut batch)) = messages().pop() else { panic!("it comes last") };
    let plain = frame(&Message::RecordBatch(batch));
    batch.doubts = 0b101;
    let encoded = frame(&Message::RecordBatch(batch));
    let flags = plain.len() - batch.bytes.len() - 5 * 8 - 1;
    let inserted = [9, 5, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(encoded[8..], [&plain[8..flags], &inserted, &plain[flags + 1..]].concat());
    let mut reader = FrameReader::new();
    reader.feed(&encoded);
    assert_eq!(reader.next_message(), Ok(Some((FENCE, Message::RecordBatch(batch)))));
}

#[test]
fn a_slot_name_is_appended_to_follow_and_validated() {
    let Message::Follow(mut follow) = messages().remove(0) else { panic!("Follow comes first") };
    let unnamed = frame(&Message::Follow(follow.clone()));
    follow.slot_name = "db_1".into();
    let message = Message::Follow(follow);
    let named = frame(&message);
    assert_eq!(named[8..], [&unnamed[8..], b"\x04db_1"].concat());
    let mut reader = FrameReader::new();
    reader.feed(&named);
    assert_eq!(reader.next_message(), Ok(Some((FENCE, message))));
    for (at, byte) in [(unnamed.len(), 3), (unnamed.len() + 1, b'\n')] {
        let mut invalid = named.clone();
        invalid[at] = byte;
        assert_eq!(read(&sealed(invalid)), Err(FrameError::Malformed { kind: 1 }));
    }
}

#[test]
fn every_kind_of_message_is_among_the_pinned_ones() {
    let pinned = [messages(), messages_of_version_4(), MESSAGES_OF_VERSION_5.to_vec()].concat();
    for kind in Kind::ALL {
        assert!(pinned.iter().any(|message| message.kind() == kind), "{kind:?}");
    }
}

#[test]
fn a_head_and_its_payload_are_the_whole_frame() {
    for message in messages() {
        let mut head = Vec::new();
        let payload = encode_head(&FENCE, &message, &mut head);
        if let Message::Append(Append { runs, .. }) = &message {
            assert_eq!(payload, *runs);
            assert_eq!(head.len(), APPEND_HEAD_BYTES);
        }
        assert_eq!([&head, payload].concat(), frame(&message));
    }
}

#[test]
fn invalid_frames_are_rejected() {
    let probe = frame(&Message::Probe { id: 1 });
    let with = |at: usize, bytes: &[u8]| {
        let mut frame = probe.clone();
        frame[at..at + bytes.len()].copy_from_slice(bytes);
        frame
    };
    assert_eq!(read(&with(0, &44u32.to_le_bytes())), Err(FrameError::TooShort { bytes: 44 }));
    assert_eq!(read(&with(8, &[99])), Err(FrameError::UnknownKind { kind: 99 }));
    assert_eq!(read(&with(8, &[0])), Err(FrameError::UnknownKind { kind: 0 }));
    assert_eq!(read(&with(20, &[1])), Err(FrameError::Checksum { bytes: 53 }));
    // This length is too long for a probe, but valid for records.
    let long = u32::MAX.to_le_bytes();
    let refused = read(&with(0, &long));
    assert!(matches!(refused, Err(FrameError::TooLong { kind: 7, bytes: u32::MAX, .. })));
    let mut append = with(0, &long);
    append[8] = Kind::Append as u8;
    assert_eq!(read(&append), Ok(0));
    // A restart with a byte too many; a probe that ends early; an unknown flag.
    let mut restart = frame(&Message::Restart);
    restart.push(0);
    restart[0] += 1;
    assert_eq!(read(&sealed(restart)), Err(FrameError::Malformed { kind: 14 }));
    let mut short = with(0, &52u32.to_le_bytes());
    short.pop();
    assert_eq!(read(&sealed(short)), Err(FrameError::Malformed { kind: 7 }));
    let mut follow = frame(&messages()[0]);
    follow[53 + 32] = 4;
    assert_eq!(read(&sealed(follow)), Err(FrameError::Malformed { kind: 1 }));
}

#[test]
fn a_missing_epoch_table_allocates_no_memory() {
    let mut follow = frame(&messages()[1]);
    let count = follow.len() - 4;
    follow[count..].copy_from_slice(&u32::MAX.to_le_bytes());
    assert_eq!(read(&sealed(follow)), Err(FrameError::Malformed { kind: 1 }));
}

#[test]
fn a_broken_stream_stays_broken() {
    let mut broken = frame(&Message::Restart);
    broken[10] ^= 1;
    let mut reader = FrameReader::new();
    reader.feed(&broken);
    let error = FrameError::Checksum { bytes: 45 };
    assert_eq!(reader.next_message(), Err(error));
    reader.feed(&frame(&Message::Restart));
    assert_eq!(reader.next_message(), Err(error));
}

#[test]
fn memory_depends_on_received_bytes_not_on_the_declared_length() {
    let mut head = frame(&messages()[4]);
    head[..4].copy_from_slice(&(1u32 << 30).to_le_bytes());
    let mut reader = FrameReader::new();
    reader.feed(&head);
    assert_eq!(reader.next_message(), Ok(None));
    assert!(reader.memory() <= 256 << 10);
    let mut came = head.len();
    for _ in 0..40 {
        reader.feed(&[0; 100_000]);
        came += 100_000;
        assert_eq!(reader.next_message(), Ok(None));
        assert!(reader.memory() <= 2 * came + (256 << 10));
    }
}

#[test]
fn a_long_frame_gets_across_and_leaves_no_memory_behind() {
    let runs = vec![7; 9 << 20];
    let append = Append { runs: &runs, ..Append { prev: fixture::at(1, 2), ..empty_append() } };
    assert!(runs.len() < FRAME_MAX as usize);
    let mut reader = FrameReader::new();
    for piece in frame(&Message::Append(append.clone())).chunks(1 << 20) {
        reader.feed(piece);
    }
    assert_eq!(reader.next_message(), Ok(Some((FENCE, Message::Append(append)))));
    assert_eq!(reader.next_message(), Ok(None));
    reader.feed(b"x");
    assert!(reader.memory() <= 256 << 10);
}

fn empty_append() -> Append<'static> {
    let Message::Append(append) = messages()[4].clone() else { unreachable!("the fifth one") };
    append
}

/// Feeds pieces that end at `cuts` and checks each message against what was sent.
fn assert_arrives(sent: &[Drawn], cuts: &[usize]) {
    let mut stream = Vec::new();
    for drawn in sent {
        encode(&FENCE, &drawn.message(), &mut stream);
    }
    let mut reader = FrameReader::new();
    let mut expected = sent.iter();
    let mut start = 0;
    for cut in cuts.iter().map(|cut| cut % (stream.len() + 1)).chain([stream.len()]) {
        let end = cut.max(start);
        reader.feed(&stream[start..end]);
        start = end;
        while let Some((fence, message)) = reader.next_message().expect("well-formed") {
            assert_eq!(fence, FENCE);
            assert_eq!(Some(message), expected.next().map(Drawn::message));
        }
    }
    assert!(expected.next().is_none() && reader.unread().is_empty());
}

proptest! {
    #[test]
    fn any_split_gives_the_same_messages(
        sent in vec(drawn(), 0..12),
        mut cuts in vec(any::<usize>(), 0..20),
    ) {
        cuts.sort_unstable();
        assert_arrives(&sent, &cuts);
    }

    #[test]
    fn random_bytes_do_no_harm(bytes in vec(any::<u8>(), 0..400)) {
        let _ = read(&bytes);
    }

    #[test]
    fn a_flipped_bit_is_never_read_as_a_message(
        drawn in drawn(),
        at in any::<prop::sample::Index>(),
        bit in 0..8,
    ) {
        let mut bytes = frame(&drawn.message());
        let at = at.index(bytes.len());
        bytes[at] ^= 1u8 << bit;
        prop_assert!(matches!(read(&bytes), Ok(0) | Err(_)));
    }

    #[test]
    fn fields_that_were_changed_under_a_right_checksum_do_no_harm(
        drawn in drawn(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = frame(&drawn.message());
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let _ = read(&sealed(bytes));
    }
}
