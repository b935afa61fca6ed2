//! The connection options that all administrative commands share: the node to contact, the
//! credentials and TLS.

mod access;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use rustls::ClientConfig;
use rustls_platform_verifier::BuilderVerifierExt as _;
use trefoil_config::settings::secrets;
use trefoil_server::pem::NamedFile;
use trefoil_status::text::split_address;
use trefoil_wire::address::join;
use trefoil_wire::refusal::{Code, Refusal};

use crate::connection::{AskError, Connection, Connector, SELF_EXPLANATORY};

/// The environment variables that can hold the password. Unlike the command line, they are not
/// visible to other users.
const PASSWORD_VARIABLES: [&str; 2] = ["TREFOIL_PASSWORD", "REDISCLI_AUTH"];

/// The codes with which a node refuses a login or a permission.
const ACCESS_ERRORS: [Code; 4] = [Code::NoAuth, Code::WrongPass, Code::NoPerm, Code::Denied];

/// Set on each option, because `next_help_heading` would also apply to a command's later options.
const HEADING: &str = "Connection";

/// Any node of the cluster, and how it is reached.
#[derive(Args, Clone, Debug)]
pub(crate) struct Target {
    /// Any node of the cluster, as HOST or HOST:PORT. As in redis-cli, you can also write `-h HOST`
    /// or `-u redis[s]://USER:PASSWORD@HOST:PORT`.
    #[arg(long, value_name = "HOST", default_value = "127.0.0.1", help_heading = HEADING)]
    pub(super) host: String,
    /// Client port of that node. TREFOIL_PORT changes the default.
    #[arg(long, short, value_name = "PORT", default_value_t = local_port(), help_heading = HEADING)]
    pub(super) port: u16,
    /// The user to log in as. [default: TREFOIL_USERNAME, or else `default`]
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    user: Option<String>,
    /// Password. Prefer the TREFOIL_PASSWORD or REDISCLI_AUTH environment variable, which is not
    /// visible in the process list.
    #[arg(long, short = 'a', value_name = "PASSWORD", help_heading = HEADING)]
    password: Option<String>,
    /// File that contains the password. TREFOIL_PASSWORD_FILE is the default if no password is set.
    #[arg(long, value_name = "FILE", conflicts_with = "password", help_heading = HEADING)]
    password_file: Option<PathBuf>,
    /// Connect with TLS.
    #[arg(long, overrides_with = "tls", help_heading = HEADING)]
    tls: bool,
    /// PEM file with the CA certificates used to verify the node. [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "tls", help_heading = HEADING)]
    tls_ca_cert_file: Option<PathBuf>,
    /// PEM file with the client certificate, if the node requires one.
    #[arg(long, value_name = "FILE", requires = "tls_key_file", help_heading = HEADING)]
    tls_cert_file: Option<PathBuf>,
    /// PEM file with the private key for --tls-cert-file.
    #[arg(long, value_name = "FILE", requires = "tls_cert_file", help_heading = HEADING)]
    tls_key_file: Option<PathBuf>,
}

/// Options shared by read-only commands.
#[derive(Args, Clone, Debug)]
pub(super) struct AskOptions {
    #[command(flatten)]
    pub(super) target: Target,
    /// Print the result as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

impl Target {
    /// A node of a local cluster, as the default user. An empty password means no login.
    pub(super) fn local(port: u16, password: String) -> Target {
        Target {
            host: "127.0.0.1".into(),
            port,
            user: Some("default".into()),
            password: Some(password),
            password_file: None,
            tls: false,
            tls_ca_cert_file: None,
            tls_cert_file: None,
            tls_key_file: None,
        }
    }

    /// The credentials and TLS settings for connecting to this cluster's nodes.
    pub(super) fn connector(&self) -> Result<Connector> {
        let password = match (&self.password, &self.password_file) {
            (Some(password), _) => Some(password.clone()),
            (None, Some(path)) => Some(read_password(path)?),
            (None, None) => password_from_environment()?,
        };
        let password = password.filter(|word| !word.is_empty());
        let user = || std::env::var("TREFOIL_USERNAME").ok().filter(|name| !name.is_empty());
        let login = password.map(|password| (self.user.clone().or_else(user), password));
        Ok(Connector { login, tls: self.tls_config()? })
    }

