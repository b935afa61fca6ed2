//! Parses the first line of scripts (`#!lua flags=...`) and libraries (`#!lua name=...`).

/// The flags of a script or function.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ScriptFlags(u8);

/// Flag names, in the order of their bits.
const NAMES: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl ScriptFlags {
    /// The script only reads.
    pub const NO_WRITES: ScriptFlags = ScriptFlags(1);
    /// The script may write when `maxmemory` is exceeded.
    pub const ALLOW_OOM: ScriptFlags = ScriptFlags(1 << 1);
    /// The script must not run where data is sharded.
    pub const NO_CLUSTER: ScriptFlags = ScriptFlags(1 << 3);

    /// Returns whether `flag` is set.
    #[must_use]
    pub fn has(self, flag: ScriptFlags) -> bool {
        self.0 & flag.0 != 0
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..NAMES.len()).filter(move |bit| self.0 & (1 << bit) != 0).map(|bit| NAMES[bit])
    }

    pub(crate) fn with_named(self, name: &[u8]) -> Option<ScriptFlags> {
        let bit = NAMES.iter().position(|known| known.as_bytes() == name)?;
        Some(ScriptFlags(self.0 | (1 << bit)))
    }
}

/// Returns the text after `#!` and the body. The body keeps the line break, and so its line
/// numbers.
pub(crate) fn split(source: &[u8]) -> (Option<&[u8]>, &[u8]) {
    let Some(rest) = source.strip_prefix(b"#!") else { return (None, source) };
    let (line, body) =
        rest.split_at(rest.iter().position(|&byte| byte == b'\n').unwrap_or(rest.len()));
    (Some(line), body)
}

/// Splits a shebang line into the engine's name and the options.
fn words(line: &[u8]) -> (String, Vec<String>) {
    let line = String::from_utf8_lossy(line).replace(['"', '\''], "");
    let (engine, options) = line.split_once(char::is_whitespace).unwrap_or((&line, ""));
    (engine.to_owned(), options.split_whitespace().map(str::to_owned).collect())
}

pub(crate) fn script_flags(source: &[u8]) -> Result<Option<ScriptFlags>, String> {
    let (Some(line), body) = split(source) else { return Ok(None) };
    if body.is_empty() {
        return Err("ERR Invalid script shebang".to_owned());
    }
    let (engine, options) = words(line);
    let mut flags = ScriptFlags::default();
    for option in options {
        let names = option
            .strip_prefix("flags=")
            .ok_or_else(|| format!("ERR Unknown lua shebang option: {option}"))?;
        for name in names.split_terminator(',') {
            flags = flags
                .with_named(name.as_bytes())
                .ok_or_else(|| format!("ERR Unexpected flag in script shebang: {name}"))?;
        }
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Could not find scripting engine '{engine}'"));
    }
    Ok(Some(flags))
}

/// Returns the name that a library declares, or the error reply.
pub fn library_name(source: &[u8]) -> Result<String, String> {
    super::check_len(source)?;
    let (Some(line), body) = split(source) else {
        return Err("ERR Missing library metadata".to_owned());
    };
    if body.is_empty() {
        return Err("ERR Invalid library metadata".to_owned());
    }
    let (engine, options) = words(line);
    let mut name = None;
    for option in &options {
        let (_, value) = option
            .split_once('=')
            .filter(|(key, _)| key.eq_ignore_ascii_case("name"))
            .ok_or_else(|| format!("ERR Invalid metadata value given: {option}"))?;
        if name.replace(value).is_some() {
            return Err(
                "ERR Invalid metadata value, name argument was given multiple times".to_owned()
            );
        }
    }
    let name = valid_name(name.ok_or("ERR Library name was not given")?.as_bytes()).ok_or(
        "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
    )?;
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found"));
    }
    Ok(name)
}

/// Returns the name if it is valid for a library or a function.
pub(crate) fn valid_name(name: &[u8]) -> Option<String> {
    let is_valid =
        !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_valid.then(|| String::from_utf8_lossy(name).into_owned())
}
