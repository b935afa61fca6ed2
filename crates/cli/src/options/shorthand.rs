//! Rewrites the forms of redis-cli and redis-server as the long options that clap knows.
//!
//! clap cannot express them: `-h` means the host or the help, depending on what follows, and one
//! address stands for several options.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, Command};

use super::address::{self, is_address, is_url};

/// After these commands, a lone `HOST:PORT` could also mean the node to act on.
const ACT_ON_A_NODE: [(&str, &str); 2] = [("failover", "--to"), ("add-shard", "--nodes")];

const OPTIONS_FOLLOW: &str = "options follow the whole command, as in `trefoil server --port 7000` \
                              or `trefoil cluster members -h HOST -p 7000`";

/// A command line that is ready for clap.
pub(super) struct Expanded {
    pub(super) words: Vec<OsString>,
    /// Advice to add if clap finds an unknown argument.
    pub(super) tip: Option<&'static str>,
}

/// Expands a command line, whose first word is the program. The error is a usage error.
pub(super) fn expand(trefoil: &Command, mut rest: VecDeque<OsString>) -> Result<Expanded, String> {
    let mut words = Vec::from_iter(rest.pop_front());
    if implies_server(trefoil, &rest) {
        rest.push_front("server".into());
    }
    let mut command = trefoil;
    while let Some(subcommand) = rest.front().and_then(|word| command.find_subcommand(word)) {
        command = subcommand;
        words.extend(rest.pop_front());
    }
    let done = Expanded { words, tip: None };
    let mut scanner = Scanner { command, rest, done, has_operand: false };
    while let Some(word) = scanner.rest.pop_front() {
        scanner.scan(word)?;
    }
    Ok(scanner.done)
}

/// Whether the arguments are those of redis-server: a configuration file or parameters.
fn implies_server(trefoil: &Command, words: &VecDeque<OsString>) -> bool {
    let Some(first) = words.front().map(|word| word.to_string_lossy()) else { return false };
    let is_for_server = match first.strip_prefix("--").and_then(|it| it.split('=').next()) {
        Some(name) => name == "config" || trefoil_config::find(name.as_bytes()).is_some(),
        None => Path::new(&*first).extension().is_some_and(|it| it == "conf"),
    };
    // `trefoil --port 7000 status` must not start a node.
    is_for_server && words.iter().all(|word| trefoil.find_subcommand(word).is_none())
}

/// Reads the arguments of one subcommand.
struct Scanner<'c> {
    command: &'c Command,
    rest: VecDeque<OsString>,
    done: Expanded,
    has_operand: bool,
}

impl<'c> Scanner<'c> {
    fn scan(&mut self, word: OsString) -> Result<(), String> {
        let text = word.to_string_lossy().into_owned();
        if matches!(text.as_str(), "--" | "--help" | "-help") {
            self.keep_rest(word);
            return Ok(());
        }
        if let Some(long) = text.strip_prefix("--") {
            let (name, value) = long.split_once('=').map_or((long, None), |it| (it.0, Some(it.1)));
            return self.option(self.long(name), value, word);
        }
        let mut letters = text.strip_prefix('-').unwrap_or_default().chars();
        let Some(letter) = letters.next() else { return self.operand(&text, word) };
        let tail = letters.as_str();
        let value = (!tail.is_empty()).then(|| tail.strip_prefix('=').unwrap_or(tail));
        match self.command.get_arguments().find(|it| it.get_short() == Some(letter)) {
            None if letter == 'h' => self.host_or_help(value, word),
            None if letter == 'u' && self.long("host").is_some() => {
                let url = self.take_value(value).filter(|it| is_url(it));
                self.address(&url.ok_or("-u needs a redis:// or rediss:// URL; see also --user")?)
            }
            Some(flag) if !flag.get_action().takes_values() && value.is_some() => {
                self.done.words.push(format!("-{letter}").into());
                self.scan(format!("-{tail}").into())
            }
            option => self.option(option, value, word),
        }
    }