    /// Connects to the target node.
    pub(super) fn connect(&self) -> Result<Connection> {
        self.connector()?.open(&self.host, self.port).map_err(|error| self.explain(error))
    }

    /// The same options, for another client address.
    pub(super) fn at(&self, address: &str) -> Result<Target> {
        let Some((host, port)) = split_address(address) else {
            bail!("'{address}' is not a client address");
        };
        Ok(Target { host: host.into(), port, ..self.clone() })
    }

    /// Whether anything accepts connections at the address.
    pub(super) fn is_listening(&self) -> bool {
        crate::connection::dial(&self.host, self.port).is_ok()
    }

    /// The same options with another login, or with none.
    pub(super) fn with_login(
        &self,
        user: Option<String>,
        password_file: Option<PathBuf>,
    ) -> Target {
        let password = password_file.is_none().then(String::new);
        let user = user.or_else(|| Some("default".into()));
        Target { user, password, password_file, ..self.clone() }
    }

    /// The same options, with those TLS settings replaced that are given.
    pub(super) fn with_tls(&self, tls: Option<bool>, ca_cert_file: Option<PathBuf>) -> Target {
        let tls = tls.unwrap_or(self.tls || ca_cert_file.is_some());
        let tls_ca_cert_file = ca_cert_file.or_else(|| self.tls_ca_cert_file.clone());
        Target { tls, tls_ca_cert_file, ..self.clone() }
    }

    /// The target's address as `HOST:PORT`.
    pub(super) fn address(&self) -> String {
        join(&self.host, self.port)
    }

    /// Converts an error to a message that names the target and, if possible, the next step.
    pub(super) fn explain(&self, error: AskError) -> anyhow::Error {
        let address = self.address();
        match error {
            AskError::Unreachable(why) if SELF_EXPLANATORY.iter().any(|it| why.ends_with(it)) => {
                anyhow::anyhow!("cannot reach {address}: {why}")
            }
            AskError::Unreachable(why) => anyhow::anyhow!(
                "cannot reach {address}: {why}\nIs the node running? Use --host and --port to \
                 query any other member."
            ),
            AskError::Refused(text) => match grant(&text).as_deref().or_else(|| advice(&text)) {
                Some(advice) => anyhow::anyhow!("{address} replied: {text}\n{advice}"),
                None => anyhow::anyhow!("{address} replied: {text}"),
            },
        }
    }

