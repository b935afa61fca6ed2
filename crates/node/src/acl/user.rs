//! A user's flags, passwords and selectors, and their text form.
//!
//! Invariant: parsing [`User::describe`] gives the same user. The catalog stores that text.

use std::hint::black_box;

use ring::digest::{SHA256, digest};
use trefoil_wire::Args;

use super::denial::Denial;
use super::rules::{
    InvalidRule, NewChannels, Reason, check_size, excerpt, hex, join_selectors, words,
};
use super::selector::Selector;
use crate::table::{Entry, Names, OwnedArgs, TABLE};

/// Everything that ACL rules say about a user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct User {
    pub(crate) is_on: bool,
    /// SHA-256 digests in hexadecimal. `None` is `nopass`.
    pub passwords: Option<Vec<Vec<u8>>>,
    /// Only reported: RESTORE always validates its payload.
    skips_sanitizing: bool,
    /// Never empty. The first holds the root permissions.
    pub selectors: Vec<Selector>,
}

impl User {
    /// A new user, who is off and may run no command.
    #[must_use]
    pub fn new(channels: NewChannels) -> User {
        let selectors = vec![Selector::new(channels)];
        User { is_on: false, passwords: Some(Vec::new()), skips_sanitizing: false, selectors }
    }

    pub(super) fn unrestricted() -> User {
        let selectors = vec![Selector::unrestricted()];
        User { is_on: true, passwords: None, skips_sanitizing: false, selectors }
    }

    /// Builds a user from rules that are separated by white space.
    ///
    /// # Errors
    /// A rule is invalid, or there are too many.
    pub fn parse(text: &[u8], channels: NewChannels) -> Result<User, InvalidRule> {
        check_size(&[text])?;
        User::new(channels).with_rules(&words(text).collect::<Vec<_>>(), channels)
    }

    /// Applies the arguments of ACL SETUSER from left to right.
    ///
    /// # Errors
    /// A rule is invalid, or there are too many.
    pub fn with_rules(
        mut self,
        rules: &[&[u8]],
        channels: NewChannels,
    ) -> Result<User, InvalidRule> {
        check_size(rules)?;
        for rule in join_selectors(rules)? {
            self.apply(&rule, channels)
                .map_err(|why| InvalidRule::Modifier(excerpt(&rule), why))?;
        }
        check_size(&[&self.describe()])?;
        Ok(self)
    }

    fn apply(&mut self, rule: &[u8], channels: NewChannels) -> Result<(), Reason> {
        match &rule.to_ascii_lowercase()[..] {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"nopass" => self.passwords = None,
            b"resetpass" => self.passwords = Some(Vec::new()),
            b"reset" => *self = User::new(channels),
            b"clearselectors" => self.selectors.truncate(1),
            [b'>', ..] => self.add_password(hash(&rule[1..])),
            [b'#', ..] => self.add_password(parse_hash(&rule[1..])?),
            [b'<', ..] => self.remove_password(&hash(&rule[1..]))?,
            [b'!', ..] => self.remove_password(&parse_hash(&rule[1..])?)?,
            [b'(', .., b')'] => self.add_selector(&rule[1..rule.len() - 1], channels)?,
            _ => self.selectors[0].apply(rule)?,
        }
        Ok(())
    }

    fn add_selector(&mut self, rules: &[u8], channels: NewChannels) -> Result<(), Reason> {
        let mut selector = Selector::new(channels);
        for rule in words(rules) {
            selector.apply(rule)?;
            // In the text form it would close the selector, and the rest would go to the root.
            if rule.ends_with(b")") {
                return Err(Reason::Parenthesis);
            }
        }
        self.selectors.push(selector);
        Ok(())
    }

    fn add_password(&mut self, hash: Vec<u8>) {
        let hashes = self.passwords.get_or_insert_default();
        if !hashes.contains(&hash) {
            hashes.push(hash);
        }
    }

