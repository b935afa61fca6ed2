//! PostgreSQL's types, their representation in SQLite, and their text and binary formats.
//!
//! Booleans and LSNs are stored as integers. Intervals and timestamps are stored as seconds in
//! floating point, so that SQLite's arithmetic and comparisons apply to all of them.

use pgwire::api::Type as PgType;
use rusqlite::types::{Value, ValueRef};

use crate::error::{Error, Result, code, quoted};

/// PostgreSQL counts binary timestamps from 2000-01-01.
const POSTGRES_EPOCH_MICROS: i64 = 946_684_800_000_000;
const DAY_SECONDS: f64 = 86_400.0;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Type {
    Bool,
    Int,
    Float,
    Text,
    Lsn,
    Interval,
    Timestamp,
}

impl Type {
    /// The type that a cast names.
    pub(crate) fn named(name: &str) -> Option<Type> {
        Some(match name {
            "bool" | "boolean" => Type::Bool,
            "smallint" | "int" | "integer" | "bigint" | "int2" | "int4" | "int8" => Type::Int,
            "real" | "float" | "float4" | "float8" | "numeric" | "decimal" => Type::Float,
            "text" | "varchar" | "name" | "inet" => Type::Text,
            "pg_lsn" => Type::Lsn,
            "interval" => Type::Interval,
            "timestamp" | "timestamptz" => Type::Timestamp,
            _ => return None,
        })
    }

    pub(crate) fn of_oid(oid: u32) -> Option<Type> {
        Type::named(PgType::from_oid(oid)?.name())
    }

    pub(crate) fn postgres(self) -> PgType {
        match self {
            Type::Bool => PgType::BOOL,
            Type::Int => PgType::INT8,
            Type::Float => PgType::FLOAT8,
            Type::Text => PgType::TEXT,
            Type::Lsn => PgType::PG_LSN,
            Type::Interval => PgType::INTERVAL,
            Type::Timestamp => PgType::TIMESTAMPTZ,
        }
    }

    /// Reads PostgreSQL's text format.
    pub(crate) fn parse(self, text: &str) -> Result<Value> {
        let word = text.trim().to_ascii_lowercase();
        let real = |number: Option<f64>| number.filter(|it| it.is_finite()).map(Value::Real);
        let value = match self {
            Type::Text => Some(Value::Text(text.to_owned())),
            Type::Bool => match word.as_str() {
                "t" | "true" | "on" | "yes" | "1" => Some(Value::Integer(1)),
                "f" | "false" | "off" | "no" | "0" => Some(Value::Integer(0)),
                _ => None,
            },
            Type::Int => word.parse().ok().map(Value::Integer),
            Type::Float => real(word.parse().ok()),
            Type::Lsn => parse_lsn(&word).map(Value::Integer),
            Type::Interval => real(parse_interval(&word)),
            Type::Timestamp => real(parse_timestamp(&word)),
        };
        value.ok_or_else(|| {
            let message = format!("invalid input for type {self}: {}", quoted(text));
            Error::new(code::INVALID_VALUE, message)
        })
    }

