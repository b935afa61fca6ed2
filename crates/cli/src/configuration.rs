//! `trefoil server`: builds the settings from the file, the environment and the command line.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use trefoil_config::settings::Settings;
use trefoil_config::{Loader, environment};
use trefoil_server::terminal::print_error;

/// Replaces the default of `scrub-interval` for a test harness. The name lacks the prefix of
/// parameters, so that `trefoil cluster` passes it on.
const TEST_SCRUB_INTERVAL: &str = "TEST_TREFOIL_SCRUB_INTERVAL";

/// How a node, a witness or a proxy starts.
#[derive(Args, Clone, Default, Debug)]
pub(crate) struct ServerOptions {
    /// Read this configuration file first (Redis's syntax).
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Parameters and their values.
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "--NAME VALUE",
        hide = true
    )]
    pub(crate) words: Vec<String>,
}

pub(crate) const SERVER_EXAMPLES: &str = "\
Examples:
  trefoil server --port 7000 --data-dir /var/lib/trefoil
  trefoil server --maxmemory 2gb --maxmemory-policy allkeys-lru
  trefoil server --config trefoil.conf --fsync always
  trefoil server --bind 127.0.0.1 192.0.2.7 --requirepass secret
  TREFOIL_DATA_DIR=/data TREFOIL_MAXMEMORY=2gb trefoil server

Many other Redis parameters are accepted without effect; see `trefoil generate config-reference`.";

/// The end of the help text: examples, then all parameters.
pub(crate) fn parameters() -> String {
    format!("{SERVER_EXAMPLES}\n{}", crate::parameters::help())
}

/// The arguments of `trefoil server` include `--help`. clap does not detect it among the trailing
/// arguments.
#[derive(Debug, thiserror::Error)]
#[error("help was requested")]
pub(crate) struct HelpRequested;

/// The parsed arguments of `trefoil server`.
#[derive(Default, PartialEq, Eq, Debug)]
struct Asked<'w> {
    file: Option<PathBuf>,
    help: bool,
    /// Each parameter's name and values.
    parameters: Vec<(&'w str, Vec<&'w str>)>,
}

