//! The value of `--acks`.

use std::fmt;
use std::str::FromStr;

/// The acknowledgement policy: how many followers a write waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Acks {
    Async,
    SemiSync(usize),
    Sync,
}

impl FromStr for Acks {
    type Err = String;

    fn from_str(word: &str) -> Result<Acks, String> {
        let count = word.strip_prefix("semi-sync:").map(str::parse);
        match (word, count) {
            ("async", _) => Ok(Acks::Async),
            ("sync", _) => Ok(Acks::Sync),
            (_, Some(Ok(count @ 1..))) => Ok(Acks::SemiSync(count)),
            _ => Err("it is async, semi-sync:K or sync".to_owned()),
        }
    }
}

impl fmt::Display for Acks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Acks::Async => write!(f, "async"),
            Acks::SemiSync(count) => write!(f, "semi-sync:{count}"),
            Acks::Sync => write!(f, "sync"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_read_as_they_are_written() {
        for word in ["async", "sync", "semi-sync:2"] {
            assert_eq!(word.parse::<Acks>().map(|acks| acks.to_string()), Ok(word.to_owned()));
        }
        assert!("semi-sync:0".parse::<Acks>().is_err());
    }
}
