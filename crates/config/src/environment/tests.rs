//! Tests of parameters from the environment, through the loader.

use std::fs;

use trefoil_clock::SortedMap;

use super::*;
use crate::settings::Settings;
use crate::{Loader, find, rewrite, set};

fn pairs(line: &str) -> Vec<(&str, &str)> {
    line.split(';').filter_map(|pair| pair.split_once('=')).collect()
}

/// Loads a file, variables and flags. The last two are written `name=value;name=value`.
fn load(file: &str, variables: &str, flags: &str) -> Result<(Settings, tempfile::TempDir), String> {
    let (settings, dir) = (Settings::default(), tempfile::tempdir().expect("a directory"));
    let path = dir.path().join("trefoil.conf");
    fs::write(&path, file).expect("a file");
    let mut loader = Loader::new(&settings);
    loader.file(&path);
    let variables = pairs(variables).into_iter().map(|(name, value)| (name.into(), value.into()));
    let names: Vec<&str> = pairs(flags).into_iter().map(|(name, _)| name).collect();
    loader.environment(variables, &names, |name| name != "cluster");
    pairs(flags).into_iter().for_each(|(name, value)| loader.flag(name, &[value]));
    loader.finish().map_err(|errors| errors.join("\n"))?;
    Ok((settings, dir))
}

fn text(settings: &Settings, name: &str) -> String {
    String::from_utf8(find(name.as_bytes()).expect("a parameter").text(settings)).expect("text")
}

fn warnings(settings: &Settings) -> &[String] {
    &settings.process.environment.get().expect("the environment was read").warnings
}

#[test]
fn every_name_has_its_own_variable() {
    let mut owners = SortedMap::new();
    for parameter in all() {
        for variable in parameter.names().map(variable_of) {
            let (found, warnings) = read([(variable.clone().into(), "1".into())]);
            assert_eq!((found.len(), warnings.len()), (1, 0), "{variable}");
            assert_eq!(*owners.entry(variable).or_insert(parameter.name), parameter.name);
        }
    }
}

#[test]
fn a_variable_overrides_the_file_and_a_flag_overrides_both() {
    let file = "port 1\ntimeout 1\nhz 1\nsave 1 1\nlogfile x\n";
    let variables = "TREFOIL_PORT=junk;TREFOIL_TIMEOUT=2;TREFOIL_APPENDFSYNC=always;\
                     TREFOIL_SAVE=2 2;TREFOIL_BIND=::1 127.0.0.1;TREFOIL_LOGFILE=;PORT=9";
    let (settings, _dir) = load(file, variables, "port=3").expect("good");
    let names = ["port", "timeout", "hz", "fsync", "save", "bind", "logfile"];
    let expected = ["3", "2", "1", "always", "2 2", "::1 127.0.0.1", ""];
    assert_eq!(names.map(|name| text(&settings, name)), expected);
    assert!(settings.is_given("fsync"));
}

#[test]
fn errors_name_the_variable_but_not_its_value() {
    for (file, variables, expected) in [
        ("", "TREFOIL_MAXMEMORY=hunter2", "TREFOIL_MAXMEMORY: invalid value for `maxmemory`"),
        ("", "TREFOIL_PORT=", "TREFOIL_PORT: invalid value for `port`"),
        ("", "TREFOIL_LOADMODULE=hunter2", "TREFOIL_LOADMODULE: invalid value"),
        ("", "TREFOIL_DIR=a;TREFOIL_DATA_DIR=hunter2", "TREFOIL_DATA_DIR and TREFOIL_DIR"),
        ("", "TREFOIL_REQUIREPASS_FILE=", "TREFOIL_REQUIREPASS_FILE is empty"),
        ("requirepass hunter2", "TREFOIL_REQUIREPASS_FILE=f", "TREFOIL_REQUIREPASS_FILE and"),
    ] {
        let error = load(file, variables, "").err().expect(variables);
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    assert!(load("", "TREFOIL_DIR=a;TREFOIL_DATA_DIR=a", "").is_ok());
}

#[test]
fn a_flag_for_a_secret_overrides_the_variable_for_its_file() {
    let variables = "TREFOIL_REQUIREPASS_FILE=f;TREFOIL_MASTERAUTH=fallback";
    let (settings, _dir) = load("masterauth file", variables, "requirepass=flag").expect("good");
    let names = ["requirepass", "requirepass-file", "masterauth"];
    assert_eq!(names.map(|name| text(&settings, name)), ["flag", "", "file"]);
}

#[test]
fn service_links_are_ignored_silently() {
    let links = "TREFOIL_PORT=tcp://10.0.0.1:6379;TREFOIL_SERVICE_HOST=10.0.0.1;\
        TREFOIL_SERVICE_PORT=6379;TREFOIL_SERVICE_PORT_REDIS=6379;TREFOIL_PORT_6379_TCP=tcp://a:1;\
        TREFOIL_PORT_6379_TCP_PORT=6379;TREFOIL_PORT_7379_UDP_PROTO=udp;TREFOIL_NAME=/app/trefoil;\
        TREFOIL_SENTINEL_PORT=tcp://10.0.0.2:26379;TREFOIL_TLS_PORT=udp://10.0.0.3:1;\
        TREFOIL_SENTINEL_NAME=/app/trefoil-sentinel;TREFOIL_CLUSTER_SLOT_SERVICE_HOST=10.0.0.4;\
        TREFOIL_ENV_TREFOIL_PORT=1;TREFOIL_PASSWORD=p";
    let (settings, _dir) = load("", links, "").expect("good");
    assert!(all().all(|it| !settings.is_given(it.name)));
    assert!(warnings(&settings).is_empty(), "{:?}", warnings(&settings));
}

#[test]
fn other_variables_get_a_warning_or_a_notice() {
    let variables = "TREFOIL_MAX_MEMORY=1;TREFOIL_hz=1;TREFOIL_XYZZY_PLUGH=1;TREFOIL_CLUSTER=prod";
    let (settings, _dir) = load("", variables, "").expect("good");
    let advice: Vec<_> =
        warnings(&settings).iter().filter_map(|it| it.split("; ").nth(1)).collect();
    let expected = [
        "did you mean TREFOIL_MAXMEMORY?",
        "see `trefoil server --help`",
        "did you mean TREFOIL_HZ?",
    ];
    assert_eq!(advice, expected);
    assert!(!settings.is_given("cluster"));
    assert!(settings.process.notice.read().expect("no panic").contains("[TREFOIL_CLUSTER]"));
}

#[test]
fn a_rewrite_saves_only_the_changes_to_values_from_the_environment() {
    let variables = "TREFOIL_TIMEOUT=2;TREFOIL_HZ=2;TREFOIL_SOURCE_AUTH=secret;TREFOIL_MAXCLIENTS=2;\
                     TREFOIL_PRIMARY_CONNINFO=host=h port=1 password=secret";
    let (settings, dir) = load("timeout 1\n", variables, "").expect("good");
    assert_eq!(text(&settings, "masterauth"), "secret");
    set(&settings, &[(b"hz", b"3")]).expect("good");
    rewrite(&settings, &|| Ok(())).expect("it can be written");
    let file = fs::read_to_string(dir.path().join("trefoil.conf")).expect("a file");
    assert_eq!(file, "timeout 1\n# Added by CONFIG REWRITE\nhz 3\n");
}
