//! Reads replies of named values: a map in RESP3, or alternating names and values in RESP2.
//!
//! A field that is missing or of another kind reads as empty, because other releases may send less.

use trefoil_wire::resp::client::Value;

/// A reply of named values.
#[derive(Clone, Copy)]
pub struct Record<'v>(&'v Value);

impl<'v> Record<'v> {
    /// Wraps a reply.
    pub fn new(value: &'v Value) -> Record<'v> {
        Record(value)
    }

    /// The names and values, in order.
    pub fn fields(self) -> Vec<(String, &'v Value)> {
        match self.0 {
            Value::Map(pairs) => {
                pairs.iter().filter_map(|(name, it)| Some((text(name)?, it))).collect()
            }
            other => {
                let elements = other.as_elements().unwrap_or_default();
                let (pairs, _) = elements.as_chunks::<2>();
                pairs.iter().filter_map(|[name, it]| Some((text(name)?, it))).collect()
            }
        }
    }

    /// The first value with this name.
    pub fn get(self, wanted: &str) -> Option<&'v Value> {
        let is_it = |name: &Value| name.as_bytes() == Some(wanted.as_bytes());
        match self.0 {
            Value::Map(pairs) => pairs.iter().find(|(name, _)| is_it(name)).map(|(_, value)| value),
            other => {
                let (pairs, _) = other.as_elements()?.as_chunks::<2>();
                pairs.iter().find(|[name, _]| is_it(name)).map(|[_, value]| value)
            }
        }
    }

    /// The named value as text, or an empty string if it is missing.
    pub fn text(self, name: &str) -> String {
        self.get(name).and_then(text).unwrap_or_default()
    }

    /// A text, unless it is empty.
    pub fn said(self, name: &str) -> Option<String> {
        self.get(name).and_then(text).filter(|text| !text.is_empty())
    }

    /// A number that is not negative.
    pub fn number(self, name: &str) -> Option<u64> {
        self.get(name).and_then(number)
    }

    /// False if it is not there.
    pub fn flag(self, name: &str) -> bool {
        self.get(name).is_some_and(flag)
    }

    /// An array of texts.
    pub fn texts(self, name: &str) -> Vec<String> {
        let elements = self.get(name).and_then(Value::as_elements).unwrap_or_default();
        elements.iter().filter_map(text).collect()
    }

    /// An array of named values.
    pub fn records(self, name: &str) -> Vec<Record<'v>> {
        self.get(name).map(rows).unwrap_or_default()
    }
}

/// Wraps each element of an array as a record.
pub fn rows(value: &Value) -> Vec<Record<'_>> {
    value.as_elements().unwrap_or_default().iter().map(Record).collect()
}

pub(crate) fn number(value: &Value) -> Option<u64> {
    text(value)?.parse().ok()
}

pub(crate) fn flag(value: &Value) -> bool {
    *value == Value::Boolean(true) || value.as_integer().is_some_and(|number| number != 0)
}

/// Converts a string, integer or boolean to text.
pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::Integer(number) => Some(number.to_string()),
        Value::Boolean(flag) => Some(if *flag { "yes" } else { "no" }.to_owned()),
        other => other.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resp2_and_resp3_carry_the_same_fields() {
        let pairs =
            || [(Value::bulk("n"), Value::Integer(7)), (Value::bulk("t"), Value::bulk("x"))];
        let map = Value::Map(pairs().into());
        let flat =
            Value::Array(pairs().into_iter().flat_map(|(name, value)| [name, value]).collect());
        for value in [map, flat] {
            let record = Record::new(&value);
            assert_eq!((record.number("n"), record.text("t")), (Some(7), "x".into()));
            assert_eq!((record.number("t"), record.text("no")), (None, String::new()));
            assert!(record.flag("n") && !record.flag("no") && record.records("t").is_empty());
            assert_eq!(record.fields().len(), 2);
        }
    }
}
