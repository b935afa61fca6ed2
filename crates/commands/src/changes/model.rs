//! A consumer for tests: applies feed operations to plain values, as docs/changes.md defines them.

use std::collections::BTreeMap;

use trefoil_document::LiveDocument;
use trefoil_store::hyperloglog::{Sketch, update_for};

use super::{Detail, Operation};
use crate::testing::Server;

type Bytes = Vec<u8>;

/// The copy of one key.
#[derive(Clone, PartialEq, Default, Debug)]
pub(super) struct Replica {
    /// `None` if the key does not exist.
    type_name: Option<&'static str>,
    expires: Option<u64>,
    /// A string or a JSON text.
    text: Bytes,
    /// The values of a list without positions, or the updates of a document.
    items: Vec<Bytes>,
    /// Members, fields or list positions, each with its value and expiry.
    named: BTreeMap<Bytes, (Bytes, Option<u64>)>,
    entries: BTreeMap<(u64, u64), Vec<Bytes>>,
}

/// The details of an operation. Absent ones are empty.
#[derive(Default)]
struct Fields<'a> {
    value: &'a [u8],
    id: &'a [u8],
    path: &'a [u8],
    elements: &'a [&'a [u8]],
    positions: &'a [&'a [u8]],
    index: usize,
    count: usize,
    expires: Option<u64>,
}

impl<'a> Fields<'a> {
    fn of(operation: Operation<'a>) -> Fields<'a> {
        let mut fields = Fields::default();
        for &detail in operation.details {
            match detail {
                ("value", Detail::Bytes(it)) => fields.value = it,
                ("id", Detail::Bytes(it)) => fields.id = it,
                ("path", Detail::Bytes(it)) => fields.path = it,
                ("elements", Detail::List(it)) => fields.elements = it,
                ("positions", Detail::List(it)) => fields.positions = it,
                ("index", Detail::Number(it)) => fields.index = it as usize,
                ("count", Detail::Number(it)) => fields.count = it as usize,
                ("expires", Detail::Number(it)) => fields.expires = Some(it),
                _ => panic!("undocumented field: {detail:?}"),
            }
        }
        fields
    }

    fn words(&self) -> impl Iterator<Item = Bytes> {
        self.elements.iter().map(|word| word.to_vec())
    }

    fn pairs(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        self.elements.chunks(2).map(|pair| (pair[0].to_vec(), pair[1].to_vec()))
    }
}

impl Replica {
    pub(super) fn apply(&mut self, operation: Operation<'_>) {
        let (op, fields) = (operation.op, Fields::of(operation));
        match (op, operation.type_name) {
            ("del", None) => *self = Replica::default(),
            ("expire" | "persist", None) => self.expires = fields.expires,
            ("set" | "replace", Some(name)) => self.replace(name, &fields),
            (_, Some(name)) => {
                assert_eq!(*self.type_name.get_or_insert(name), name, "{operation:?}");
                self.edit(op, &fields);
                // Like Redis, this forgets the expiry if a collection is empty for a moment.
                let is_collection = ["list", "set", "hash", "zset"].contains(&name);
                if is_collection && self.items.is_empty() && self.named.is_empty() {
                    *self = Replica::default();
                }
            }
            _ => panic!("no type: {operation:?}"),
        }
    }

    fn replace(&mut self, name: &'static str, fields: &Fields<'_>) {
        *self = Replica { type_name: Some(name), expires: fields.expires, ..Replica::default() };
        let fields = &Fields { expires: None, ..*fields };
        match name {
            "string" | "ReJSON-RL" => self.text = fields.value.to_vec(),
            "list" if fields.positions.is_empty() => self.edit("rpush", fields),
            "list" => {
                assert_eq!(fields.positions.len(), fields.elements.len());
                let positions = fields.positions.iter().map(|position| position.to_vec());
                self.named = positions.zip(fields.words().map(|value| (value, None))).collect();
            }
            "set" => self.edit("sadd", fields),
            "hash" => self.edit("hset", fields),
            "zset" => self.edit("zadd", fields),
            "stream" => assert!(fields.elements.is_empty()),
            "document" => self.edit("doc.apply", fields),
            _ => panic!("unknown type {name}"),
        }
    }