    fn remove_password(&mut self, hash: &[u8]) -> Result<(), Reason> {
        let hashes = self.passwords.as_mut().ok_or(Reason::NoSuchPassword)?;
        hashes.remove(hashes.iter().position(|it| it == hash).ok_or(Reason::NoSuchPassword)?);
        Ok(())
    }

    /// Returns whether the user may log in with this password. It may have extra line breaks at its
    /// end, because a client may send a password file as it is.
    pub(crate) fn accepts(&self, password: &[u8]) -> bool {
        let is_known = |password: &[u8]| {
            let offered = hash(password);
            self.passwords.as_ref().is_none_or(|all| all.iter().any(|it| is_same(it, &offered)))
        };
        let short = trefoil_config::settings::secrets::without_final_newlines(password);
        self.is_on && (is_known(password) || (short.len() < password.len() && is_known(short)))
    }

    /// Whether the user is on and may do everything.
    pub(crate) fn is_administrator(&self) -> bool {
        self.is_on && self.selectors.iter().any(Selector::has_all_commands_and_keys)
    }

    /// Whether the rules allow a command that has no keys, whatever `rename-command` has done to
    /// it. `name` is spelled as in the rules.
    pub(crate) fn may_run(&self, name: &str) -> bool {
        !self.selectors_for(name).is_empty()
    }

    /// The selectors that allow such a command.
    pub(crate) fn selectors_for(&self, name: &str) -> Vec<&Selector> {
        let call = OwnedArgs::of(name.split('|'));
        let args = call.args();
        let entry = TABLE.meaning(Names::Original, args.name());
        let entry = entry.and_then(|it| if args.len() > 1 { it.within(args) } else { Some(it) });
        let allows = |it: &&Selector| entry.is_some_and(|entry| it.check(entry, args).is_ok());
        self.selectors.iter().filter(allows).collect()
    }

    /// Checks a call that has the right number of arguments.
    pub fn check(&self, entry: &Entry, args: Args<'_>) -> Result<(), Denial> {
        let mut closest = Denial::Command;
        for selector in &self.selectors {
            match selector.check(entry, args) {
                Ok(()) => return Ok(()),
                Err(denial) => closest = closest.max(denial),
            }
        }
        Err(closest)
    }

    /// The `flags` field of ACL GETUSER.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.passwords.is_none().then_some("nopass"));
        flags.push(if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        });
        flags
    }

    /// Returns the rules as ACL LIST shows them.
    #[must_use]
    pub fn describe(&self) -> Vec<u8> {
        let mut parts = vec![self.flags().join(" ").into_bytes()];
        parts.extend(self.passwords.iter().flatten().map(|hash| [b"#", &hash[..]].concat()));
        parts.push(self.selectors[0].describe());
        parts
            .extend(self.selectors[1..].iter().map(|it| [b"(", &it.describe()[..], b")"].concat()));
        parts.join(&b' ')
    }
}

pub(crate) fn hash(password: &[u8]) -> Vec<u8> {
    hex(digest(&SHA256, password).as_ref())
}

fn parse_hash(text: &[u8]) -> Result<Vec<u8>, Reason> {
    let is_hex = text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if text.len() == 64 && is_hex { Ok(text.to_vec()) } else { Err(Reason::BadHash) }
}

/// A constant-time comparison: its duration depends only on the length of the secret.
pub(crate) fn is_same(secret: &[u8], offered: &[u8]) -> bool {
    let mut difference = u8::from(secret.len() != offered.len());
    for (at, &byte) in secret.iter().enumerate() {
        difference |= black_box(byte ^ offered.get(at).copied().unwrap_or_default());
    }
    black_box(difference) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_bytes_are_the_same_password() {
        for (offered, same) in [("secret", true), ("secreT", false), ("secre", false)] {
            assert_eq!(is_same(b"secret", offered.as_bytes()), same, "{offered}");
        }
        assert!(!is_same(b"secret", b"secret\0"));
        assert!(!is_same(b"", b"\0"));
    }
}
