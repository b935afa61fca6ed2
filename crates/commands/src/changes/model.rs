//! A consumer for unit tests and the simulator: applies feed operations to plain values, as
//! docs/changes.md defines them.

use std::collections::BTreeMap;

use trefoil_clock::{Hlc, Lsn};
use trefoil_document::LiveDocument;
use trefoil_store::hyperloglog::{Sketch, update_for};
use trefoil_store::txn::{Txn, Writer};
use trefoil_store::{KeyHasher, Keyspace, Sequencer};
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};
use trefoil_wire::{Args, Span};

use super::{Detail, Operation};
use crate::{Call, Hold, families};

type Bytes = Vec<u8>;

/// The copy of one key.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct KeyCopy {
    /// `None` if the key does not exist.
    type_name: Option<String>,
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
    fn of(details: &[(&str, Detail<'a>)]) -> Fields<'a> {
        let mut fields = Fields::default();
        for &detail in details {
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

impl KeyCopy {
    /// Applies an operation.
    pub fn apply(&mut self, Operation { op, type_name, details }: Operation<'_>) {
        self.apply_event(op, type_name, details);
    }

    /// Applies an operation that was decoded from a reply.
    ///
    /// # Panics
    /// If it is undocumented, or does not fit the value.
    pub fn apply_event(
        &mut self,
        op: &str,
        type_name: Option<&str>,
        details: &[(&str, Detail<'_>)],
    ) {
        let fields = Fields::of(details);
        match (op, type_name) {
            ("del", None) => *self = KeyCopy::default(),
            ("expire" | "persist", None) => self.expires = fields.expires,
            ("set" | "replace", Some(name)) => self.replace(name, &fields),
            (_, Some(name)) => {
                assert_eq!(self.type_name.get_or_insert_with(|| name.into()), name, "{op}");
                self.edit(op, &fields);
                // Like Redis, this forgets the expiry if a collection is empty for a moment.
                let is_collection = ["list", "set", "hash", "zset"].contains(&name);
                if is_collection && self.items.is_empty() && self.named.is_empty() {
                    *self = KeyCopy::default();
                }
            }
            _ => panic!("{op} has no type"),
        }
    }

    fn replace(&mut self, name: &str, fields: &Fields<'_>) {
        *self =
            KeyCopy { type_name: Some(name.into()), expires: fields.expires, ..KeyCopy::default() };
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

    /// Runs the command of the same name on a keyspace that has only the text.
    fn edit_json(&mut self, op: &str, arguments: &[&[u8]]) {
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc(0));
        let keyspace = Keyspace::new(KeyHasher::new(0), sequencer, 1);
        run(&keyspace, "json.set", &[b"$", &self.text]);
        run(&keyspace, op, arguments);
        let reply = run(&keyspace, "json.get", &[]);
        let text = reply.splitn(2, |&byte| byte == b'\n').nth(1).expect("a bulk string");
        self.text = text.trim_ascii_end().to_vec();
    }

    /// The values of a list, in order.
    pub fn values(&self) -> impl Iterator<Item = &[u8]> {
        self.items.iter().chain(self.named.values().map(|(value, _)| value)).map(Vec::as_slice)
    }

    /// Replaces encodings that can differ for equal contents.
    ///
    /// # Panics
    /// If a document has a malformed update.
    #[must_use]
    pub fn normalized(mut self) -> KeyCopy {
        if let Ok(registers) = Sketch::parse(&self.text).and_then(Sketch::registers) {
            self.text = registers.encode_canonical();
        }
        if self.type_name.as_deref() == Some("document") {
            let mut live = LiveDocument::new(0);
            self.items.iter().for_each(|update| live.load(update).expect("an update"));
            let texts = ["text", "title"].map(|root| live.text(root).expect("a text"));
            self.items = texts.map(String::into_bytes).into();
        }
        self
    }
}

/// Runs a command on the keyspace's only key, and returns the reply.
fn run(keyspace: &Keyspace, name: &str, arguments: &[&[u8]]) -> Bytes {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for word in [name.as_bytes(), b"k"].iter().chain(arguments) {
        spans.push(Span { start: bytes.len() as u32, len: word.len() as u32 });
        bytes.extend_from_slice(word);
    }
    let command = families::all().find(|it| it.spec.name.eq_ignore_ascii_case(name));
    let (mut writer, mut reply) = (Writer::new(0, 1), ReplyBuf::new());
    let mut txn = Txn::single(keyspace, &mut writer, 0, &keyspace.key(b"k"));
    let result = (command.expect("a command").run)(&mut Call {
        args: Args::new(&bytes, &spans),
        txn: &mut txn,
        out: Reply::new(&mut reply, Protocol::Resp2),
        db: 0,
        string_len_max: 512 << 20,
        hold: Hold::Long,
        first_key: None,
        is_in_script: false,
        wait: None,
    });
    assert!(result.is_ok(), "{name}: {result:?}");
    txn.commit();
    reply.into_bytes()
}

fn id_of(text: &[u8]) -> (u64, u64) {
    let (ms, seq) = str::from_utf8(text).ok().and_then(|it| it.split_once('-')).expect("an id");
    (ms.parse().expect("a number"), seq.parse().expect("a number"))
}
