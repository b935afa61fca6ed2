//! The connection options of suggested commands. No command contains a password.

use crate::text::split_address;

/// The subcommands that advice names, and that take connection options.
const CONNECTING: [&str; 7] =
    ["cluster", "config", "diverged", "failover", "keyspace", "repair", "scrub"];

/// How the operator reaches the nodes.
#[derive(Clone, Default, Debug)]
pub struct Access {
    pub user: Option<String>,
    pub password: Password,
    pub tls: bool,
    pub ca_file: Option<String>,
    pub cert_file: Option<String>,
    pub key_file: Option<String>,
}

/// Where a suggested command finds the password.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub enum Password {
    /// There is none, or it is in `REDISCLI_AUTH`, which both programs read.
    #[default]
    Implied,
    /// In `TREFOIL_PASSWORD`.
    Variable,
    File(String),
    /// It came from an argument or a pipe, so the operator must supply it again.
    Withheld,
}

impl Access {
    /// A `trefoil` command for the node at `address`.
    pub(super) fn trefoil(&self, words: &str, address: &str) -> String {
        let names = ["--host", "--port", "--tls-ca-cert-file", "--tls-cert-file", "--tls-key-file"];
        let password = match &self.password {
            Password::File(path) => format!(" --password-file {}", quote(path)),
            _ => String::new(),
        };
        format!("trefoil {words}{}{password}", self.options(address, names))
    }

    /// A `redis-cli` command for the node at `address`.
    pub(crate) fn redis_cli(&self, words: &str, address: &str) -> String {
        let login = match &self.password {
            Password::Implied | Password::Withheld => String::new(),
            Password::Variable => "REDISCLI_AUTH=\"$TREFOIL_PASSWORD\" ".into(),
            Password::File(path) => format!("REDISCLI_AUTH=\"$(cat {})\" ", quote(path)),
        };
        let options = self.options(address, ["-h", "-p", "--cacert", "--cert", "--key"]);
        format!("{login}redis-cli{options} {words}")
    }

    fn options(&self, address: &str, [host, port, ca, cert, key]: [&str; 5]) -> String {
        let mut text = match split_address(address) {
            Some((name, number)) => format!(" {host} {} {port} {number}", quote(name)),
            None => String::new(),
        };
        if self.tls {
            text.push_str(" --tls");
        }
        let values = [&self.ca_file, &self.cert_file, &self.key_file, &self.user];
        for (name, value) in [ca, cert, key, "--user"].into_iter().zip(values) {
            if let Some(value) = value {
                text.push_str(&format!(" {name} {}", quote(value)));
            }
        }
        text
    }

    /// Adds the options to each `trefoil` command that is in backticks or ends the advice.
    pub(super) fn complete(&self, advice: &str, address: &str) -> String {
        let mut parts = Vec::new();
        for part in advice.split('`') {
            let (before, words) = part.rsplit_once("trefoil ").unwrap_or_default();
            let is_command = CONNECTING.contains(&words.split(' ').next().unwrap_or_default())
                && !words.contains([',', ';', ')'])
                && !words.contains("--help");
            parts.push(match is_command {
                true => format!("{before}{}", self.trefoil(words, address)),
                false => part.into(),
            });
        }
        parts.join("`")
    }
}

/// One word for a POSIX shell.
pub(crate) fn quote(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.,:/".contains(&byte);
    match !word.is_empty() && word.bytes().all(is_plain) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_get_quoted_options() {
        let password = Password::File("my file".into());
        let access = Access { tls: true, password, ..Access::default() };
        assert_eq!(
            access.redis_cli("PING", "$(x):1"),
            "REDISCLI_AUTH=\"$(cat 'my file')\" redis-cli -h '$(x)' -p 1 --tls PING"
        );
        for advice in [
            "run `trefoil keyspace alter default w=1@`, and then trefoil cluster remove a@",
            "see trefoil cluster recover --help",
            "start one with: trefoil server --join a:1",
            "wait",
        ] {
            let expected =
                advice.replace('@', " --host a --port 1 --tls --password-file 'my file'");
            assert_eq!(access.complete(&advice.replace('@', ""), "a:1"), expected);
        }
    }
}
