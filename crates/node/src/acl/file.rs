//! The ACL file: one line `user <name> <rule>...` for each user.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use trefoil_config::settings::{Directive, Settings};

use super::account::{Account, random_bytes};
use super::rules::{InvalidRule, NewChannels, RULES_MAX, Reason, check_name, excerpt, words};
use super::user::User;

const FILE_BYTES_MAX: u64 = 16 << 20;

/// Returns the configured file, if there is one.
pub fn path(settings: &Settings) -> Option<PathBuf> {
    let name = settings.aclfile.read().unwrap_or_else(PoisonError::into_inner);
    (!name.is_empty()).then(|| OsStr::from_bytes(&name).into())
}

/// Reads all users. An error names the line but does not quote it, since it may hold a password.
pub fn read(path: &Path, settings: &Settings) -> Result<Vec<Account>, String> {
    let (name, mut text) = (path.display(), Vec::new());
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text))
        .map_err(|error| format!("Error loading ACLs, opening file '{name}': {error}"))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{name} exceeds the limit of {FILE_BYTES_MAX} bytes for an ACL file"));
    }
    let mut accounts = BTreeMap::new();
    for (number, line) in (1..).zip(text.split(|&byte| byte == b'\n')) {
        if matches!(line.trim_ascii(), [] | [b'#', ..]) {
            continue;
        }
        let account = parse_line(line, NewChannels::configured(settings))
            .map_err(|why| format!("{name}:{number}: {why}"))?;
        if let Some(other) = accounts.insert(account.name.to_vec(), account) {
            let user = other.name.escape_ascii();
            return Err(format!("{name}:{number}: Duplicate user '{user}' found"));
        }
    }
    Ok(accounts.into_values().collect())
}

/// Reads the users of `aclfile` or of the `user` directives.
pub(crate) fn configured(settings: &Settings) -> Result<Vec<Account>, String> {
    let directives = settings.process.users.read().unwrap_or_else(PoisonError::into_inner);
    if let Some(path) = path(settings) {
        return match directives.first() {
            Some(user) => Err(format!("{}: `user` cannot be combined with aclfile", user.origin)),
            None => read(&path, settings),
        };
    }
    let mut accounts = BTreeMap::new();
    for Directive { origin, words } in directives.iter() {
        let rules: Vec<&[u8]> = words[1..].iter().map(Vec::as_slice).collect();
        let account = parse_user(&words[0], &rules, NewChannels::configured(settings))
            .map_err(|why| format!("{origin}: {why}"))?;
        if accounts.insert(&words[0], account).is_some() {
            return Err(format!("{origin}: this user is already defined"));
        }
    }
    Ok(accounts.into_values().collect())
}

fn parse_line(line: &[u8], channels: NewChannels) -> Result<Account, String> {
    let words: Vec<&[u8]> = words(line).take(RULES_MAX + 3).collect();
    let [b"user", name, rules @ ..] = &words[..] else {
        return Err("line should start with user keyword followed by the username".into());
    };
    parse_user(name, rules, channels)
}

fn parse_user(name: &[u8], rules: &[&[u8]], channels: NewChannels) -> Result<Account, String> {
    check_name(name)?;
    match User::new(channels).with_rules(rules, channels) {
        Ok(user) => Ok(Account::local(name, user)),
        Err(InvalidRule::Modifier(rule, reason)) => {
            Err(format!("{reason} ({})", name_of(&rule, reason, rules)))
        }
        Err(InvalidRule::Unmatched(_)) => {
            Err("Unmatched parenthesis in selector definition".into())
        }
        Err(error @ InvalidRule::TooLarge) => Err(error.to_string()),
    }
}

/// Names a refused rule. A word that may be a password, or a part of one, is named by its position.
fn name_of(rule: &str, reason: Reason, rules: &[&[u8]]) -> String {
    let is_public = matches!(
        reason,
        Reason::UnknownName
            | Reason::AfterAllKeys
            | Reason::AfterAllChannels
            | Reason::FirstArgOfSubcommand
            | Reason::Databases
    );
    if is_public && !rule.starts_with('(') {
        return format!("rule '{}'", rule.escape_debug());
    }
    let starts = |word: &&[u8]| rule == excerpt(word) || rule.starts_with(&(excerpt(word) + " "));
    let position = rules.iter().position(starts).map_or(0, |index| index + 1);
    format!("rule {position} after the user's name")
}

/// Replaces the file atomically and durably. Only its owner can read the new file.
pub fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("an ACL file is limited to {FILE_BYTES_MAX} bytes")));
    }
    let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
    let partial = path.with_extension(format!("{:x}.part", u64::from_le_bytes(random_bytes())));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
    file.write_all(text)
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&partial, &path))
        .inspect_err(|_| _ = fs::remove_file(&partial))?;
    path.parent().map_or(Ok(()), trefoil_log::sync_directory)
}
