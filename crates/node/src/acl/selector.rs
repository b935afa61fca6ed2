//! A selector: one set of allowed commands, keys and channels. A call must fit a single selector.

use trefoil_commands::{Flags, glob_match};
use trefoil_wire::Args;

use super::commands::CommandSet;
use super::denial::Denial;
use super::needs::{self, Need, Rights};
use super::rules::{NewChannels, Reason, is_word};
use crate::table::{Entry, TABLE};

/// A user's root permissions, or the rules between one pair of parentheses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Selector {
    commands: CommandSet,
    /// `None` allows all keys.
    keys: Option<Vec<(Vec<u8>, Rights)>>,
    /// `None` allows all channels.
    channels: Option<Vec<Vec<u8>>>,
}

impl Selector {
    pub(super) fn new(channels: NewChannels) -> Selector {
        let channels = (channels == NewChannels::None).then(Vec::new);
        Selector { commands: CommandSet::none(), keys: Some(Vec::new()), channels }
    }

    pub(super) fn unrestricted() -> Selector {
        Selector { commands: CommandSet::all(), keys: None, channels: None }
    }

    pub(crate) fn is_unrestricted(&self) -> bool {
        self.channels.is_none() && self.has_all_commands_and_keys()
    }

    /// Such a user can give itself the channels too.
    pub(crate) fn has_all_commands_and_keys(&self) -> bool {
        self.keys.is_none() && self.commands.is_all()
    }

    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), Reason> {
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => self.keys = None,
            b"resetkeys" => self.keys = Some(Vec::new()),
            b"allchannels" | b"&*" => self.channels = None,
            b"resetchannels" => self.channels = Some(Vec::new()),
            b"alldbs" => {}
            b"resetdbs" | [b'd', b'b', b'=', ..] => return Err(Reason::Databases),
            b"allcommands" | b"+@all" => self.commands = CommandSet::all(),
            b"nocommands" | b"-@all" => self.commands = CommandSet::none(),
            [b'~' | b'%', ..] => self.add_keys(rule)?,
            [b'&', ..] => self.add_channels(&rule[1..])?,
            lower @ [b'+' | b'-', ..] => self.commands.apply(lower)?,
            _ => return Err(Reason::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), Reason> {
        let keys = self.keys.as_mut().ok_or(Reason::AfterAllKeys)?;
        let tilde = rule.iter().position(|&byte| byte == b'~').ok_or(Reason::Syntax)?;
        let rights = match &rule[..tilde].to_ascii_uppercase()[..] {
            b"" | b"%RW" | b"%WR" => Rights::BOTH,
            b"%R" => Rights::READ,
            b"%W" => Rights::WRITE,
            _ => return Err(Reason::Syntax),
        };
        let pattern = &rule[tilde + 1..];
        if !is_word(pattern) {
            return Err(Reason::Syntax);
        }
        match keys.iter_mut().find(|(known, _)| known == pattern) {
            Some((_, known)) => *known = known.with(rights),
            None => keys.push((pattern.to_vec(), rights)),
        }
        // It is described as `~*`, after which no other pattern could be parsed again.
        if keys.iter().any(|(pattern, rights)| pattern == b"*" && *rights == Rights::BOTH) {
            self.keys = None;
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), Reason> {
        let channels = self.channels.as_mut().ok_or(Reason::AfterAllChannels)?;
        if !is_word(pattern) {
            return Err(Reason::Syntax);
        }
        if !channels.iter().any(|known| known == pattern) {
            channels.push(pattern.to_vec());
        }
        Ok(())
    }

    /// Checks a call that has the right number of arguments.
    pub(super) fn check(&self, entry: &Entry, args: Args<'_>) -> Result<(), Denial> {
        if !self.commands.allows(entry, args) && !entry.spec.flags.has(Flags::NO_AUTH) {
            return Err(Denial::Command);
        }
        if entry.spec.flags.has(Flags::WRAPS) {
            // A call without a valid command is refused later.
            let Some((entry, args)) = TABLE.wrapped(args) else { return Ok(()) };
            return self.check(entry, args).map_err(|denial| denial.of_wrapped(entry));
        }
        needs::try_each(entry, args, |need| match need {
            Need::Key(at, rights) if !self.has_keys(rights, |it| glob_match(it, args.get(at))) => {
                Err(Denial::Key(at))
            }
            Need::AllKeys(option) if !self.has_keys(Rights::READ, |it| it == b"*") => {
                Err(Denial::SortOption(option))
            }
            Need::Channel(at) if !self.allows_channel(args.get(at)) => Err(Denial::Channel(at)),
            Need::Pattern(at) if !self.allows_pattern(args.get(at)) => Err(Denial::Channel(at)),
            _ => Ok(()),
        })
    }

    fn has_keys(&self, needed: Rights, fits: impl Fn(&[u8]) -> bool) -> bool {
        self.keys.as_ref().is_none_or(|keys| {
            keys.iter().any(|(pattern, rights)| rights.includes(needed) && fits(pattern))
        })
    }

    pub(crate) fn allows_command(&self, entry: &Entry, args: Args<'_>) -> bool {
        self.commands.allows(entry, args)
    }

    pub(crate) fn allows_reading(&self, key: &[u8]) -> bool {
        self.has_keys(Rights::READ, |pattern| glob_match(pattern, key))
    }

    /// Whether it has this very pattern for reading, or all keys.
    pub(crate) fn allows_reading_all(&self, pattern: &[u8]) -> bool {
        self.has_keys(Rights::READ, |own| own == b"*" || own == pattern)
    }

    pub(crate) fn allows_channel(&self, channel: &[u8]) -> bool {
        self.channels.as_ref().is_none_or(|all| all.iter().any(|it| glob_match(it, channel)))
    }

    pub(crate) fn allows_pattern(&self, pattern: &[u8]) -> bool {
        self.channels.as_ref().is_none_or(|all| all.iter().any(|it| it == pattern))
    }

    /// The command permissions, as ACL rules.
    pub fn describe_commands(&self) -> Vec<u8> {
        self.commands.describe()
    }

    /// The key patterns, as ACL rules.
    pub fn describe_keys(&self) -> Vec<u8> {
        let Some(keys) = &self.keys else { return b"~*".to_vec() };
        let rules = keys.iter().map(|(pattern, rights)| {
            let prefix = match *rights {
                Rights::READ => "%R~",
                Rights::WRITE => "%W~",
                _ => "~",
            };
            [prefix.as_bytes(), pattern].concat()
        });
        rules.collect::<Vec<_>>().join(&b' ')
    }

    /// The channel patterns, as ACL rules.
    pub fn describe_channels(&self) -> Vec<u8> {
        let Some(channels) = &self.channels else { return b"&*".to_vec() };
        let rules = channels.iter().map(|pattern| [b"&", &pattern[..]].concat());
        rules.collect::<Vec<_>>().join(&b' ')
    }

    /// Returns rules that rebuild this selector, whatever `acl-pubsub-default` is.
    pub(super) fn describe(&self) -> Vec<u8> {
        let reset = if self.channels.is_some() { b"resetchannels".to_vec() } else { Vec::new() };
        let mut parts =
            vec![self.describe_keys(), reset, self.describe_channels(), self.describe_commands()];
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}