    fn tls_config(&self) -> Result<Option<Arc<ClientConfig>>> {
        if !self.tls {
            return Ok(None);
        }
        let provider = Arc::new(trefoil_transport::crypto_provider());
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = match &self.tls_ca_cert_file {
            Some(path) => builder
                .with_root_certificates(NamedFile::at("--tls-ca-cert-file", path).authorities()?),
            None => builder.with_platform_verifier().context(
                "--tls needs --tls-ca-cert-file FILE, because the system's CAs cannot be loaded",
            )?,
        };
        let config = match (&self.tls_cert_file, &self.tls_key_file) {
            (Some(cert), Some(key)) => builder.with_client_auth_cert(
                NamedFile::at("--tls-cert-file", cert).certificates()?,
                NamedFile::at("--tls-key-file", key).key()?,
            )?,
            _ => builder.with_no_client_auth(),
        };
        Ok(Some(Arc::new(config)))
    }
}

/// The password that the environment gives to the tools.
pub(super) fn password_from_environment() -> Result<Option<String>> {
    if let Some(password) = PASSWORD_VARIABLES.iter().find_map(|name| std::env::var(name).ok()) {
        return Ok(Some(password));
    }
    let path = std::env::var_os("TREFOIL_PASSWORD_FILE").filter(|path| !path.is_empty());
    path.map(|path| read_password(Path::new(&path))).transpose()
}

/// Reads a file at each call, since the password may change, but a pipe only once.
fn read_password(path: &Path) -> Result<String> {
    static PIPED: OnceLock<String> = OnceLock::new();
    if let Some(password) = PIPED.get() {
        return Ok(password.clone());
    }
    let password = String::from_utf8(secrets::read("password", path)?)
        .with_context(|| format!("the password in {} is not UTF-8", path.display()))?;
    Ok(if path.is_file() { password } else { PIPED.get_or_init(|| password).clone() })
}

/// The port of a node that shares this environment. Kubernetes may set the variable to a URL.
fn local_port() -> u16 {
    let port = std::env::var("TREFOIL_PORT").ok().and_then(|text| text.parse().ok());
    port.filter(|port| *port != 0).unwrap_or(6379)
}

/// Whether an error reply refuses a login or a permission.
pub(super) fn is_denial(reply: &str) -> bool {
    ACCESS_ERRORS.iter().any(|code| code.begins(reply))
}

/// Whether an error from [`Target::explain`] is about credentials, so that a retry cannot help.
pub(super) fn is_login_refused(error: &anyhow::Error) -> bool {
    quoted_reply(error).is_some_and(|reply| is_denial(&reply))
}

/// Whether an error says that the target is a proxy, which knows no nodes.
pub(super) fn is_proxy(error: &anyhow::Error) -> bool {
    quoted_reply(error).is_some_and(|reply| Refusal::NotOnProxy.is_cause_of(&reply))
}

/// The error reply in a message from [`Target::explain`], or in one that quotes such a message.
pub(super) fn quoted_reply(error: &anyhow::Error) -> Option<String> {
    let message = error.to_string();
    Some(message.split_once(" replied: ")?.1.lines().next()?.to_owned())
}

/// Names the ACL rule that an error reply says is missing.
fn grant(text: &str) -> Option<String> {
    let (user, rest) = text.strip_prefix("NOPERM User ")?.split_once(' ')?;
    let command =
        rest.strip_prefix("has no permissions to run the '")?.strip_suffix("' command")?;
    Some(format!(
        "Choose another user with --user, or grant the permission: ACL SETUSER {user} '+{command}'"
    ))
}

/// Suggests the next step for an error reply.
fn advice(text: &str) -> Option<&'static str> {
    const ADVICE: [(Code, &str); 6] = [
        (Code::NoAuth, "Set the environment variable TREFOIL_PASSWORD, or pass --password."),
        (Code::WrongPass, "Check the password (TREFOIL_PASSWORD, REDISCLI_AUTH or --password)."),
        (Code::NoPerm, "This user lacks the permission; choose another with --user."),
        (Code::Loading, "The node is still starting; try again in a moment."),
        (Code::MasterDown, "There is no leader; see `trefoil status`."),
        (
            Code::Unknown,
            "The request may still take effect: check `trefoil status` before retrying.",
        ),
    ];
    const OTHER_SERVER: &str =
        "Check that the server is Trefoil, and not an older release than this program.";
    if Refusal::TooManyClients.is_cause_of(text) {
        return Some(
            "The node is running, but has no room for another connection. Query another member \
             with --host and --port; raise maxclients, or use fewer connections.",
        );
    }
    let of_code = |(code, advice): (Code, &'static str)| code.is_cause_of(text).then_some(advice);
    let is_unknown = ["unknown command", "unknown subcommand"].iter().any(|it| text.contains(it));
    ADVICE.into_iter().find_map(of_code).or(is_unknown.then_some(OTHER_SERVER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_say_what_to_do_next() {
        assert!(
            advice("NOAUTH Authentication required.")
                .is_some_and(|it| it.contains("TREFOIL_PASSWORD"))
        );
        assert_eq!(advice("ERR something else"), None);
        assert_eq!(advice("NOSLOT there is no slot named LOADING"), None);
    }
}
