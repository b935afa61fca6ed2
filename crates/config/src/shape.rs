//! Parses and formats parameter values, with Redis's error messages.

use trefoil_commands::parse_i64;

/// A value of a parameter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// A boolean.
    Flag(bool),
    /// An integer, a size in bytes, or an index into a list of words.
    Number(i64),
    /// A byte string.
    Text(Vec<u8>),
    /// The conditions for automatic snapshots.
    SavePoints(Vec<SavePoint>),
    /// The output buffer limits for normal, replica and pubsub clients.
    OutputLimits([OutputLimit; 3]),
}

/// A snapshot is taken after this many changes in this much time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SavePoint {
    /// Seconds since the last snapshot.
    pub seconds: u64,
    /// Changes since the last snapshot.
    pub changes: u64,
}

/// The limits on unsent output at which a connection is closed. 0 means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct OutputLimit {
    /// The connection is closed at once at this many bytes.
    pub hard_bytes: u64,
    /// The connection is closed if it stays above this many bytes for `soft_seconds`.
    pub soft_bytes: u64,
    /// How long the soft limit may be exceeded.
    pub soft_seconds: u64,
}

/// A parameter's type and valid range.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// A boolean, with the word for false and the word for true.
    Switch(&'static str, &'static str),
    /// An integer, with its minimum and maximum.
    Integer(i64, i64),
    /// A size in bytes with an optional unit, such as `100mb` or `1g`, with its minimum and
    /// maximum.
    Memory(i64, i64),
    /// One of these words; the value is its index.
    Word(&'static [&'static str]),
    /// Any bytes.
    Text,
    /// File permissions in octal.
    Mode,
    /// Text that this function validates and normalizes.
    Checked(fn(&[u8]) -> Result<Vec<u8>, &'static str>),
    /// Pairs of seconds and changes; empty for none.
    SavePoints,
    /// One or more groups of `class hard soft seconds`. Classes that are not named keep their
    /// limits.
    OutputLimits,
}

/// The classes of `client-output-buffer-limit`, as Redis shows them; `replica` is the same as
/// `slave`.
pub const OUTPUT_CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];

/// Redis's usual boolean syntax.
pub(super) const YES_NO: Shape = Shape::Switch("no", "yes");

pub(super) const NOT_A_SIZE: &str = "argument must be a memory value";

impl Shape {
    /// Parses a value. `current` is needed because some texts change only a part of it.
    pub fn parse(self, text: &[u8], current: &Value) -> Result<Value, String> {
        match self {
            Shape::Switch(no, yes) => match text {
                _ if text.eq_ignore_ascii_case(yes.as_bytes()) => Ok(Value::Flag(true)),
                _ if text.eq_ignore_ascii_case(no.as_bytes()) => Ok(Value::Flag(false)),
                _ => Err(format!("argument must be '{yes}' or '{no}'")),
            },
            Shape::Integer(min, max) => {
                let number =
                    parse_i64(text).ok_or("argument couldn't be parsed into an integer")?;
                within(number, min, max)
            }
            Shape::Memory(min, max) => {
                let bytes = parse_memory(text).ok_or(NOT_A_SIZE)?;
                within(bytes, min, max)
            }
            Shape::Word(words) => words
                .iter()
                .position(|word| text.eq_ignore_ascii_case(word.as_bytes()))
                .map(|index| Value::Number(index as i64))
                .ok_or_else(|| {
                    format!("argument(s) must be one of the following: {}", words.join(", "))
                }),
            Shape::Mode => match i64::from_str_radix(&String::from_utf8_lossy(text), 8) {
                Ok(mode @ 0..=0o777) => Ok(Value::Number(mode)),
                _ => Err("argument must be an octal mode such as 770".into()),
            },
            Shape::Text => Ok(Value::Text(text.to_vec())),
            Shape::Checked(spell) => Ok(Value::Text(spell(text)?)),
            Shape::SavePoints => parse_save_points(text).map(Value::SavePoints),
            Shape::OutputLimits => parse_output_limits(text, current).map(Value::OutputLimits),
        }
    }

    /// Formats a value as CONFIG GET shows it.
    #[must_use]
    pub fn show(self, value: &Value) -> Vec<u8> {
        match (self, value) {
            (Shape::Switch(no, yes), Value::Flag(flag)) => (if *flag { yes } else { no }).into(),
            (Shape::Word(words), Value::Number(index)) => usize::try_from(*index)
                .ok()
                .and_then(|at| words.get(at))
                .map_or(vec![], |word| word.as_bytes().to_vec()),
            (Shape::Mode, Value::Number(mode)) => format!("{mode:o}").into_bytes(),
            (_, Value::Number(number)) => number.to_string().into_bytes(),
            (_, Value::Text(text)) => text.clone(),
            (_, Value::SavePoints(points)) => {
                let pairs: Vec<String> = points
                    .iter()
                    .map(|point| format!("{} {}", point.seconds, point.changes))
                    .collect();
                pairs.join(" ").into_bytes()
            }
            (_, Value::OutputLimits(limits)) => {
                let classes: Vec<String> = std::iter::zip(OUTPUT_CLASSES, limits)
                    .map(|(class, limit)| {
                        let OutputLimit { hard_bytes, soft_bytes, soft_seconds } = limit;
                        format!("{class} {hard_bytes} {soft_bytes} {soft_seconds}")
                    })
                    .collect();
                classes.join(" ").into_bytes()
            }
            (_, Value::Flag(flag)) => flag.to_string().into_bytes(),
        }
    }
}