    /// Writes PostgreSQL's text format. The value must not be NULL.
    pub(crate) fn format(self, value: ValueRef<'_>) -> Result<String> {
        Ok(match (self, value) {
            (_, ValueRef::Text(text)) => String::from_utf8_lossy(text).into_owned(),
            (Type::Bool, ValueRef::Integer(flag)) => if flag == 0 { "f" } else { "t" }.into(),
            (Type::Int, ValueRef::Integer(number)) => number.to_string(),
            (Type::Lsn, ValueRef::Integer(lsn @ 0..)) => {
                format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)
            }
            (Type::Float, _) => self.float(value)?.to_string(),
            (Type::Interval, _) => format_interval(self.micros(value)?),
            (Type::Timestamp, _) => {
                let time = jiff::Timestamp::from_microsecond(self.micros(value)?);
                let time = time.map_err(|_| self.out_of_range())?;
                time.strftime("%Y-%m-%d %H:%M:%S%.f+00").to_string()
            }
            _ => return Err(self.out_of_range()),
        })
    }

    /// Writes PostgreSQL's binary format. The value must not be NULL.
    pub(crate) fn encode(self, value: ValueRef<'_>) -> Result<Vec<u8>> {
        Ok(match (self, value) {
            (Type::Text, ValueRef::Text(text)) => text.to_vec(),
            (Type::Bool, ValueRef::Integer(flag)) => vec![u8::from(flag != 0)],
            (Type::Int, ValueRef::Integer(number))
            | (Type::Lsn, ValueRef::Integer(number @ 0..)) => number.to_be_bytes().into(),
            (Type::Float, _) => self.float(value)?.to_be_bytes().into(),
            // Microseconds, then zero days and months.
            (Type::Interval, _) => [self.micros(value)?.to_be_bytes(), [0; 8]].concat(),
            (Type::Timestamp, _) => {
                (self.micros(value)? - POSTGRES_EPOCH_MICROS).to_be_bytes().into()
            }
            _ => return Err(self.out_of_range()),
        })
    }

    /// Reads PostgreSQL's binary format. Numbers may have any of PostgreSQL's widths.
    pub(crate) fn decode(self, bytes: &[u8]) -> Result<Value> {
        let seconds = |micros: i64| micros as f64 / 1e6;
        Ok(match (self, bytes.len()) {
            (Type::Text, _) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
            (Type::Bool, 1) => Value::Integer((bytes[0] != 0).into()),
            (Type::Int, 2 | 4 | 8) | (Type::Lsn, 8) => Value::Integer(signed(bytes)),
            (Type::Float, 4) => Value::Real(f32::from_bits(signed(bytes) as u32).into()),
            (Type::Float, 8) => Value::Real(f64::from_bits(signed(bytes).cast_unsigned())),
            (Type::Timestamp, 8) => {
                Value::Real(seconds(signed(bytes).saturating_add(POSTGRES_EPOCH_MICROS)))
            }
            (Type::Interval, 16) => {
                let days = signed(&bytes[8..12]) + 30 * signed(&bytes[12..]);
                Value::Real(seconds(signed(&bytes[..8])) + days as f64 * DAY_SECONDS)
            }
            _ => {
                let message = format!("invalid binary value for type {self}");
                return Err(Error::new(code::INVALID_VALUE, message));
            }
        })
    }

    /// Whether [`Type::cast`] converts from this type to `to`.
    pub(crate) fn casts_to(self, to: Type) -> bool {
        use Type::{Bool, Float, Int, Text};
        matches!((self, to), (Text, _) | (_, Text) | (Bool | Float, Int) | (Int, Bool | Float))
    }

    pub(crate) fn cast(self, value: ValueRef<'_>, to: Type) -> Result<Value> {
        match (value, to) {
            (ValueRef::Null, _) => Ok(Value::Null),
            (ValueRef::Integer(flag), Type::Text) if self == Type::Bool => {
                Ok(Value::Text((flag != 0).to_string()))
            }
            (ValueRef::Integer(number), Type::Bool) => Ok(Value::Integer((number != 0).into())),
            (ValueRef::Integer(number), Type::Int) => Ok(Value::Integer(number)),
            (ValueRef::Real(number), Type::Int) => to.whole(number).map(Value::Integer),
            _ => to.parse(&self.format(value)?),
        }
    }

    fn float(self, value: ValueRef<'_>) -> Result<f64> {
        match value {
            ValueRef::Integer(number) => Ok(number as f64),
            ValueRef::Real(number) if number.is_finite() => Ok(number),
            _ => Err(self.out_of_range()),
        }
    }

    fn micros(self, value: ValueRef<'_>) -> Result<i64> {
        self.whole(self.float(value)? * 1e6)
    }

    fn whole(self, number: f64) -> Result<i64> {
        if number.abs() < 9e18 { Ok(number.round() as i64) } else { Err(self.out_of_range()) }
    }

    fn out_of_range(self) -> Error {
        Error::new(code::OUT_OF_RANGE, format!("value out of range for type {self}"))
    }
}

impl std::fmt::Display for Type {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.postgres().name())
    }
}

/// A big-endian two's complement number of 1 to 8 bytes.
fn signed(bytes: &[u8]) -> i64 {
    let sign = -i64::from(bytes[0] >> 7);
    bytes.iter().fold(sign, |number, &byte| number << 8 | i64::from(byte))
}

fn parse_lsn(text: &str) -> Option<i64> {
    let (high, low) = text.split_once('/')?;
    let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
    i64::try_from(half(high)? << 32 | half(low)?).ok()
}

/// A time without an offset is in UTC.
fn parse_timestamp(text: &str) -> Option<f64> {
    let time = text.parse::<jiff::Timestamp>().or_else(|_| format!("{text}Z").parse());
    Some(time.ok()?.as_microsecond() as f64 / 1e6)
}

/// Reads a sum of quantities such as `1 min 30s` or `2 days 00:00:01.5`, in seconds.
fn parse_interval(mut rest: &str) -> Option<f64> {
    let mut total = None;
    while !rest.is_empty() {
        let end = rest.find(|c: char| c.is_alphabetic() || c == ' ').unwrap_or(rest.len());
        let (number, after) = (&rest[..end], rest[end..].trim_start());
        let end = after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len());
        let seconds = match (number.contains(':'), &after[..end]) {
            (true, "") => parse_clock(number)?,
            (_, unit) => number.parse::<f64>().ok()? * unit_seconds(unit)?,
        };
        *total.get_or_insert(0.0) += seconds;
        rest = after[end..].trim_start();
    }
    total
}

fn parse_clock(text: &str) -> Option<f64> {
    let (sign, digits) = text.strip_prefix('-').map_or((1.0, text), |digits| (-1.0, digits));
    let parts = digits.splitn(3, ':').zip([3_600.0, 60.0, 1.0]);
    parts.map(|(part, unit)| Some(sign * part.parse::<f64>().ok()? * unit)).sum()
}

fn unit_seconds(unit: &str) -> Option<f64> {
    Some(match unit {
        "us" | "microsecond" | "microseconds" => 1e-6,
        "ms" | "millisecond" | "milliseconds" => 1e-3,
        "" | "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
        "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
        "h" | "hour" | "hours" => 3_600.0,
        "d" | "day" | "days" => DAY_SECONDS,
        _ => return None,
    })
}

fn format_interval(micros: i64) -> String {
    let sign = if micros < 0 { "-" } else { "" };
    let (seconds, fraction) = (micros.abs() / 1_000_000, micros.abs() % 1_000_000);
    let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
    let fraction = format!(".{fraction:06}");
    let fraction = fraction.trim_end_matches(['0', '.']);
    format!("{sign}{hours:02}:{minutes:02}:{:02}{fraction}", seconds % 60)
}
