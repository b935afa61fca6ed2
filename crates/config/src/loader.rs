//! Applies configuration files, variables and flags to the settings, and reports all their errors.
//!
//! Errors name the directive and its line but never its value, which may be a password.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{SortedMap, SortedSet};

use crate::environment::{self, Variable};
use crate::place::Place;
use crate::registry::{Parameter, all, find};
use crate::settings::{Directive, EnvironmentReport, Override, Settings, presentation};
use crate::shape::NOT_A_SIZE;
use crate::syntax::{lines, parse_line};
use crate::{ConfigError, put, unsupported};

const FILE_BYTES_MAX: u64 = 16 << 20;
const INCLUDE_DEPTH_MAX: usize = 16;
const FILES_MAX: usize = 1_000;
const ERRORS_MAX: usize = 50;

/// Reads directives in order. A later one overrides an earlier one.
pub struct Loader<'s> {
    settings: &'s Settings,
    errors: Vec<String>,
    /// The names of directives without effect, by what applies instead.
    ignored: SortedMap<&'static str, SortedSet<String>>,
    /// The words of the `save` directives so far, which add up.
    save: Vec<Vec<u8>>,
    /// The files that are being read, outermost first.
    open: Vec<PathBuf>,
    files_read: usize,
}

impl<'s> Loader<'s> {
    /// Creates a loader that writes to `settings`.
    #[must_use]
    pub fn new(settings: &'s Settings) -> Loader<'s> {
        let (errors, ignored, save, open) = Default::default();
        Loader { settings, errors, ignored, save, open, files_read: 0 }
    }

    /// Applies the main configuration file. `save` flags after it replace its save points.
    pub fn file(&mut self, path: &Path) {
        match self.read(path) {
            Ok(canonical) => self.settings.set_config_file(canonical),
            Err(error) => self.errors.push(error),
        }
        self.save.clear();
    }

    /// Applies the `TREFOIL_` variables, except those that one of `flags` will override. `accepts`
    /// says whether this program has a parameter, because several may share one environment.
    pub fn environment(
        &mut self,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        flags: &[&str],
        accepts: fn(&str) -> bool,
    ) {
        let (mut variables, warnings) = environment::read(variables);
        let flags: Vec<_> = flags.iter().filter_map(|name| find(name.as_bytes())).collect();
        let is_flag = |name: &str| flags.iter().any(|flag| flag.name == name);
        variables.retain(|it| {
            !it.is_fallback()
                && !is_flag(&it.directive)
                && !it.counterpart().is_some_and(|other| is_flag(&other))
        });
        let before: Vec<_> = all().map(|parameter| parameter.value(self.settings)).collect();
        let mut report = EnvironmentReport { warnings, ..EnvironmentReport::default() };
        for (at, variable) in variables.iter().enumerate() {
            let Variable { name, directive, value, .. } = variable;
            if !accepts(directive) {
                let reason = "They are for another `trefoil` command.";
                self.ignored.entry(reason).or_default().insert(name.clone());
            } else if let Some(conflict) = self.conflict(variable, &variables[..at]) {
                self.errors.push(conflict);
            } else {
                let words = vec![value.clone()];
                self.apply(directive, Directive { origin: name.clone(), words });
                report.applied.push((name.clone(), directive.clone()));
            }
        }
        for (parameter, before) in all().zip(before) {
            let (after, parameter) = (parameter.value(self.settings), parameter.name);
            if after != before {
                report.overrides.push(Override { parameter, before, after });
            }
        }
        self.settings.process.environment.get_or_init(|| report);
    }

    /// Says why a variable is ambiguous or unsafe, if it is.
    fn conflict(&self, variable: &Variable, earlier: &[Variable]) -> Option<String> {
        let Variable { name, directive, value, .. } = variable;
        if let Some(alias) = earlier.iter().find(|it| it.directive == *directive) {
            return (alias.value != *value)
                .then(|| format!("{} and {name} both set `{directive}`; unset one", alias.name));
        }
        let other = variable.counterpart()?;
        if value.is_empty() {
            // That would turn authentication off unnoticed. An alternate secret is optional.
            let is_required = !directive.contains("-alternate");
            return is_required.then(|| format!("{name} is empty; give it a value or unset it"));
        }
        self.settings
            .is_given(&other)
            .then(|| format!("{name} and `{other}` are both set; remove one"))
    }

    /// Applies `--name value...`.
    pub fn flag(&mut self, name: &str, values: &[&str]) {
        let (origin, name) = (format!("--{name}"), name.to_ascii_lowercase());
        let words = match name.as_str() {
            "rename-command" => values.iter().map(|&word| word.into()).collect(),
            "user" => values.iter().flat_map(|text| text.split(' ')).map(Vec::from).collect(),
            _ => vec![values.join(" ").into_bytes()],
        };
        self.apply(&name, Directive { origin, words });
    }

    /// Stores the notice about ignored directives in the settings.
    ///
    /// # Errors
    /// One message for each invalid directive.
    pub fn finish(mut self) -> Result<(), Vec<String>> {
        self.errors.extend(presentation::check(self.settings, &[]).err().map(String::from));
        let group = |(instead, names): (&str, SortedSet<String>)| {
            format!("[{}] {instead}", Vec::from_iter(names).join(", "))
        };
        *self.settings.process.notice.write().unwrap_or_else(PoisonError::into_inner) =
            Vec::from_iter(self.ignored.into_iter().map(group)).join(" ");
        if self.errors.is_empty() { Ok(()) } else { Err(self.errors) }
    }

    fn read(&mut self, path: &Path) -> Result<PathBuf, String> {
        let (name, mut text) = (path.display(), Vec::new());
        let canonical = File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text))
            .and_then(|_| path.canonicalize())
            .map_err(|error| format!("the configuration file {name} can't be read: {error}"))?;
        self.files_read += 1;
        if self.open.contains(&canonical) {
            return Err(format!("{name} includes itself"));
        } else if self.open.len() >= INCLUDE_DEPTH_MAX || self.files_read > FILES_MAX {
            return Err(format!(
                "includes are limited to {INCLUDE_DEPTH_MAX} levels and {FILES_MAX} files"
            ));
        } else if text.len() as u64 > FILE_BYTES_MAX {
            return Err(format!("{name} exceeds the limit of {FILE_BYTES_MAX} bytes"));
        } else if text.contains(&0) {
            return Err(format!("{name} is binary or UTF-16; save it as UTF-8"));
        }
        self.open.push(canonical.clone());
        for (number, line) in (1..).zip(lines(&text)) {
            if self.errors.len() >= ERRORS_MAX {
                break;
            }
            let origin = format!("{name}, line {number}");
            match parse_line(line) {
                Ok(None) => {}
                Ok(Some(line)) => self.apply(&line.name, Directive { origin, words: line.words }),
                Err(error) => self.errors.push(format!("{origin}: {error}")),
            }
        }
        self.open.pop();
        Ok(canonical)
    }

    /// Reads the files that a path or glob pattern names. A pattern need not match any.
    pub(crate) fn include(&mut self, pattern: &[u8]) -> Result<(), String> {
        let pattern = String::from_utf8_lossy(pattern);
        if !pattern.contains(['*', '?', '[']) {
            return self.read(Path::new(&*pattern)).map(drop);
        }
        for path in glob::glob(&pattern).map_err(|error| error.to_string())? {
            self.read(&path.map_err(|error| error.to_string())?)?;
        }
        Ok(())
    }

    fn apply(&mut self, name: &str, directive: Directive) {
        let (process, origin) = (&self.settings.process, directive.origin.clone());
        let result = match (name, &directive.words[..]) {
            ("include", [pattern]) => self.include(pattern),
            ("include", _) => Err("`include` takes one path".into()),
            ("user", _) | ("rename-command", [_, _]) => {
                let list = if name == "user" { &process.users } else { &process.renames };
                list.write().unwrap_or_else(PoisonError::into_inner).push(directive);
                Ok(())
            }
            ("rename-command", _) => {
                Err("`rename-command` takes a command and a new name or \"\"".into())
            }
            ("save", words) => {
                match words {
                    [word] if word.is_empty() => self.save.clear(),
                    _ => self.save.extend_from_slice(words),
                }
                self.set(name, &self.save.clone()).inspect_err(|_| self.save.clear())
            }
            (_, words) => self.set(name, words),
        };
        self.errors.extend(result.err().map(|error| format!("{origin}: {error}")));
    }

    fn set(&mut self, name: &str, words: &[Vec<u8>]) -> Result<(), String> {
        let parameter = find(name.as_bytes());
        if words.len() > 1 && parameter.is_some_and(|it| !it.takes_several_words()) {
            return Err(format!(
                "`{name}` takes one value but has {}; quote a value with spaces, and put a comment \
                 on its own line",
                words.len()
            ));
        }
        let value = words.join(&b' ');
        if name == "appendonly" {
            self.settings.process.appendonly_off.store(value.eq_ignore_ascii_case(b"no"), Relaxed);
        }
        let invalid = |reason: &str| Err(format!("invalid value for `{name}`: {reason}"));
        let instead = match (put(self.settings, &[(name.as_bytes(), &value)]), parameter) {
            (Ok(()), Some(it)) if is_ineffective(it, self.settings) => it.doc,
            (Ok(()), _) => return Ok(()),
            (Err(_), _) if let Some((only, reason)) = unsupported::single_valued(name) => {
                return if value.eq_ignore_ascii_case(only.as_bytes()) {
                    Ok(())
                } else {
                    invalid(reason)
                };
            }
            (Err(ConfigError::Refused { reason, .. }), _) => {
                let is_fixed = parameter
                    .is_some_and(|it| matches!(it.place, Place::Fixed(why) if why == reason));
                let Some(instead) = unsupported::tuning(name).filter(|_| is_fixed) else {
                    let example =
                        if reason == NOT_A_SIZE { ", such as 512mb or 1.5gb" } else { "" };
                    return invalid(&format!("{reason}{example}"));
                };
                instead
            }
            (Err(ConfigError::Unknown(shown)), _) => {
                unsupported::tuning(name).ok_or_else(|| unknown(&shown))?
            }
        };
        self.ignored.entry(instead).or_default().insert(name.to_owned());
        Ok(())
    }
}

/// Whether a parameter that nothing reads was changed from its default.
fn is_ineffective(parameter: &Parameter, settings: &Settings) -> bool {
    matches!(parameter.place, Place::Remembered)
        && parameter.value(settings) != parameter.default_value()
}

fn unknown(name: &str) -> String {
    if ["failover", "failover-timeout", "leader-zones", "max-loss"].contains(&name) {
        return format!(
            "`{name}` is a policy of the cluster; set it on a running node with `trefoil keyspace \
             alter default {name}=VALUE`"
        );
    }
    let known = all().flat_map(Parameter::names).chain(["include", "user", "rename-command"]);
    match known.map(|known| (strsim::damerau_levenshtein(name, known), known)).min() {
        Some((distance, known)) if distance <= name.len().div_ceil(4) => {
            format!("unknown parameter `{name}`; did you mean `{known}`?")
        }
        _ => format!("unknown parameter `{name}`; see `trefoil server --help`"),
    }
}
