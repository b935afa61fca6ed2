//! Results of x86-64, which every processor must give. There they run with and without adjustments.

use super::IS_NEEDED;
use crate::conflict::{Conflict, run};

fn results(source: &str) -> [String; 2] {
    let conflict = Conflict { key: b"k", field: b"", siblings: &[] };
    [IS_NEEDED, true].map(|adjusts| match run(source.as_bytes(), &conflict, adjusts) {
        Ok(value) => String::from_utf8_lossy(&value.expect("a result")).into_owned(),
        Err(_) => "error".to_owned(),
    })
}

#[test]
fn handlers_give_the_pinned_results() {
    for line in include_str!("pinned.txt").lines().filter(|line| !line.starts_with('#')) {
        let (source, expected) = line.split_once(" --> ").expect("a handler and its result");
        assert_eq!(results(source), [expected; 2], "{source}");
    }
}
