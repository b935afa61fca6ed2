//! Parameters from environment variables: `TREFOIL_DATA_DIR` sets `data-dir`.
//!
//! Messages name a variable but never its value, which may be a password.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use crate::place::Place;
use crate::registry::{Parameter, all};
use crate::unsupported;

/// The start of every variable's name.
pub const PREFIX: &str = "TREFOIL_";
/// The variable that stands for `--config`.
pub const CONFIG: &str = "TREFOIL_CONFIG";

/// The variables that are not parameters: those of the tools, the build and the tests.
const OTHERS: &[&str] = &[
    "CONFIG",
    "PASSWORD",
    "PASSWORD_FILE",
    "DAEMON",
    "USERNAME",
    "VERSION",
    "GIT_COMMIT",
    "CASES",
    "HISTORIES",
    "INTERLEAVINGS",
    "RAFT_SEEDS",
    "SIM_SEEDS",
    "WRITE_DOCS",
];

/// The variables of these parameters are fallbacks, which `secrets::load` reads.
const FALLBACKS: [&str; 4] = ["peer-secret", "requirepass", "masterauth", "websocket-secret"];

/// A variable that stands for a directive.
pub(crate) struct Variable {
    /// Its full name.
    pub(crate) name: String,
    /// The parameter's main name, or the name of a Redis directive that Trefoil lacks.
    pub(crate) directive: String,
    pub(crate) parameter: Option<&'static Parameter>,
    pub(crate) value: Vec<u8>,
}

impl Variable {
    /// Whether it is read only if neither the secret nor its file is set anywhere else.
    pub(crate) fn is_fallback(&self) -> bool {
        FALLBACKS.iter().any(|secret| variable_of(secret) == self.name)
    }

    /// The parameter that gives the same secret in the other way: directly or in a file.
    pub(crate) fn counterpart(&self) -> Option<String> {
        let secret = self.directive.strip_suffix("-file");
        let other = secret.map_or_else(|| format!("{}-file", self.directive), str::to_owned);
        let secret = secret.unwrap_or(&self.directive);
        (FALLBACKS.contains(&secret) || secret.ends_with("-alternate")).then_some(other)
    }
}

/// The variable that sets a parameter.
#[must_use]
pub fn variable_of(parameter: &str) -> String {
    format!("{PREFIX}{}", parameter.to_ascii_uppercase().replace('-', "_"))
}

/// Returns the variables to apply, in order, and a warning for each unknown one.
pub(crate) fn read(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> (Vec<Variable>, Vec<String>) {
    let (mut variables, mut warnings) = (Vec::new(), Vec::new());
    for (name, value) in environment {
        let (name, value) = (name.to_string_lossy().into_owned(), value.into_vec());
        let Some(suffix) = name.strip_prefix(PREFIX) else { continue };
        if OTHERS.contains(&suffix) || is_service_link(&name, &value) {
            continue;
        }
        let parameter = all().find(|it| it.names().any(|known| variable_of(known) == name));
        let directive = parameter
            .map_or_else(|| suffix.to_ascii_lowercase().replace('_', "-"), |it| it.name.into());
        let is_from_redis = unsupported::tuning(&directive).is_some()
            || unsupported::single_valued(&directive).is_some();
        if parameter.is_some() || (is_from_redis && variable_of(&directive) == name) {
            variables.push(Variable { name, directive, parameter, value });
        } else {
            warnings.push(unknown(&name));
        }
    }
    // A shorthand goes first, so that the parameters that it stands for override it.
    let is_stored = |it: &Parameter| !matches!(it.place, Place::Shorthand { .. });
    variables.sort_by_key(|it| (it.parameter.is_none_or(is_stored), it.name.clone()));
    warnings.sort();
    (variables, warnings)
}

/// Whether Kubernetes or Docker set the variable, to describe a Service or a linked container whose
/// name starts with `trefoil`.
fn is_service_link(name: &str, value: &[u8]) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let describes_a_service = |pair: &[&str]| match pair {
        ["SERVICE", "HOST" | "PORT"] | ["ENV", _] => true,
        ["PORT", number] => number.parse::<u16>().is_ok(),
        _ => false,
    };
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|it| value.starts_with(it.as_bytes()));
    words.windows(2).any(describes_a_service)
        || (name.ends_with("_PORT") && is_url)
        || (name.ends_with("_NAME") && value.starts_with(b"/"))
}

fn unknown(name: &str) -> String {
    let typed = name.to_ascii_uppercase();
    let known = all().flat_map(Parameter::names).chain(["config", "password"]).map(variable_of);
    let advice = match known.map(|it| (strsim::damerau_levenshtein(&typed, &it), it)).min() {
        Some((distance, known)) if distance <= (name.len() - PREFIX.len()).div_ceil(3) => {
            format!("did you mean {known}?")
        }
        _ => "see `trefoil server --help`".into(),
    };
    format!("the variable {name} is ignored, because there is no such parameter; {advice}")
}

#[cfg(test)]
mod tests;