    fn edit(&mut self, op: &str, fields: &Fields<'_>) {
        let Fields { value, index, count, expires, .. } = *fields;
        match op {
            "append" => self.text.extend(value),
            "setrange" => {
                self.text.resize(self.text.len().max(index + value.len()), 0);
                self.text[index..][..value.len()].copy_from_slice(value);
            }
            "pfadd" => {
                let sketch = Sketch::parse(&self.text).and_then(Sketch::registers);
                let mut registers = sketch.expect("a sketch");
                registers.extend(fields.elements.iter().copied().map(update_for));
                self.text = registers.encode_canonical();
            }
            "hset" | "lput" => self.named.extend(fields.pairs().map(|(k, v)| (k, (v, expires)))),
            "sadd" => self.named.extend(fields.words().map(|it| (it, (Vec::new(), None)))),
            "zadd" => self.named.extend(fields.pairs().map(|(score, it)| (it, (score, None)))),
            "hdel" | "srem" | "zrem" | "ldel" => {
                fields.words().for_each(|name| _ = self.named.remove(&name));
            }
            "rpush" => self.items.extend(fields.words()),
            "lpush" => fields.words().for_each(|value| self.items.insert(0, value)),
            "linsert" => self.items.insert(index, value.to_vec()),
            "lset" => self.items[index] = value.to_vec(),
            "lremove" => _ = self.items.drain(index..self.items.len().min(index + count)),
            "xadd" => _ = self.entries.insert(id_of(fields.id), fields.words().collect()),
            "xdel" => fields.words().for_each(|id| _ = self.entries.remove(&id_of(&id))),
            "xtrim" => (0..count).for_each(|_| _ = self.entries.pop_first().expect("an entry")),
            "doc.apply" => self.items.push(value.to_vec()),
            "json.set" | "json.strappend" => self.edit_json(op, &[fields.path, value]),
            "json.del" => self.edit_json(op, &[fields.path]),
            "json.arrinsert" => {
                let index = index.to_string();
                self.edit_json(op, &[&[fields.path, index.as_bytes()], fields.elements].concat());
            }
            _ => panic!("undocumented operation {op}"),
        }
    }

    /// Runs the command of the same name on a server that has only the text.
    fn edit_json(&mut self, op: &str, arguments: &[&[u8]]) {
        let mut server = Server::new();
        server.run_words(&[b"JSON.SET", b"k", b"$", &self.text]);
        let reply = server.run_words(&[&[op.as_bytes(), b"k"], arguments].concat());
        assert!(!reply.starts_with(b"-"), "{op}: {}", reply.escape_ascii());
        let reply = server.run_words(&[b"JSON.GET", b"k"]);
        let text = reply.splitn(2, |&byte| byte == b'\n').nth(1).expect("a bulk string");
        self.text = text.trim_ascii_end().to_vec();
    }

    /// Replaces encodings that can differ for equal contents.
    pub(super) fn normalized(mut self) -> Replica {
        if let Ok(registers) = Sketch::parse(&self.text).and_then(Sketch::registers) {
            self.text = registers.encode_canonical();
        }
        if self.type_name == Some("document") {
            let mut live = LiveDocument::new(0);
            self.items.iter().for_each(|update| live.load(update).expect("an update"));
            let texts = ["text", "title"].map(|root| live.text(root).expect("a text"));
            self.items = texts.map(String::into_bytes).into();
        }
        self
    }
}

fn id_of(text: &[u8]) -> (u64, u64) {
    let (ms, seq) = str::from_utf8(text).ok().and_then(|it| it.split_once('-')).expect("an id");
    (ms.parse().expect("a number"), seq.parse().expect("a number"))
}
