//! P20: concurrent writes of the document `d` in three regions. Each round delivers them in another
//! order, and restarts other regions.

use trefoil_store::Keyspace;
use trefoil_store::types::document::Name;

use super::Script;
use crate::data::{Shown, document_text};
use crate::rng::Rng;
use crate::world::Host;

const ROUNDS: u64 = 8;
/// The links stay blocked for this long, and some for longer.
const BLOCKED_MS: u64 = 300;
const ROUTES: [(Host, Host); 6] = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];

struct Edits {
    script: Script,
    rng: Rng,
    key: String,
    is_blocked: bool,
    /// The route from region 0 to region 1 is blocked only briefly.
    delivers_early: bool,
}

fn in_each_order(run: impl Fn(&mut Edits)) {
    let (script, rng) = (Script::regions(3), Rng::new(1));
    let mut edits =
        Edits { script, rng, key: String::new(), is_blocked: false, delivers_early: false };
    for round in 0..ROUNDS {
        println!("round {round}");
        edits.key = format!("d{round}");
        run(&mut edits);
    }
}

impl Edits {
    /// Runs commands in one region. No other region receives them yet.
    fn command(&mut self, host: Host, lines: &[&str]) {
        if !std::mem::replace(&mut self.is_blocked, true) {
            for route in ROUTES {
                let ms = BLOCKED_MS + self.rng.below(BLOCKED_MS);
                self.script
                    .block(&[route], if self.delivers_early && route == (0, 1) { 50 } else { ms });
            }
        }
        for line in lines {
            let words = line.split(' ').map(|word| if word == "d" { &self.key } else { word });
            let reply = self.script.call(host, &words.collect::<Vec<_>>().join(" "));
            assert!(!reply.starts_with("ERR"), "{line}: {reply}");
        }
    }

    fn converge(&mut self) {
        self.script.run(BLOCKED_MS + self.rng.below(BLOCKED_MS));
        if self.rng.one_in(2) {
            let host = self.rng.below(3) as Host;
            self.script.kill(host);
            self.script.start(host);
        }
        self.script.wait_for_convergence();
        self.is_blocked = false;
    }

    fn keyspace(&self, host: Host) -> &Keyspace {
        &self.script.cluster.world.machines[host].node().expect("it runs").replica.keyspace
    }

    fn text_in(&self, host: Host) -> Option<String> {
        document_text(self.keyspace(host), &self.key)
    }

    /// The text on which the regions converge.
    fn merged_text(&mut self) -> Option<String> {
        self.converge();
        let [first, others @ ..] = [0, 1, 2].map(|host| self.text_in(host));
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
        Shown::of(self.keyspace(0), 0, self.key.as_bytes()).expect("a key").names()
    }

    fn bases(&self) -> usize {
        self.names().iter().filter(|it| matches!(Name::decode(it), Some(Name::Base(_)))).count()
    }
}

#[test]
fn a_delete_wins_over_edits_compactions_and_versions() {
    in_each_order(|edits| {
        edits.command(0, &["DOC.APPEND d old,"]);
        edits.converge();
        edits.command(0, &["DEL d"]);
        edits.command(1, &["DOC.APPEND d more,", "DOC.COMPACT d"]);
        edits.command(2, &["DOC.VERSION SAVE d v1", "DOC.DELETE d 0 1"]);
        assert_eq!(edits.merged_text(), None);
        edits.command(1, &["DOC.APPEND d new,"]);
        assert_eq!(edits.merged_words(), ["new"]);
    });
}

#[test]
fn a_new_generation_gets_no_edits_of_the_old_one() {
    in_each_order(|edits| {
        edits.command(0, &["DOC.APPEND d old,"]);
        edits.converge();
        edits.command(0, &["DEL d", "DOC.APPEND d new,"]);
        edits.command(1, &["DOC.APPEND d more,", "DOC.COMPACT d"]);
        assert_eq!(edits.merged_words(), ["new"]);
        assert_eq!(edits.names().len(), 2, "only a generation and an update are stored");
    });
}

#[test]
fn a_value_that_replaces_a_document_wins_over_later_edits() {
    in_each_order(|edits| {
        edits.command(0, &["DOC.APPEND d old,"]);
        edits.converge();
        edits.command(0, &["SET d string"]);
        // Longer than the regions' clocks differ.
        edits.script.run(100);
        edits.command(1, &["DOC.APPEND d more,", "DOC.COMPACT d"]);
        edits.converge();
        assert_eq!(edits.names(), [b"string"]);
    });
}

#[test]
fn concurrent_creations_merge_and_are_deleted_together() {
    in_each_order(|edits| {
        for (at, line) in
            ["DOC.APPEND d a,", "DOC.APPEND d b,", "DOC.APPEND d c,"].iter().enumerate()
        {
            edits.command(at, &[line]);
        }
        assert_eq!(edits.merged_words(), ["a", "b", "c"]);
        edits.command(1, &["DOC.COMPACT d"]);
        edits.command(2, &["DEL d"]);
        assert_eq!(edits.merged_text(), None);
    });
}

#[test]
fn a_delete_spares_a_creation_that_it_has_not_seen() {
    in_each_order(|edits| {
        edits.command(0, &["DOC.APPEND d a,", "DEL d"]);
        edits.command(1, &["DOC.APPEND d b,", "DOC.COMPACT d"]);
        assert_eq!(edits.merged_words(), ["b"]);
    });
}

#[test]
fn a_base_of_two_generations_does_not_bring_back_the_deleted_one() {
    in_each_order(|edits| {
        edits.delivers_early = true;
        edits.command(0, &["DOC.APPEND d a,"]);
        edits.command(1, &["DOC.APPEND d b,"]);
        edits.script.run(100);
        assert_eq!(edits.text_in(1).map(|text| text.len()), Some(4));
        edits.command(1, &["DOC.COMPACT d"]);
        edits.command(0, &["DEL d"]);
        assert_eq!(edits.merged_text(), None);
    });
}

#[test]
fn concurrent_compactions_keep_all_edits_and_the_next_one_joins_them() {
    in_each_order(|edits| {
        edits.command(0, &["DOC.APPEND d gone,kept,"]);
        edits.converge();
        edits.command(0, &["DOC.APPEND d a,", "DOC.COMPACT d", "DOC.APPEND d b,"]);
        edits.command(1, &["DOC.DELETE d 0 5", "DOC.APPEND d c,", "DOC.COMPACT d"]);
        edits.command(2, &["DOC.INSERT d 5 d,"]);
        let words = ["a", "b", "c", "d", "kept"];
        assert_eq!((edits.merged_words(), edits.bases()), (words.map(String::from).into(), 2));
        edits.command(2, &["DOC.COMPACT d"]);
        assert_eq!((edits.merged_words(), edits.bases()), (words.map(String::from).into(), 1));
    });
}
