//! Scripted concurrent writes of one document in three regions. Each seed delivers them in another
//! order, and restarts other regions.

use trefoil_config::settings::Fsync;
use trefoil_store::types::document::Name;

use super::{Defect, Link, Place, Region, World, draw_world};
use crate::data::{Line, Shown};

const SEEDS: u64 = 8;
const REGIONS: u32 = 3;

fn for_each_seed(script: impl Fn(&mut World)) {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = draw_world(seed, Defect::None);
        let place = |own| Place { own, count: REGIONS, ..Place::default() };
        let regions =
            (0..REGIONS).map(|own| Region::new(place(own), Fsync::Always, &mut world.rng));
        world.regions = regions.collect();
        let pairs = (0..REGIONS).flat_map(|to| (0..REGIONS).map(move |from| (to, from)));
        world.links = pairs.filter(|(a, b)| a != b).map(|(a, b)| Link::new(a, b)).collect();
        (world.count, world.quorums) = (REGIONS, None);
        world.pass(0);
        world.heal().expect("the regions start");
        script(&mut world);
    }
}

impl World {
    /// Runs commands in one region, each as a record of its own. No other region receives them yet.
    fn command(&mut self, at: usize, lines: &[&str]) {
        for line in lines {
            self.pass(1);
            let (region, lines) = (&mut self.regions[at], [Line::new((*line).to_owned())]);
            let now_ms = region.now_ms();
            assert!(region.life().run(now_ms, 0, &lines, &mut self.rng).is_some(), "{line}");
            region.work_all();
        }
    }

    /// Delivers records from one region to another, and nowhere else.
    fn deliver(&mut self, from: u32, to: u32) {
        let link = self.links.iter().position(|link| (link.from, link.to) == (from, to));
        for _ in 0..50 {
            self.pass(5);
            self.regions.iter_mut().for_each(Region::work_all);
            self.exchange(link.expect("a link")).expect("a working link");
        }
    }

    /// Delivers everything in a random order, until the regions agree.
    fn converge(&mut self) {
        for _ in 0..4 {
            let link = &self.links[self.rng.below(self.links.len() as u64) as usize];
            let (from, to) = (link.from, link.to);
            self.deliver(from, to);
            if self.rng.one_in(4) {
                self.regions[to as usize].work_all();
                self.crash(to as usize, false);
                self.start(to as usize).expect("a restart");
            }
        }
        self.heal().expect("convergence");
    }

    fn text_in(&mut self, at: usize) -> Option<String> {
        let now_ms = self.regions[at].now_ms();
        self.regions[at].life().text(now_ms, 0, "d")
    }

    /// The text on which the regions converge.
    fn merged_text(&mut self) -> Option<String> {
        self.converge();
        let [first, others @ ..] = [0, 1, 2].map(|at| self.text_in(at));
        assert!(others.iter().all(|other| *other == first), "{first:?} and {others:?}");
        first
    }

    fn merged_words(&mut self) -> Vec<String> {
        let text = self.merged_text().expect("a document");
        let mut words: Vec<_> = text.split_terminator(',').map(str::to_owned).collect();
        words.sort();
        words
    }

    fn names(&self) -> Vec<Vec<u8>> {
        Shown::of(&self.regions[0].node().replica.keyspace, 0, b"d").expect("a key").names()
    }

    fn bases(&self) -> usize {
        self.names().iter().filter(|it| matches!(Name::decode(it), Some(Name::Base(_)))).count()
    }
}

#[test]
fn a_delete_wins_over_edits_compactions_and_versions() {
    for_each_seed(|world| {
        world.command(0, &["DOC.APPEND d old,"]);
        world.converge();
        world.command(0, &["DEL d"]);
        world.command(1, &["DOC.APPEND d more,", "DOC.COMPACT d"]);
        world.command(2, &["DOC.VERSION SAVE d v1", "DOC.DELETE d 0 1"]);
        assert_eq!(world.merged_text(), None);
        world.command(1, &["DOC.APPEND d new,"]);
        assert_eq!(world.merged_words(), ["new"]);
    });
}

#[test]
fn a_new_generation_gets_no_edits_of_the_old_one() {
    for_each_seed(|world| {
        world.command(0, &["DOC.APPEND d old,"]);
        world.converge();
        world.command(0, &["DEL d", "DOC.APPEND d new,"]);
        world.command(1, &["DOC.APPEND d more,", "DOC.COMPACT d"]);
        assert_eq!(world.merged_words(), ["new"]);
        assert_eq!(world.names().len(), 2, "only a generation and an update are stored");
    });
}

#[test]
fn a_value_that_replaces_a_document_wins_over_later_edits() {
    for_each_seed(|world| {
        world.command(0, &["DOC.APPEND d old,"]);
        world.converge();
        world.command(0, &["SET d string"]);
        // Longer than the regions' clocks differ.
        world.pass(1_000);
        world.command(1, &["DOC.APPEND d more,", "DOC.COMPACT d"]);
        world.converge();
        assert_eq!(world.names(), [b"string"]);
    });
}

#[test]
fn concurrent_creations_merge_and_are_deleted_together() {
    for_each_seed(|world| {
        for (at, line) in
            ["DOC.APPEND d a,", "DOC.APPEND d b,", "DOC.APPEND d c,"].iter().enumerate()
        {
            world.command(at, &[line]);
        }
        assert_eq!(world.merged_words(), ["a", "b", "c"]);
        world.command(1, &["DOC.COMPACT d"]);
        world.command(2, &["DEL d"]);
        assert_eq!(world.merged_text(), None);
    });
}

#[test]
fn a_delete_spares_a_creation_that_it_has_not_seen() {
    for_each_seed(|world| {
        world.command(0, &["DOC.APPEND d a,", "DEL d"]);
        world.command(1, &["DOC.APPEND d b,", "DOC.COMPACT d"]);
        assert_eq!(world.merged_words(), ["b"]);
    });
}

#[test]
fn a_base_of_two_generations_does_not_bring_back_the_deleted_one() {
    for_each_seed(|world| {
        world.command(0, &["DOC.APPEND d a,"]);
        world.command(1, &["DOC.APPEND d b,"]);
        world.deliver(0, 1);
        assert_eq!(world.text_in(1).map(|text| text.len()), Some(4));
        world.command(1, &["DOC.COMPACT d"]);
        world.command(0, &["DEL d"]);
        assert_eq!(world.merged_text(), None);
    });
}

#[test]
fn concurrent_compactions_keep_all_edits_and_the_next_one_joins_them() {
    for_each_seed(|world| {
        world.command(0, &["DOC.APPEND d gone,kept,"]);
        world.converge();
        world.command(0, &["DOC.APPEND d a,", "DOC.COMPACT d", "DOC.APPEND d b,"]);
        world.command(1, &["DOC.DELETE d 0 5", "DOC.APPEND d c,", "DOC.COMPACT d"]);
        world.command(2, &["DOC.INSERT d 5 d,"]);
        let words = ["a", "b", "c", "d", "kept"];
        assert_eq!((world.merged_words(), world.bases()), (words.map(String::from).into(), 2));
        world.command(2, &["DOC.COMPACT d"]);
        assert_eq!((world.merged_words(), world.bases()), (words.map(String::from).into(), 1));
    });
}
