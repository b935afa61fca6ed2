//! Builds replies of named fields: a map in RESP3, a flat array in RESP2.

use trefoil_wire::resp::Reply;
use trefoil_wire::resp::client::Value as Decoded;

/// Named values, in order.
#[derive(Default)]
pub(super) struct Fields(Vec<(&'static str, Value)>);

enum Value {
    Text(Vec<u8>),
    Number(u64),
    Flag(bool),
    List(Vec<String>),
    Map(Fields),
    Maps(Vec<Fields>),
    Unknown,
}

impl Fields {
    pub(super) fn text(&mut self, name: &'static str, text: impl Into<Vec<u8>>) {
        self.0.push((name, Value::Text(text.into())));
    }

    pub(super) fn number(&mut self, name: &'static str, number: u64) {
        self.0.push((name, Value::Number(number)));
    }

    /// Adds a number, or nil if it is unknown.
    pub(super) fn optional(&mut self, name: &'static str, number: Option<u64>) {
        self.0.push((name, number.map_or(Value::Unknown, Value::Number)));
    }

    pub(super) fn flag(&mut self, name: &'static str, flag: bool) {
        self.0.push((name, Value::Flag(flag)));
    }

    pub(super) fn list(&mut self, name: &'static str, texts: Vec<String>) {
        self.0.push((name, Value::List(texts)));
    }

    /// A nested map, or nil.
    pub(super) fn map(&mut self, name: &'static str, map: Option<Fields>) {
        self.0.push((name, map.map_or(Value::Unknown, Value::Map)));
    }

    /// Adds an array of maps.
    pub(super) fn maps(&mut self, name: &'static str, maps: Vec<Fields>) {
        self.0.push((name, Value::Maps(maps)));
    }

    /// The map as a client would decode it in RESP3.
    pub(super) fn into_decoded(self) -> Decoded {
        let decode = |value| match value {
            Value::Text(text) => Decoded::Bulk(text),
            Value::Number(number) => Decoded::Integer(number.cast_signed()),
            Value::Flag(flag) => Decoded::Boolean(flag),
            Value::List(texts) => Decoded::Array(texts.iter().map(Decoded::bulk).collect()),
            Value::Map(map) => map.into_decoded(),
            Value::Maps(maps) => {
                Decoded::Array(maps.into_iter().map(Fields::into_decoded).collect())
            }
            Value::Unknown => Decoded::Null,
        };
        Decoded::Map(
            self.0.into_iter().map(|(name, it)| (Decoded::bulk(name), decode(it))).collect(),
        )
    }

    /// Writes the map.
    pub(super) fn write(&self, reply: &mut Reply<'_>) {
        reply.map(self.0.len());
        for (name, value) in &self.0 {
            reply.bulk(name.as_bytes());
            match value {
                Value::Text(text) => reply.bulk(text),
                Value::Number(number) => reply.integer(number.cast_signed()),
                Value::Flag(flag) => reply.boolean(*flag),
                Value::List(texts) => write_texts(reply, texts),
                Value::Map(map) => map.write(reply),
                Value::Maps(maps) => write_all(reply, maps),
                Value::Unknown => reply.null(),
            }
        }
    }
}

/// Writes the result of [`Fields::into_decoded`].
pub(super) fn write_decoded(reply: &mut Reply<'_>, value: &Decoded) {
    match value {
        Decoded::Bulk(text) => reply.bulk(text),
        Decoded::Integer(number) => reply.integer(*number),
        Decoded::Boolean(flag) => reply.boolean(*flag),
        Decoded::Array(values) if values.is_empty() => reply.empty_array(),
        Decoded::Array(values) => {
            reply.array(values.len());
            values.iter().for_each(|it| write_decoded(reply, it));
        }
        Decoded::Map(pairs) => {
            reply.map(pairs.len());
            pairs.iter().flat_map(|it| [&it.0, &it.1]).for_each(|it| write_decoded(reply, it));
        }
        _ => reply.null(),
    }
}

fn write_texts(reply: &mut Reply<'_>, texts: &[String]) {
    if texts.is_empty() {
        return reply.empty_array();
    }
    reply.array(texts.len());
    for text in texts {
        reply.bulk(text.as_bytes());
    }
}

/// Writes an array of maps.
pub(super) fn write_all(reply: &mut Reply<'_>, maps: &[Fields]) {
    if maps.is_empty() {
        return reply.empty_array();
    }
    reply.array(maps.len());
    for map in maps {
        map.write(reply);
    }
}
