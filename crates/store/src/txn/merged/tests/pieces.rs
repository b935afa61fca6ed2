//! A value that arrives in pieces ends up as the sender's, here and wherever the log is replayed.

use proptest::prelude::*;
use proptest::sample::Index;

use super::histories::{cases, command, item_command, sketch_command};
use super::provisional::{correct_with, depose};
use super::strings::StringCommand;
use super::*;
use crate::SHARED_LEN_MIN;

/// Commands that mostly build one type, with so many names that it can span several rows.
fn family() -> impl Strategy<Value = BoxedStrategy<Command>> {
    let pair = any::<(u8, u8)>;
    let offset = 0..2 * SHARED_LEN_MIN;
    let families = vec![
        prop_oneof![
            12 => pair().prop_map(|(index, value)| Command::Insert(index, value)),
            2 => pair().prop_map(|(index, value)| Command::Replace(index % 8, value)),
            1 => (0u8..40, 1u8..9).prop_map(|(start, count)| Command::Take(start, count)),
        ]
        .boxed(),
        prop_oneof![
            4 => pair().prop_map(|(name, value)| Command::SetField(name, value)),
            1 => pair().prop_map(|(name, after)| Command::ExpireField(name, after | 8)),
            2 => any::<u8>().prop_map(Command::RemoveField),
        ]
        .boxed(),
        prop_oneof![
            2 => any::<u8>().prop_map(Command::AddMember),
            1 => any::<u8>().prop_map(Command::RemoveMember),
        ]
        .boxed(),
        prop_oneof![
            2 => pair().prop_map(|(name, score)| Command::Score(name, score)),
            1 => any::<u8>().prop_map(Command::RemoveScored),
        ]
        .boxed(),
        prop_oneof![
            1 => Just(Command::Large(StringCommand::Fill(1, SHARED_LEN_MIN))),
            6 => offset.prop_map(|at| Command::Large(StringCommand::SetRange(at, 2))),
            2 => Just(Command::Append),
        ]
        .boxed(),
        streams::any_command().boxed(),
        json::random().boxed(),
        sketch_command().boxed(),
        item_command().boxed(),
    ];
    prop::sample::select(families)
}

/// The commands before a takeover, the void ones, and those of the successor.
fn history() -> impl Strategy<Value = [Vec<Command>; 3]> {
    family().prop_flat_map(|family| {
        let later = prop_oneof![
            12 => family.clone(),
            1 => prop::option::of(8u8..).prop_map(Command::Expire),
            1 => command(),
        ];
        let list = |command: BoxedStrategy<Command>, lens| {
            let is_ordered = |it: &Command| !matches!(it, Command::Flush);
            prop::collection::vec(command.prop_filter("a flush is never void", is_ordered), lens)
        };
        [list(family, 0..150), list(later.clone().boxed(), 1..8), list(later.boxed(), 0..3)]
    })
}

/// Region 0 has applied void commands, and has all records of region 1.
fn tainted([before, deposed, successor]: &[Vec<Command>; 3]) -> Vec<Region> {
    let mut regions = depose(before, deposed);
    successor.iter().for_each(|it| regions[1].run(b"k", &[*it]));
    deliver_all(&mut regions);
    regions
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(40)))]

    #[test]
    fn pieces_give_the_senders_value_in_one_record(history in history(), piece_len in 1usize..400) {
        let mut regions = tainted(&history);
        let before = regions[0].records.len();
        regions[0].restart();
        correct_with(&mut regions, (1, 0), piece_len, |_| {});
        prop_assert!(!regions[0].is_tainted());
        prop_assert!(regions[0].records.len() <= before + 1);
        // This also compares the follower, which has replayed the record.
        prop_assert_eq!(regions[0].contents(), regions[1].contents());
        regions[0].restart();
        prop_assert_eq!(regions[0].contents(), regions[1].contents());
    }

    #[test]
    fn a_lost_piece_changes_nothing_and_a_damaged_one_does_not_panic(
        history in history(),
        (note, byte, damage) in any::<(Index, Index, Option<u8>)>(),
    ) {
        let mut regions = tainted(&history);
        let before = regions[0].contents();
        let (taken, _) = correct_with(&mut regions, (1, 0), 64, |notes| {
            let at = note.index(notes.len());
            match damage {
                Some(damage) if at + 1 < notes.len() => *byte.get_mut(&mut notes[at]) = damage,
                _ => _ = notes.remove(at),
            }
        });
        prop_assert!(taken == 0 || damage.is_some());
        if taken == 0 {
            prop_assert_eq!(regions[0].contents(), before);
        }
    }
}

#[test]
fn the_record_holds_only_the_difference() {
    let all = |command: fn(u8) -> Command| (0..=u8::MAX).map(command).collect::<Vec<_>>();
    let fill = Command::Large(StringCommand::Fill(1, SHARED_LEN_MIN));
    let cases = [
        (all(Command::Push), Command::Take(0, 1)),
        (all(Command::Push), Command::Insert(9, 1)),
        (all(Command::AddMember), Command::RemoveMember(7)),
        (all(|it| Command::SetField(it / 2, it)), Command::SetField(200, 1)),
        (all(|it| Command::Score(it, it)), Command::Score(7, 200)),
        (all(|it| Command::Score(it, it)), Command::Expire(Some(200))),
        (vec![fill], Command::Large(StringCommand::SetRange(5_000, 2))),
    ];
    for (before, void) in cases {
        let mut regions = tainted(&[before, vec![void], Vec::new()]);
        correct_with(&mut regions, (1, 0), 64, |notes| assert_ne!(notes.len(), 1));
        assert_eq!(regions[0].contents(), regions[1].contents());
        let mut effects = &regions[0].records.last().expect("it has logged").1[..];
        for _ in ["spans", "corrected"] {
            Effect::decode(&mut effects).expect("the encoding is valid");
        }
        assert!(effects.len() <= 100, "{void:?}");
    }
}
