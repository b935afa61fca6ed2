//! Numbers, formatted as RedisJSON formats them.

use std::fmt;

/// A JSON number. A float is finite.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Number {
    /// Written without a fraction or an exponent.
    Integer(i64),
    /// Any other number, including an integer beyond 64 signed bits.
    Float(f64),
}

impl Number {
    /// Reads a number in canonical text.
    pub(crate) fn of_text(text: &str) -> Option<Number> {
        let float = || text.parse().ok().filter(|it: &f64| it.is_finite()).map(Number::Float);
        text.parse().ok().map(Number::Integer).or_else(float)
    }

    /// The nearest float.
    #[must_use]
    pub fn to_float(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Float(float) => float,
        }
    }
}

/// A float has the shortest digits that identify it, and always a fraction or an exponent.
impl fmt::Display for Number {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Number::Integer(integer) => out.write_str(itoa::Buffer::new().format(integer)),
            Number::Float(float) => out.write_str(ryu::Buffer::new().format_finite(float)),
        }
    }
}
