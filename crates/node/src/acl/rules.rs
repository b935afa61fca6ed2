//! Lexical rules, limits and errors of the ACL rule language.

use std::sync::atomic::Ordering::Relaxed;

use thiserror::Error;
use trefoil_config::settings::Settings;

/// The most rules in one command or one line of a file, counting those inside selectors.
pub(super) const RULES_MAX: usize = 4_096;
/// The most bytes in them.
pub(super) const RULE_BYTES_MAX: usize = 1 << 20;

/// The channels that a new user or selector may use (`acl-pubsub-default`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewChannels {
    /// `resetchannels`
    None,
    /// `allchannels`
    All,
}

impl NewChannels {
    /// Reads `acl-pubsub-default`.
    pub fn configured(settings: &Settings) -> NewChannels {
        match settings.acl_pubsub_default.load(Relaxed) {
            0 => NewChannels::None,
            _ => NewChannels::All,
        }
    }
}

/// The reason why one rule is refused, in Redis's words.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Reason {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownName,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
         have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does \
         not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters"
    )]
    BadHash,
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgOfSubcommand,
    #[error("A rule inside a selector cannot end with ')'. Write '[)]' in a pattern")]
    Parenthesis,
    #[error("A user cannot be limited to some databases. Use key patterns, or 'alldbs'")]
    Databases,
}

/// A list of rules was refused, and none of them was applied.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum InvalidRule {
    /// One rule is wrong.
    #[error("Error in ACL SETUSER modifier '{0}': {1}")]
    Modifier(String, Reason),
    /// A selector is not closed.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unmatched(String),
    /// The rules, or the user that they produce, are too large.
    #[error("A user is limited to {RULES_MAX} rules and {RULE_BYTES_MAX} bytes of rules")]
    TooLarge,
}

/// Returns the start of a rule, for an error reply.
pub fn excerpt(rule: &[u8]) -> String {
    String::from_utf8_lossy(&rule[..rule.len().min(256)]).into_owned()
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Returns whether a name or pattern can be stored as one word of a line.
pub(super) fn is_word(bytes: &[u8]) -> bool {
    !bytes.iter().any(|&byte| byte == 0 || is_space(byte))
}

pub(super) fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|&byte| is_space(byte)).filter(|word| !word.is_empty())
}

pub(super) fn check_size(rules: &[&[u8]]) -> Result<(), InvalidRule> {
    let fits = rules.len() <= RULES_MAX
        && rules.iter().map(|rule| rule.len()).sum::<usize>() <= RULE_BYTES_MAX
        && rules.iter().flat_map(|rule| words(rule)).count() <= RULES_MAX;
    if fits { Ok(()) } else { Err(InvalidRule::TooLarge) }
}

/// Joins the arguments from `(` to `)` into one rule each. Selectors do not nest.
pub(super) fn join_selectors(rules: &[&[u8]]) -> Result<Vec<Vec<u8>>, InvalidRule> {
    let (mut joined, mut rest) = (Vec::new(), rules);
    while let Some(first) = rest.first() {
        let mut last = 0;
        if first.starts_with(b"(") {
            let end = rest.iter().position(|rule| rule.ends_with(b")"));
            last = end.ok_or_else(|| InvalidRule::Unmatched(excerpt(first)))?;
        }
        joined.push(rest[..=last].join(&b' '));
        rest = &rest[last + 1..];
    }
    Ok(joined)
}

/// Encodes bytes as lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> Vec<u8> {
    hex::encode(bytes).into_bytes()
}

/// Checks the name of a new user.
pub fn check_name(name: &[u8]) -> Result<(), &'static str> {
    if !is_word(name) {
        return Err("Usernames can't contain spaces or null characters");
    }
    if !(1..=1_024).contains(&name.len()) {
        return Err("Usernames must have 1 to 1024 bytes");
    }
    Ok(())
}
