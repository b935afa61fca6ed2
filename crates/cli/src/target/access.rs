//! The connection options that suggested commands repeat.

use std::env;
use std::path::{Path, PathBuf};

use trefoil_status::cluster::{Access, Password};

use super::Target;

impl Target {
    pub(crate) fn access(&self) -> Access {
        let text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let login = self.connector().ok().and_then(|connector| connector.login);
        Access {
            password: if login.is_some() { self.password_source() } else { Password::Implied },
            user: login.and_then(|(user, _)| user),
            tls: self.tls,
            ca_file: text(&self.tls_ca_cert_file),
            cert_file: text(&self.tls_cert_file),
            key_file: text(&self.tls_key_file),
        }
    }

    fn password_source(&self) -> Password {
        let file = |path: &Path| match path.is_file() && !path.starts_with("/dev/stdin") {
            true => Password::File(path.display().to_string()),
            false => Password::Withheld,
        };
        match &self.password_file {
            _ if self.password.is_some() => Password::Withheld,
            Some(path) => file(path),
            None if env::var_os("TREFOIL_PASSWORD").is_some() => Password::Variable,
            None if env::var_os("REDISCLI_AUTH").is_some() => Password::Implied,
            None => file(env::var_os("TREFOIL_PASSWORD_FILE").unwrap_or_default().as_ref()),
        }
    }
}