    fn long(&self, name: &str) -> Option<&'c Arg> {
        self.command.get_arguments().find(|it| {
            it.get_long() == Some(name) || it.get_all_aliases().unwrap_or_default().contains(&name)
        })
    }

    /// Leaves `word` and all that follows to clap.
    fn keep_rest(&mut self, word: OsString) {
        self.done.words.push(word);
        self.done.words.extend(self.rest.drain(..));
    }

    /// The next word, unless it is an option.
    fn peek_value(&self) -> Option<String> {
        let next = self.rest.front()?.to_string_lossy();
        (next == "-" || !next.starts_with('-')).then(|| next.into_owned())
    }

    fn take_value(&mut self, attached: Option<&str>) -> Option<String> {
        let next = || self.peek_value().inspect(|_| drop(self.rest.pop_front()));
        attached.map(str::to_owned).or_else(next)
    }

    fn host_or_help(&mut self, attached: Option<&str>, word: OsString) -> Result<(), String> {
        let has_host = self.long("host").is_some();
        match self.take_value(attached) {
            Some(host) if has_host => self.address(&host),
            Some(_) if self.command.has_subcommands() => {
                Err(format!("-h takes no value here; {OPTIONS_FOLLOW}"))
            }
            Some(_) => Err("-h takes no value here, because this command has no --host".into()),
            // A script's `-h $HOST --to DIR` with an empty variable must not succeed.
            None if has_host && !self.rest.is_empty() => Err("-h needs a host".into()),
            None => {
                self.keep_rest(word);
                Ok(())
            }
        }
    }

    fn option(
        &mut self,
        option: Option<&Arg>,
        attached: Option<&str>,
        word: OsString,
    ) -> Result<(), String> {
        let Some(option) = option else {
            self.done.tip = self.command.has_subcommands().then_some(OPTIONS_FOLLOW);
            self.keep_rest(word);
            return Ok(());
        };
        let name = option.get_long().unwrap_or_default();
        let mut placeholders = option.get_value_names().unwrap_or_default().iter();
        match attached.map(str::to_owned).or_else(|| self.peek_value()) {
            Some(host) if name == "host" => {
                self.take_value(attached);
                return self.address(&host);
            }
            // clap would quote the password as an unknown option.
            None if name == "password" => {
                return Err("--password needs a value; if it starts with a dash, write \
                            --password=VALUE"
                    .into());
            }
            Some(url) if is_url(&url) && placeholders.any(|it| it.starts_with("HOST:PORT")) => {
                return Err(format!("--{name} takes HOST:PORT, not a URL"));
            }
            _ => self.done.words.push(word),
        }
        if attached.is_none() && option.get_action().takes_values() {
            let count = option.get_num_args().unwrap_or_default();
            for _ in 0..count.max_values() {
                if self.peek_value().is_none_or(|it| count.min_values() == 0 && is_address(&it)) {
                    break;
                }
                self.done.words.extend(self.rest.pop_front());
            }
        }
        Ok(())
    }

    /// Handles a word without an option. It names the node if it can mean nothing else.
    fn operand(&mut self, text: &str, word: OsString) -> Result<(), String> {
        let expected = self.command.get_positionals().next();
        let is_trailing = expected.is_some_and(Arg::is_trailing_var_arg_set);
        if self.long("host").is_some_and(|host| !host.is_hide_set()) {
            let is_node = match expected {
                // A key can be any text, and `--hex` marks the commands that take one.
                Some(_) if !is_trailing => is_url(text) && self.long("hex").is_none(),
                _ => is_address(text),
            };
            if is_node && !self.has_operand {
                return match ACT_ON_A_NODE.iter().find(|it| it.0 == self.command.get_name()) {
                    Some((_, option)) => Err(format!(
                        "the address is ambiguous; put {option} before the node to act on, or -h \
                         before the node to connect to"
                    )),
                    None => self.address(text),
                };
            }
            self.done.tip =
                Some("to choose the node, write `-h HOST`, `-p PORT` or `-h HOST:PORT`");
        } else if self.done.words.len() == 1 && Path::new(&word).is_file() {
            self.done.tip = Some(
                "`trefoil server --config FILE` starts a node, and `trefoil import FILE` loads an \
                 RDB or AOF",
            );
        }
        self.has_operand = true;
        if is_trailing || self.command.has_subcommands() {
            self.keep_rest(word);
        } else {
            self.done.words.push(word);
        }
        Ok(())
    }

    fn address(&mut self, text: &str) -> Result<(), String> {
        if is_url(text) && self.long("password").is_none() {
            return Err("this command asks the node's HTTP port; give that as HOST:PORT".into());
        }
        for (name, value) in address::options(text)? {
            match (self.long(name), value) {
                (Some(_), Some(value)) => self.done.words.push(format!("--{name}={value}").into()),
                (Some(_), None) => self.done.words.push(format!("--{name}").into()),
                (None, Some(db)) if name == "db" && db == "0" => {}
                (None, _) if name == "db" => {
                    return Err("this command selects no database; remove it from the URL".into());
                }
                (None, _) => {
                    return Err(format!("the URL needs --{name}, which this command lacks"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::options::CommandLine;

    #[test]
    fn only_unambiguous_forms_are_expanded() {
        let trefoil = CommandLine::command();
        let expanded = |line: &str| {
            let words = ["trefoil"].into_iter().chain(line.split(' ')).map(OsString::from);
            let words = expand(&trefoil, words.collect()).ok()?.words;
            Some(Vec::from_iter(words[1..].iter().map(|it| it.to_string_lossy())).join(" "))
        };
        for (line, expected) in [
            ("status -h ::1", "status --host=::1"),
            ("status --host=[::1]:7", "status --host=::1 --port=7"),
            ("status --watch db:7", "status --watch --host=db --port=7"),
            ("changes -fhdb", "changes -f --host=db"),
            ("status -u rediss://a:b%40@db/0", "status --host=db --user=a --password=b@ --tls"),
            ("bench redis://b@db/2 GET -h", "bench --host=db --password=b --db=2 GET -h"),
            ("--port=7", "server --port=7"),
            ("redis.conf --port 7", "server redis.conf --port 7"),
        ] {
            assert_eq!(expanded(line).as_deref(), Some(expected));
        }
        for line in [
            "status --json -h",
            "status -a b:7",
            "cluster remove db:7",
            "home of redis://db",
            "home of -- -hx",
            "server --requirepass -hx",
            "--port 7 status",
        ] {
            assert_eq!(expanded(line).as_deref(), Some(line));
        }
        for line in ["status -h --json", "status -u app", "import -u redis://db/1", "failover db:7"]
        {
            assert_eq!(expanded(line), None, "{line}");
        }
    }
}
