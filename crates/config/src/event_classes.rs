//! The classes of `notify-keyspace-events`, as letters and as bits.

use trefoil_store::Kind;

/// The name of the parameter.
pub const PARAMETER: &str = "notify-keyspace-events";

/// The letters of `notify-keyspace-events` and their bits, in the order that Redis shows them.
const LETTERS: [(u8, u64); 13] = [
    (b'g', GENERIC),
    (b'$', 1 << 3),
    (b'l', 1 << 4),
    (b's', 1 << 5),
    (b'h', 1 << 6),
    (b'z', 1 << 7),
    (b'x', EXPIRED),
    (b'e', EVICTED),
    (b't', 1 << 10),
    (b'd', 1 << 11),
    (b'n', NEW),
    (b'K', BY_KEY),
    (b'E', BY_EVENT),
];
/// `K`: publish on `__keyspace@db__:key`.
pub const BY_KEY: u64 = 1;
/// `E`: publish on `__keyevent@db__:event`.
pub const BY_EVENT: u64 = 1 << 1;
/// `g`: commands that work on any type.
pub const GENERIC: u64 = 1 << 2;
/// `x`: expired keys.
pub const EXPIRED: u64 = 1 << 8;
/// `e`: evicted keys.
pub const EVICTED: u64 = 1 << 9;
/// `n`: new keys.
pub const NEW: u64 = 1 << 12;
/// The classes that the letter `A` stands for.
pub const ALL: u64 = (1 << 12) - 1 - BY_KEY - BY_EVENT;

/// Parses class letters into bits. Returns `None` if a letter is unknown.
pub fn classes(text: &[u8]) -> Option<u64> {
    text.iter().try_fold(0, |classes, letter| {
        let known = LETTERS.iter().find(|(known, _)| known == letter);
        Some(classes | if *letter == b'A' { ALL } else { known?.1 })
    })
}

/// Validates class letters, and returns them in the form that CONFIG GET shows.
pub fn spell(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    if text.contains(&b'm') {
        return Err("Key-miss events ('m') are not supported.");
    }
    let classes = classes(text).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtdn'.")?;
    let has_all = classes & ALL == ALL;
    let mut spelled = if has_all { vec![b'A'] } else { Vec::new() };
    let rest = LETTERS.iter().filter(|(_, bit)| classes & bit != 0 && !(has_all && ALL & bit != 0));
    spelled.extend(rest.map(|(letter, _)| letter));
    Ok(spelled)
}

/// Whether any keyspace notifications are enabled.
pub fn is_on(classes: u64) -> bool {
    classes & (BY_KEY | BY_EVENT) != 0
}

/// The flags if they enable any notifications, and otherwise 0.
pub fn if_on(classes: u64) -> u64 {
    if is_on(classes) { classes } else { 0 }
}

/// The class of events on values of this type.
pub fn class_of(kind: Kind) -> u64 {
    match kind {
        Kind::String => 1 << 3,
        Kind::List => 1 << 4,
        Kind::Set => 1 << 5,
        Kind::Hash => 1 << 6,
        Kind::SortedSet => 1 << 7,
        Kind::Other(other) => classes(&[other.event_class()]).unwrap_or(GENERIC),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_spelled_as_redis_does() {
        for (text, spelled) in
            [("KEA", "AKE"), ("Kg$xn", "g$xnK"), ("", ""), ("AKE", "AKE"), ("g$lshzxetd", "A")]
        {
            assert_eq!(spell(text.as_bytes()), Ok(spelled.as_bytes().to_vec()), "{text}");
        }
        assert!(spell(b"q").is_err());
    }
}
