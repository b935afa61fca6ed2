//! The error codes that programs act on.

macro_rules! codes {
    ($($name:ident = $word:literal,)*) => {
        /// The first word of an error reply. docs/troubleshooting.md explains each one.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Code {
            $(#[doc = concat!("`", $word, "`")] $name,)*
        }

        const WORDS: &[(Code, &str)] = &[$((Code::$name, $word),)*];
    };
}

codes! {
    Busy = "BUSY",
    ClusterDown = "CLUSTERDOWN",
    CrossSlot = "CROSSSLOT",
    Deleted = "DELETED",
    Denied = "DENIED",
    Err = "ERR",
    ExecAbort = "EXECABORT",
    Gap = "GAP",
    Loading = "LOADING",
    LostBranch = "LOSTBRANCH",
    MasterDown = "MASTERDOWN",
    Migrated = "MIGRATED",
    Misconf = "MISCONF",
    NoAuth = "NOAUTH",
    NoPerm = "NOPERM",
    NoQuorum = "NOQUORUM",
    NoReplicas = "NOREPLICAS",
    NoSlot = "NOSLOT",
    OutOfMemory = "OOM",
    ReadOnly = "READONLY",
    TryAgain = "TRYAGAIN",
    Unblocked = "UNBLOCKED",
    Unknown = "UNKNOWN",
    WrongPass = "WRONGPASS",
    WrongType = "WRONGTYPE",
}

impl Code {
    /// The code of an error, which has no leading `-`.
    #[must_use]
    pub fn of(text: &str) -> Option<Code> {
        Code::of_bytes(text.as_bytes())
    }

    /// Like [`Code::of`], for an error that may not be UTF-8.
    #[must_use]
    pub fn of_bytes(text: &[u8]) -> Option<Code> {
        for &(code, word) in WORDS {
            if text.starts_with(word.as_bytes())
                && (text.len() == word.len() || text[word.len()].is_ascii_whitespace())
            {
                return Some(code);
            }
        }
        None
    }

    /// The word in capitals.
    #[must_use]
    pub fn word(self) -> &'static str {
        WORDS[self as usize].1
    }

    /// Whether it is the code of the error `text`.
    #[must_use]
    pub fn begins(self, text: &str) -> bool {
        Code::of(text) == Some(self)
    }

    /// Whether it is the code of the error `text`, or of one of its [`causes`](super::causes).
    #[must_use]
    pub fn is_cause_of(self, text: &str) -> bool {
        super::causes(text).any(|cause| self.begins(cause))
    }
}
