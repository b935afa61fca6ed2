//! Builders of RESP replies for tests.

use trefoil_wire::resp::client::Value;

/// A map with string keys.
pub(super) fn map<const N: usize>(pairs: [(&str, Value); N]) -> Value {
    Value::Map(pairs.into_iter().map(|(name, value)| (Value::bulk(name), value)).collect())
}

/// A bulk string.
pub(super) fn text(text: &str) -> Value {
    Value::bulk(text)
}

/// An integer.
pub(super) fn number(number: i64) -> Value {
    Value::Integer(number)
}

/// An array of bulk strings.
pub(super) fn texts<const N: usize>(texts: [&str; N]) -> Value {
    Value::Array(texts.into_iter().map(Value::bulk).collect())
}

/// A full node id: `digits`, padded with zeros.
pub(super) fn name(digits: &str) -> String {
    format!("{digits}{}", "0".repeat(32 - digits.len()))
}