/// How a subcommand that serves clients reads its parameters.
pub(crate) struct Program {
    /// Whether the subcommand accepts a parameter. The environment variables of other parameters
    /// are ignored.
    pub(crate) accepts: fn(&str) -> bool,
    /// Values that override the configuration file, but not the environment.
    pub(crate) presets: Vec<(&'static str, String)>,
}

impl Default for Program {
    fn default() -> Program {
        let accepts = |name: &str| !trefoil_config::PROXY.iter().any(|it| it.name == name);
        Program { accepts, presets: Vec::new() }
    }
}

/// Runs a node until it is asked to stop.
pub(crate) fn serve(options: &ServerOptions) -> Result<()> {
    run(settings(options)?, trefoil_server::serve)
}

/// Calls `serve`. If its error names a flag that a variable stood for, adds the variable's name.
pub(crate) fn run(settings: Settings, serve: fn(Settings) -> Result<()>) -> Result<()> {
    let report = settings.process.environment.get();
    let applied = report.map(|it| it.applied.clone()).unwrap_or_default();
    serve(settings).map_err(|error| {
        let text = format!("{error:#}");
        let words = || text.split(|it: char| !it.is_alphanumeric() && !"-_".contains(it));
        let is_named = |name: &str| words().any(|word| word.strip_prefix("--") == Some(name));
        match applied.iter().find(|(_, name)| is_named(name)) {
            Some((variable, name)) => anyhow!("{text} ({variable} sets --{name})"),
            None => error,
        }
    })
}

/// The configuration file that the environment names.
pub(crate) fn file_from_environment() -> Option<PathBuf> {
    std::env::var_os(environment::CONFIG).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The settings of `trefoil server`.
pub(crate) fn settings(options: &ServerOptions) -> Result<Settings> {
    settings_of(&Program::default(), options)
}

/// The settings to start `program` with.
pub(crate) fn settings_of(program: &Program, options: &ServerOptions) -> Result<Settings> {
    let settings = without_secrets(program, options)?;
    trefoil_config::settings::secrets::load(&settings, std::env::var_os)?;
    Ok(settings)
}

/// The settings before the secrets have been read from their files and variables.
pub(crate) fn without_secrets(program: &Program, options: &ServerOptions) -> Result<Settings> {
    let mut asked = read_words(&options.words)?;
    if asked.help {
        bail!(HelpRequested);
    }
    let mut settings = Settings::default();
    if let Ok(seconds) = std::env::var(TEST_SCRUB_INTERVAL) {
        let seconds: u32 = seconds.parse().context(TEST_SCRUB_INTERVAL)?;
        *settings.scrub.interval_s.get_mut() = seconds.into();
    }
    let mut loader = Loader::new(&settings);
    if let Some(file) = options.config.clone().or(asked.file.take()) {
        loader.file(&file);
    } else if let Some(file) = file_from_environment() {
        if let Err(error) = file.metadata() {
            bail!("{}: cannot read {}: {error}", environment::CONFIG, file.display());
        }
        loader.file(&file);
    }
    for (name, value) in &program.presets {
        loader.flag(name, &[value]);
    }
    let flags: Vec<&str> = asked.parameters.iter().map(|(name, _)| *name).collect();
    loader.environment(std::env::vars_os(), &flags, program.accepts);
    for (name, values) in &asked.parameters {
        loader.flag(name, values);
    }
    if let Some((last, others)) = loader.finish().err().unwrap_or_default().split_last() {
        others.iter().for_each(|error| print_error(error));
        bail!("{last}");
    }
    Ok(settings)
}

/// Parses arguments such as `--name value value --other=value`. A first argument without dashes
/// names a configuration file.
fn read_words(words: &[String]) -> Result<Asked<'_>> {
    let mut asked = Asked::default();
    let mut words = words.iter().peekable();
    if let Some(file) = words.next_if(|word| !word.starts_with('-')) {
        asked.file = Some(file.into());
    }
    while let Some(word) = words.next() {
        if word == "-h" && words.peek().is_some_and(|next| !next.starts_with('-')) {
            bail!("-h takes no value here; --bind sets the addresses to listen on");
        }
        if word == "-h" || word == "--help" {
            asked.help = true;
            continue;
        }
        let Some(name) = word.strip_prefix("--").filter(|name| !name.is_empty()) else {
            bail!("unexpected argument `{word}`; options are written --name value");
        };
        let (name, mut values) = match name.split_once('=') {
            Some((name, value)) => (name, vec![value]),
            None => (name, Vec::new()),
        };
        while let Some(value) = words.next_if(|word| !word.starts_with("--")) {
            values.push(value);
        }
        match name {
            "config" => asked.file = Some(values.concat().into()),
            // As in Redis: no value means no snapshots.
            _ if values.is_empty() && name != "save" => bail!("--{name}: a value is missing"),
            _ => asked.parameters.push((name, values)),
        }
    }
    Ok(asked)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_string).collect()
    }

    #[test]
    fn options_take_several_words_and_equal_signs() {
        let line = words("a.conf --bind 127.0.0.1 ::1 --port=7 --save");
        let asked = read_words(&line).expect("good");
        assert_eq!(asked.file, Some("a.conf".into()));
        let expected = [("bind", "127.0.0.1 ::1"), ("port", "7"), ("save", "")];
        assert_eq!(asked.parameters, expected.map(|(n, v)| (n, v.split_whitespace().collect())));
        for bad in ["--port", "--port 7 -- 8", "a.conf b.conf", "a.conf -h db"] {
            assert!(read_words(&words(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_command_line_wins_over_the_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("trefoil.conf");
        fs::write(&file, "# a comment\nport 1\nmaxmemory 1mb\nrequirepass \"a b\"\n").expect("ok");
        let config = Some(file.clone());
        let options = ServerOptions { config, words: words("--port 2") };
        let settings = settings(&options).expect("good");
        assert_eq!(settings.port.load(Relaxed), 2);
        assert_eq!(settings.maxmemory.load(Relaxed), 1 << 20);
        assert_eq!(*settings.requirepass.read().expect("the lock is not poisoned"), b"a b");
        fs::write(&file, "port 1\nporridge 2\n").expect("ok");
        let error = super::settings(&options).err().expect("no such parameter");
        assert!(format!("{error:#}").contains("line 2"), "{error:#}");
    }
}
