//! Decodes a reply into any struct that derives `Deserialize` with `#[serde(default)]`.
//!
//! The rules are those of [`Record`], so that nodes of other releases can send more or less: an
//! unknown field is ignored, and a value of the wrong kind is the default. Nil, an empty text and
//! -1 are `None`.

use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use trefoil_clock::SortedMap;
use trefoil_wire::resp::client::Value;

use crate::record::{Record, flag, number, text};

pub(crate) fn decode<T: DeserializeOwned + Default>(value: &Value) -> T {
    T::deserialize(Lenient(value)).unwrap_or_default()
}

struct Lenient<'v>(&'v Value);

impl IntoDeserializer<'_> for Lenient<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Lenient<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(flag(self.0))
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(number(self.0).unwrap_or(0))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(text(self.0).unwrap_or_default())
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(self.0.as_bytes().unwrap_or_default())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if *self.0 == Value::Null || matches!(text(self.0).as_deref(), Some("" | "-1")) {
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let elements = self.0.as_elements().unwrap_or_default();
        visitor.visit_seq(SeqDeserializer::new(elements.iter().map(Lenient)))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // The first of two equal names counts. In INFO, a region's name can repeat a field's.
        let fields = Record::new(self.0).fields().into_iter().rev();
        let mut distinct = SortedMap::new();
        distinct.extend(fields.map(|(name, value)| (name, Lenient(value))));
        visitor.visit_map(MapDeserializer::new(distinct.into_iter()))
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 f32 f64 char str byte_buf unit unit_struct newtype_struct
        tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(serde::Deserialize, Default, PartialEq, Debug)]
    #[serde(default)]
    struct Row {
        count: u64,
        age: Option<u64>,
        name: String,
        tags: Vec<String>,
        missing: bool,
    }

    #[test]
    fn odd_fields_do_not_spoil_the_others() {
        let words = ["count", "7", "count", "8", "age", "-1", "tags", "x", "new", "y", "name", "n"];
        let row: Row = decode(&Value::Array(words.map(Value::bulk).into()));
        assert_eq!(row, Row { count: 7, name: "n".into(), ..Row::default() });
        assert_eq!(decode::<Row>(&Value::Integer(1)), Row::default());
    }
}