fn within(number: i64, min: i64, max: i64) -> Result<Value, String> {
    if (min..=max).contains(&number) {
        Ok(Value::Number(number))
    } else {
        Err(format!("argument must be between {min} and {max} inclusive"))
    }
}

/// Parses a size in bytes, ignoring case. Besides Redis's forms, it accepts a fraction of a unit
/// (`1.5gb`, rounded up), the IEC and Kubernetes units (`GiB`, `Gi`), and a space before the unit.
#[must_use]
pub fn parse_memory(text: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(text).ok()?;
    let unit = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let number = &text[..text.len() - unit.len()];
    let factor: u128 = match unit.trim_start().to_ascii_lowercase().as_str() {
        "" | "b" if !number.contains('.') => 1,
        "k" => 1_000,
        "kb" | "kib" | "ki" => 1 << 10,
        "m" => 1_000_000,
        "mb" | "mib" | "mi" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" | "gib" | "gi" => 1 << 30,
        "t" => 1_000_000_000_000,
        "tb" | "tib" | "ti" => 1 << 40,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scaled: u128 = [whole, fraction].concat().parse().ok()?;
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    // Rounding down could give 0, which means no limit.
    scaled.checked_mul(factor)?.div_ceil(scale).try_into().ok()
}

fn words(text: &[u8]) -> Vec<&[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect()
}

fn parse_save_points(text: &[u8]) -> Result<Vec<SavePoint>, String> {
    const INVALID: &str = "Invalid save parameters";
    let words = words(text);
    let (pairs, rest) = words.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(INVALID.into());
    }
    let number = |word: &[u8]| parse_i64(word).and_then(|number| u64::try_from(number).ok());
    pairs
        .iter()
        .map(|[seconds, changes]| {
            let seconds = number(seconds).filter(|&seconds| seconds > 0)?;
            Some(SavePoint { seconds, changes: number(changes)? })
        })
        .collect::<Option<_>>()
        .ok_or_else(|| INVALID.into())
}

fn parse_output_limits(text: &[u8], current: &Value) -> Result<[OutputLimit; 3], String> {
    let mut limits = match current {
        Value::OutputLimits(limits) => *limits,
        _ => Default::default(),
    };
    let words = words(text);
    let (classes, rest) = words.as_chunks::<4>();
    if !rest.is_empty() {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    for [class, hard, soft, seconds] in classes {
        let class = if class.eq_ignore_ascii_case(b"replica") { b"slave" } else { *class };
        let at = OUTPUT_CLASSES
            .iter()
            .position(|name| class.eq_ignore_ascii_case(name.as_bytes()))
            .ok_or("Invalid client class specified in buffer limit configuration.")?;
        let bytes = |text: &[u8]| parse_memory(text).map(i64::unsigned_abs);
        let limit = (|| {
            let soft_seconds = u64::try_from(parse_i64(seconds)?).ok()?;
            Some(OutputLimit { hard_bytes: bytes(hard)?, soft_bytes: bytes(soft)?, soft_seconds })
        })();
        limits[at] = limit
            .ok_or("Error in hard, soft or soft_seconds setting in buffer limit configuration.")?;
    }
    Ok(limits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_has_units_of_a_thousand_and_of_1024() {
        for (text, bytes) in [
            ("100", Some(100)),
            ("1k", Some(1_000)),
            ("1KB", Some(1_024)),
            ("2mb", Some(2 << 20)),
            ("1g", Some(1_000_000_000)),
            ("1gb", Some(1 << 30)),
            ("5b", Some(5)),
            ("", None),
            ("mb", None),
            ("-1", None),
            ("1tb", Some(1 << 40)),
            ("1 mb", Some(1 << 20)),
            ("1.5gb", Some(3 << 29)),
            ("1GiB", Some(1 << 30)),
            ("512Mi", Some(512 << 20)),
            ("0.0001k", Some(1)),
            ("1.000", None),
            ("1,5gb", None),
            ("1.2.3gb", None),
            (".gb", None),
            ("1 000", None),
            ("99999999999gb", None),
        ] {
            assert_eq!(parse_memory(text.as_bytes()), bytes, "{text:?}");
        }
    }

    #[test]
    fn a_limit_of_one_class_leaves_the_others() {
        let current = Value::OutputLimits([OutputLimit::default(); 3]);
        let value = Shape::OutputLimits.parse(b"pubsub 32mb 8mb 60", &current);
        let shown = Shape::OutputLimits.show(&value.expect("a good limit"));
        assert_eq!(shown, b"normal 0 0 0 slave 0 0 0 pubsub 33554432 8388608 60");
        for bad in ["pubsub 1 2", "nobody 1 2 3", "normal x 2 3", "normal 1 2 -3"] {
            assert!(Shape::OutputLimits.parse(bad.as_bytes(), &current).is_err(), "{bad}");
        }
    }

    #[test]
    fn save_points_come_in_pairs() {
        let none = Value::SavePoints(vec![]);
        let value = Shape::SavePoints.parse(b"3600 1  300 100", &none).expect("good points");
        assert_eq!(Shape::SavePoints.show(&value), b"3600 1 300 100");
        assert_eq!(Shape::SavePoints.parse(b"", &none), Ok(none.clone()));
        for bad in ["3600", "a b", "0 1", "-1 1"] {
            assert!(Shape::SavePoints.parse(bad.as_bytes(), &none).is_err(), "{bad}");
        }
    }
}
