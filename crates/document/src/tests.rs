//! Tests of whole documents: honest editors, and updates that are well-formed but make no sense.

use std::cell::Cell;

use proptest::prelude::*;

use crate::update::{self, Block, Content, Form, Id, Parent};
use crate::{DEPTH_MAX, Error, LiveDocument, Rules, Splice, Watermarks, includes_copy};

const STRICT: Rules<'static> = Rules { is_partial: false, may_grow: true, is_overdue: &|| false };
const PARTIAL: Rules<'static> = Rules { is_partial: true, ..STRICT };

fn text(document: &mut LiveDocument) -> String {
    document.text("text").expect("a text")
}

fn set(document: &mut LiveDocument, new: &str) -> Vec<u8> {
    document.set_text("text", new).expect("an edit").update.unwrap_or(vec![0, 0])
}

fn block(
    client: u64,
    clock: u32,
    parent: Parent<'static>,
    content: Content<'static>,
) -> Block<'static> {
    let len = match &content {
        Content::String(text) => text.encode_utf16().count() as u32,
        Content::Values(values) if values.len() == 3 => 3,
        Content::Deleted | Content::Collected => 2,
        _ => 1,
    };
    let id = Id { client, clock };
    Block { id, len, origin: None, right_origin: None, parent, key: None, content }
}

fn encode(blocks: &[Block<'_>]) -> Vec<u8> {
    let sections: Vec<_> = blocks.chunk_by(|a, b| a.id.client == b.id.client).collect();
    update::write(&sections, &[], Form::Unchanged).expect("valid content")
}

#[test]
fn an_update_that_is_committed_in_parts_is_logged_whole() {
    let mut blocks = vec![block(1, 0, Parent::Root("text"), Content::String("a".into()))];
    blocks.extend((1..5_000).map(|clock| Block {
        origin: Some(Id { client: 1, clock: clock - 1 }),
        ..block(1, clock, Parent::Inherited, Content::String("b".into()))
    }));
    let typed = update::write(&[&blocks], &[(1, 2..4_999)], Form::Unchanged).expect("an update");
    let mut server = LiveDocument::new(2);
    assert_eq!(server.apply(&typed, STRICT).expect("an update").update, Some(typed));
    assert_eq!(text(&mut server), "abb");
}

#[test]
fn words_typed_concurrently_at_one_place_do_not_interleave() {
    let (mut one, mut other) = (LiveDocument::new(1), LiveDocument::new(2));
    let hello: Vec<_> = (1..=5).map(|len| set(&mut one, &"hello"[..len])).collect();
    let world: Vec<_> = (1..=5).map(|len| set(&mut other, &"WORLD"[..len])).collect();
    world.iter().for_each(|update| one.load(update).expect("an update"));
    hello.iter().for_each(|update| other.load(update).expect("an update"));
    assert_eq!([text(&mut one), text(&mut other)], ["helloWORLD"; 2]);
}

#[test]
fn setting_the_text_keeps_concurrent_edits_of_other_words() {
    let (mut one, mut other) = (LiveDocument::new(1), LiveDocument::new(2));
    other.load(&set(&mut one, "the quick brown fox jumps")).expect("an update");
    let first = set(&mut one, "a quick brown fox sleeps");
    let second = set(&mut other, "the quick red 🦊 jumps");
    one.load(&second).and(other.load(&first)).expect("updates");
    assert_eq!([text(&mut one), text(&mut other)], ["a quick red 🦊 sleeps"; 2]);
}

#[test]
fn an_update_is_applied_once_and_only_with_its_dependencies() {
    let (mut author, mut server) = (LiveDocument::new(1), LiveDocument::new(2));
    let (first, second) = (set(&mut author, "ab"), set(&mut author, "abcd"));
    assert_eq!(server.apply(&second, STRICT), Err(Error::Incomplete));
    let skipped = server.apply(&second, PARTIAL).expect("a partial update");
    assert_eq!((skipped.update, skipped.is_complete), (None, false));
    assert_eq!(server.apply(&first, Rules { may_grow: false, ..STRICT }), Err(Error::Full));
    assert_eq!(server.apply(&first, STRICT).expect("an update").update, Some(first));
    // The author's state has both edits as one block.
    let state = author.state().expect("a state");
    assert_eq!(server.apply(&state, STRICT).expect("an update").update, Some(second));
    assert_eq!(server.apply(&state, STRICT).expect("an update").update, None);
    let deletion = set(&mut author, "ad");
    let applied = server.apply(&deletion, Rules { may_grow: false, ..STRICT }).expect("a deletion");
    assert_eq!((applied.deleted, text(&mut server)), (2, "ad".into()));
    assert_eq!(server.apply(&deletion, STRICT).expect("a deletion").update, None);
}

#[test]
fn every_kind_of_value_comes_back_byte_for_byte() {
    let contents = [
        Content::Binary(b"\x09bytes"),
        Content::Embed(r#"{"z":1,"a":[1e400,"\ud800"],"m":12345678901234567890}"#),
        Content::Format("link", r#"{"title":"t","href":"h"}"#),
        Content::Format("link", "null"),
        Content::Type(5, Some("hook")),
        Content::Type(3, Some("paragraph")),
        // A bigint, and an object with its members out of order.
        Content::Values(&[122, 0, 0, 0, 0, 0, 0, 0, 1]),
        Content::Values(&[118, 3, 1, b'z', 120, 1, b'a', 127, 1, b'm', 125, 0x40]),
        Content::Subdocument(&[2, b'i', b'd', 118, 1, 4, b'm', b'e', b't', b'a', 121]),
    ];
    let blocks = (1..=9).rev().zip(contents).map(|(id, it)| block(id, 0, Parent::Root("r"), it));
    let (update, mut document) = (encode(&blocks.collect::<Vec<_>>()), LiveDocument::new(99));
    assert_eq!(document.apply(&update, STRICT).expect("an update").update.as_ref(), Some(&update));
    assert_eq!(document.state(), Ok(update));
    assert_eq!(document.text("r"), Err(Error::MixedContent));
    assert_eq!(document.set_text("r", ""), Err(Error::NotText));
}

#[test]
fn offsets_count_characters_and_pass_over_embeds() {
    let mut blocks =
        [Content::String("a😀".into()), Content::Embed("1"), Content::String("b".into())]
            .map(|content| block(1, 0, Parent::Root("text"), content));
    for (block, clock) in blocks[1..].iter_mut().zip([3, 4]) {
        (block.id.clock, block.parent) = (clock, Parent::Inherited);
        block.origin = Some(Id { client: 1, clock: clock - 1 });
    }
    let mut document = LiveDocument::new(2);
    document.load(&encode(&blocks)).expect("an update");
    let mut splice = |range, text| document.edit("text", |_| Ok(vec![Splice { range, text }]));
    assert_eq!(splice(2..3, ""), Err(Error::OutOfRange));
    assert_eq!(splice(5..6, "B").expect("an edit").deleted, 1, "the embed stays");
    assert_eq!(splice(1..6, "-").expect("an edit").deleted, 4, "the embed goes");
    assert_eq!(text(&mut document), "a-");
}

#[test]
fn nesting_is_limited_across_updates() {
    let mut document = LiveDocument::new(2);
    let nested = |clock: u32| {
        let parent = clock.checked_sub(1).map(|clock| Parent::Nested(Id { client: 1, clock }));
        encode(&[block(1, clock, parent.unwrap_or(Parent::Root("r")), Content::Type(0, None))])
    };
    for clock in 0..=DEPTH_MAX.into() {
        document.apply(&nested(clock), STRICT).expect("within the limit");
    }
    assert_eq!(document.apply(&nested(u32::from(DEPTH_MAX) + 1), STRICT), Err(Error::TooDeep));

    let arrays = [[117, 1].repeat(100_000), vec![127]].concat().leak();
    let json = "[".repeat(100_000).leak();
    for content in [Content::Values(arrays), Content::Embed(json)] {
        let update = encode(&[block(3, 0, Parent::Root("r"), content)]);
        assert_eq!(document.apply(&update, STRICT), Err(Error::TooDeep));
    }
}

#[test]
fn a_slow_update_is_abandoned_between_steps() {
    let conflicting = |client| block(client, 0, Parent::Root("text"), Content::String("x".into()));
    let (update, checks) = (encode(&(1..100).map(conflicting).collect::<Vec<_>>()), Cell::new(0));
    let is_overdue = &|| checks.replace(checks.get() + 1) == 10;
    let result = LiveDocument::new(1).apply(&update, Rules { is_overdue, ..STRICT });
    assert_eq!((result, checks.get()), (Err(Error::TooSlow), 11));
}

#[test]
fn a_watermark_is_invisible_and_stays_in_a_copy() {
    let (marks, mut copy) = (Watermarks::of(b"a"), LiveDocument::new(1));
    let id = marks.id(0x1_0000_0002);
    assert_eq!(marks.update(id), b"\x01\x01\xaf\xd2\xb0\xa0\x0e\0\0\xac\xd2\xb0\xa0\x04\0");
    let applied = copy.apply(&marks.update(id), Rules { may_grow: false, ..STRICT });
    assert_eq!(applied.expect("a full document takes it").deleted, 0);
    assert_eq!((json(&mut copy), copy.vector()), ("{}".into(), marks.vector(&[id])));
    set(&mut copy, "text");
    let state = copy.state().expect("a state");
    assert_eq!([marks.in_vector(&copy.vector()), marks.in_update(&state)], [[id]; 2]);
    assert_eq!(Watermarks::of(b"b").in_update(&state), [0; 0]);
}

#[test]
fn a_copy_with_an_insertion_or_a_deletion_of_its_own_is_not_included() {
    let mut server = LiveDocument::new(1);
    set(&mut server, "one two three");
    set(&mut server, "one three");
    let state = server.state().expect("a state");
    for (edited, is_included) in [("one three", true), ("one three!", false), ("one ", false)] {
        let mut copy = LiveDocument::new(2);
        copy.load(&state).and(copy.load(&Watermarks::of(b"a").update(7))).expect("updates");
        let before = copy.vector();
        set(&mut copy, edited);
        for vector in [before, copy.vector()] {
            let since = copy.state_since(&vector).expect("an update");
            assert_eq!(includes_copy(&state, &vector, &since), Ok(is_included), "{edited}");
        }
    }
}

#[test]
fn a_large_format_over_many_pieces_is_not_expanded() {
    let format = Content::Format("f", format!("\"{}\"", "x".repeat(100_000)).leak());
    let mut blocks = vec![block(1, 0, Parent::Root("text"), format)];
    blocks.extend((1..3_000).map(|clock| Block {
        origin: Some(Id { client: 1, clock: clock - 1 }),
        ..block(1, clock, Parent::Inherited, Content::Embed("1"))
    }));
    let mut document = LiveDocument::new(2);
    document.apply(&encode(&blocks), STRICT).expect("an update");
    assert_eq!(document.tree(None).err(), Some(Error::TooMuchFormatting));
}

#[test]
fn collected_blocks_are_joined_and_counted() {
    let blocks_of = |count: usize| {
        let mut bytes = vec![1];
        crate::lib0::put_number(&mut bytes, count as u64);
        bytes.extend([&[1, 0][..], &[0, 1].repeat(count), &[0]].concat());
        update::read(&bytes, crate::PARTS_MAX).map(|it| it.blocks.len())
    };
    assert_eq!([2_000_000, 2_000_001].map(blocks_of), [Ok(1), Err(Error::TooLarge)]);
}

fn json(document: &mut LiveDocument) -> String {
    document.tree(None).expect("a tree").json(None)
}

#[test]
fn the_deepest_document_can_be_read_and_rebuilt() {
    let nested = (0..=u32::from(DEPTH_MAX)).map(|clock| {
        let parent = clock.checked_sub(1).map(|clock| Parent::Nested(Id { client: 1, clock }));
        block(1, clock, parent.unwrap_or(Parent::Root("r")), Content::Type(0, None))
    });
    let (mut document, mut rebuilt) = (LiveDocument::new(2), LiveDocument::new(3));
    document.apply(&encode(&nested.collect::<Vec<_>>()), STRICT).expect("within the limit");
    rebuilt.restore(&document.tree(None).expect("a tree")).expect("an edit");
    assert_eq!(json(&mut rebuilt), format!(r#"{{"r":{}{}}}"#, "[".repeat(130), "]".repeat(130)));
}

/// Well-formed updates whose origins, parents, keys and contents are unrelated.
fn nonsense() -> impl Strategy<Value = Vec<u8>> {
    let id = || (1..4u64, 0..10u32).prop_map(|(client, clock)| Id { client, clock });
    let content = prop::sample::select(vec![
        Content::Collected,
        Content::Deleted,
        Content::Binary(b"b"),
        Content::String("abc".into()),
        Content::String("😀é😀".into()),
        Content::Embed("1"),
        Content::Format("bold", "true"),
        Content::Format("bold", "null"),
        Content::Type(0, None),
        Content::Type(2, None),
        Content::Type(3, Some("p")),
        Content::Values(&[120, 121, 126]),
    ]);
    let maybe = |share| prop::option::weighted(share, id());
    let shape = (content, maybe(0.4), maybe(0.2), maybe(0.4), any::<bool>());
    let deletions = prop::collection::vec((id(), 1..4u32), 0..2);
    (id(), prop::collection::vec(shape, 1..5), deletions).prop_map(|(first, shapes, deletions)| {
        let mut clock = first.clock.saturating_sub(5);
        let blocks = shapes.into_iter().map(|(content, origin, right_origin, parent, has_key)| {
            let parent = match origin.or(right_origin) {
                Some(_) => Parent::Inherited,
                None => parent.map_or(Parent::Root("text"), Parent::Nested),
            };
            let mut block = block(first.client, clock, parent, content);
            if matches!(block.content, Content::Collected) {
                block.collect();
            } else {
                (block.origin, block.right_origin) = (origin, right_origin);
                block.key = has_key.then_some("k");
            }
            clock = block.end();
            block
        });
        let deletions = deletions.iter().map(|(id, len)| (id.client, id.clock..id.clock + len));
        let (blocks, deletions): (Vec<_>, Vec<_>) = (blocks.collect(), deletions.collect());
        update::write(&[&blocks], &deletions, Form::Unchanged).expect("valid content")
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_048))]

    #[test]
    fn invalid_updates_never_break_a_document(updates in prop::collection::vec(nonsense(), 1..30)) {
        let (mut document, mut replayed) = (LiveDocument::new(9), LiveDocument::new(10));
        for update in &updates {
            let applied = document.apply(update, PARTIAL)?;
            applied.update.iter().try_for_each(|update| replayed.load(update))?;
            let result = document.text("text");
            prop_assert!(!result.is_err_and(Error::is_fatal));
        }
        prop_assert_eq!(document.text("text"), replayed.text("text"));
        let mut compacted = LiveDocument::new(11);
        compacted.apply(&document.state()?, STRICT)?;
        prop_assert_eq!(compacted.vector(), document.vector());
        for document in [&mut document, &mut compacted] {
            prop_assert!(!document.set_text("text", "b😀x").is_err_and(Error::is_fatal));
            document.state_since(&[2, 1, 2, 2, 4])?;
        }
    }

    #[test]
    fn any_readable_content_can_be_restored(
        stages in [(); 2].map(|()| prop::collection::vec(nonsense(), 1..15)),
    ) {
        let (mut document, mut trees) = (LiveDocument::new(9), Vec::new());
        for updates in &stages {
            updates.iter().try_for_each(|update| document.apply(update, PARTIAL).map(drop))?;
            match document.tree(None) {
                Err(Error::MixedContent) => return Ok(()),
                tree => trees.push(tree?),
            }
        }
        let (mut rebuilt, mut editor) = (LiveDocument::new(10), LiveDocument::new(11));
        for tree in [&trees[1], &trees[0], &trees[1]] {
            serde_json::from_str::<serde_json::Value>(&tree.json(None))?;
            rebuilt.restore(tree)?.update.iter().try_for_each(|it| editor.load(it))?;
            prop_assert_eq!(&editor.tree(None)?, tree);
            prop_assert_eq!(rebuilt.restore(tree)?.update, None);
        }
        match document.restore(&trees[0]) {
            Ok(_) => prop_assert_eq!(&document.tree(None)?, &trees[0]),
            Err(error) => prop_assert!(error.is_fatal()),
        }
    }

    #[test]
    fn damaged_updates_are_refused_or_applied(mut update in nonsense(), at: usize, byte: u8) {
        let len = update.len();
        update[at % len] = byte;
        let mut document = LiveDocument::new(9);
        prop_assert!(!document.apply(&update, PARTIAL).is_err_and(Error::is_fatal));
        prop_assert!(crate::is_update(&document.state()?));
    }
}

proptest! {
    #[test]
    fn replicas_converge_however_they_exchange_state(
        steps in prop::collection::vec((0..3usize, 0..4usize, "[ab 😀\n]{0,12}"), 1..40),
    ) {
        let mut replicas = [1, 2, 3].map(LiveDocument::new);
        let pull = |replicas: &mut [LiveDocument; 3], to: usize, from: usize| {
            let vector = replicas[to].vector();
            let update = replicas[from].state_since(&vector)?;
            replicas[to].apply(&update, STRICT)
        };
        for (at, from, new) in &steps {
            if *from < 3 {
                pull(&mut replicas, *at, *from)?;
            }
            set(&mut replicas[*at], new);
            prop_assert_eq!(&text(&mut replicas[*at]), new);
        }
        for (to, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            pull(&mut replicas, to, from)?;
        }
        let mut reloaded = LiveDocument::new(4);
        reloaded.load(&replicas[1].state()?)?;
        prop_assert_eq!(replicas.each_mut().map(text), [(); 3].map(|()| text(&mut reloaded)));
    }
}
