//! Exact operations for examples, and random writes whose feed must rebuild the stored values.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use trefoil_clock::{Dot, Lsn, Origin, Shards, VersionVector};
use trefoil_store::collection::Content;
use trefoil_store::record::Effect;
use trefoil_store::record::codec::decode_version;
use trefoil_store::txn::Foreign;
use trefoil_store::types::Registered;
use trefoil_store::walk::piece;

use super::model::KeyCopy;
use super::{Described, Detail, Operation, describe};
use crate::testing::Server;
use crate::types::{Draw, spec_of};

fn effects(mut record: &[u8]) -> impl Iterator<Item = Effect<'_>> {
    std::iter::from_fn(move || {
        (!record.is_empty()).then(|| Effect::decode(&mut record).expect("an effect"))
    })
}

/// Describes a key's stored value, as a snapshot of the feed does.
fn describe_stored(server: &Server, name: &[u8], out: &mut dyn FnMut(Operation<'_>)) {
    let (keyspace, mut bytes) = (&server.keyspace, Vec::new());
    let mut place = keyspace.has_table(0).then_some(0);
    while let Some(at) = place {
        let taken = piece(keyspace, 0, keyspace.key(name).stripe() as u16, at, Lsn(0), &mut bytes);
        for mut large in taken.large {
            while large.encode_part(&mut bytes) {}
        }
        place = taken.next_place;
    }
    let (mut rest, mut put, mut elements) = (&bytes[..], None, Vec::new());
    while decode_version(&mut rest).is_ok() {
        match Effect::decode(&mut rest).expect("an effect") {
            effect if effect.key() != Some((0, name)) => {}
            Effect::Note(_) => {}
            Effect::Extend { content, .. } => elements.extend(content.elements()),
            effect => put = Some(effect),
        }
    }
    let Some(mut put) = put else { return };
    if let Effect::PutCollection { content, .. } = &mut put {
        elements.splice(..0, content.elements().iter().copied());
        *content = Content::new(content.kind(), &elements).expect("whole elements");
    }
    assert_eq!(describe(&put, keyspace.is_merged(), out), Described::Fully);
}

fn printed(Operation { op, type_name, details }: Operation<'_>) -> String {
    let mut line = type_name.map_or(op.to_string(), |name| format!("{name}:{op}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    for (name, detail) in details {
        let value = match detail {
            Detail::Bytes(bytes) => text(bytes),
            Detail::Number(number) => number.to_string(),
            Detail::List(it) => {
                format!("({})", Vec::from_iter(it.iter().map(|it| text(it))).join(" "))
            }
        };
        write!(line, " {name}={value}").expect("a string takes text");
    }
    line
}

/// Runs a command, and prints its operations.
fn feed_of(server: &mut Server, line: &str) -> String {
    let reply = server.run_words(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    assert!(!reply.starts_with(b"-"), "{line}: {}", reply.escape_ascii());
    let (is_merged, mut lines) = (server.keyspace.is_merged(), Vec::new());
    for effect in server.take_records().iter().flat_map(|record| effects(record)) {
        if describe(&effect, is_merged, &mut |it| lines.push(printed(it))) != Described::Fully {
            lines.push("needs value".into());
        }
    }
    lines.join("; ")
}

fn check(server: &mut Server, cases: &[(&str, &str)]) {
    for (line, expected) in cases {
        assert_eq!(feed_of(server, line), *expected, "{line}");
    }
}

#[test]
fn strings_and_expiry() {
    check(
        &mut Server::new(),
        &[
            ("INCRBY k 7", "string:set value=7"),
            ("SET k v PXAT 2000000000", "string:set value=v expires=2000000000"),
            ("APPEND k w", "string:append value=w"),
            ("SETRANGE k 5 x", "string:setrange index=5 value=x"),
            ("PERSIST k", "persist"),
            ("PEXPIREAT k 3000000000", "expire expires=3000000000"),
            ("DEL k", "del"),
            ("FLUSHDB", ""),
        ],
    );
}

#[test]
fn collections() {
    check(
        &mut Server::new(),
        &[
            ("SADD s a b c", "set:sadd elements=(a b c)"),
            ("SREM s a x b", "set:srem elements=(a b)"),
            ("COPY s s2", "set:replace elements=(c)"),
            ("SREM s c", "del"),
            ("ZADD z 1e-7 a inf b 3.0 c", "zset:zadd elements=(1e-7 a inf b 3 c)"),
            ("ZREM z c", "zset:zrem elements=(c)"),
            ("COPY z z2", "zset:replace elements=(1e-7 a inf b)"),
            ("HSET h a 1 b 2", "hash:hset elements=(a 1 b 2)"),
            (
                "HPEXPIREAT h 2000000000 FIELDS 2 a b",
                "hash:hset elements=(a 1 b 2) expires=2000000000",
            ),
            ("HDEL h a", "hash:hdel elements=(a)"),
            (
                "COPY h h2",
                "hash:replace elements=(b 2); hash:hset elements=(b 2) expires=2000000000",
            ),
            ("RPUSH l a b", "list:rpush elements=(a b)"),
            ("LPUSH l c d", "list:lpush elements=(c d)"),
            ("LINSERT l BEFORE a e", "list:linsert index=2 value=e"),
            ("LSET l -1 f", "list:lset index=4 value=f"),
            ("RPOP l 2", "list:lremove index=3 count=2"),
            ("PEXPIREAT l 2000000000", "expire expires=2000000000"),
            ("COPY l l2", "list:replace elements=(d c e) expires=2000000000"),
        ],
    );
}

#[test]
fn streams() {
    check(
        &mut Server::new(),
        &[
            ("XADD x 1 f v n 5", "stream:xadd id=1-0 elements=(f v n 5)"),
            ("XADD x MAXLEN 1 2 f w", "stream:xadd id=2-0 elements=(f w); stream:xtrim count=1"),
            ("XGROUP CREATE x g 0", ""),
            ("XREADGROUP GROUP g c STREAMS x >", ""),
            ("COPY x x2", "stream:replace elements=(); stream:xadd id=2-0 elements=(f w)"),
            ("XADD x 3 f x", "stream:xadd id=3-0 elements=(f x)"),
            ("XDEL x 2 3", "stream:xdel elements=(2-0 3-0)"),
            ("XGROUP CREATE empty g 0 MKSTREAM", "stream:replace elements=()"),
            ("XADD trimmed MAXLEN 0 1 f v", "stream:replace elements=()"),
        ],
    );
}

#[test]
fn json() {
    let create =
        (r#"JSON.SET j $ {"a":[1],"s":""}"#, r#"ReJSON-RL:replace value={"a":[1],"s":""}"#);
    check(
        &mut Server::new(),
        &[
            create,
            ("JSON.NUMINCRBY j $.a[0] 2", r#"ReJSON-RL:json.set path=$["a"][0] value=3"#),
            (
                "JSON.ARRAPPEND j $.a 4 5",
                r#"ReJSON-RL:json.arrinsert path=$["a"] index=1 elements=(4 5)"#,
            ),
            (r#"JSON.STRAPPEND j $.s "x""#, r#"ReJSON-RL:json.strappend path=$["s"] value="x""#),
            ("JSON.DEL j $.s", r#"ReJSON-RL:json.del path=$["s"]"#),
        ],
    );
    check(&mut Server::in_region(Origin(1)), &[create, ("JSON.DEL j $.s", "needs value")]);
}

#[test]
fn documents() {
    let server = &mut Server::new();
    let created = feed_of(server, "DOC.APPEND d hello");
    assert!(created.starts_with("document:replace value=") && created.contains("hello"));
    let edited = feed_of(server, "DOC.APPEND d world");
    assert!(edited.starts_with("document:doc.apply value=") && !edited.contains("hello"));
    check(server, &[("DOC.VERSION SAVE d v", "")]);
    let copied = feed_of(server, "COPY d d2");
    assert!(copied.contains("helloworld") && !copied.contains("doc.apply"), "{copied}");
    check(server, &[("DOC.COMPACT d", ""), ("DOC.VERSION DELETE d v", "")]);
}

/// Writes of the classic types. `K` is the key, `L` another one, `W` a word and `N` a number.
const WRITES: [&str; 6] = [
    "SET K W,SET K N PX N0,INCR K,APPEND K W,SETRANGE K N W,SETBIT K N 1,GETDEL K",
    "RPUSH K W W,LPUSH K W W,LINSERT K AFTER W W,LSET K N W,LREM K 0 W,LPOP K,RPOP K N,\
     LTRIM K 1 N,LMOVE K L LEFT RIGHT,SORT K ALPHA STORE L",
    "SADD K W W W,SREM K W W,SPOP K,SMOVE K L W,SUNIONSTORE K K L",
    "HSET K W N W N,HDEL K W W,HINCRBY K W N,HPEXPIRE K N0 FIELDS 2 W W,HPERSIST K FIELDS 1 W",
    "ZADD K N W N.5 W,ZINCRBY K 0.N W,ZREM K W,ZPOPMIN K,ZUNIONSTORE K 2 K L",
    "DEL K,RENAME K L,COPY K L REPLACE,PEXPIRE K N00,PEXPIRE K N00,PERSIST K",
];
const SKETCH_WRITES: &str = "PFADD K W N,PFADD K WN,PFMERGE K L,DEL K";
const TYPES: usize = 5 + Registered::ALL.len();

/// Most writes go to a key that is reserved for their type. The last two keys hold sketches.
fn random_write(draw: Draw<'_>) -> String {
    let of = draw(TYPES as u64 + 1) as usize;
    let mut key = || {
        let of = if of < TYPES && draw(12) == 0 { draw(TYPES as u64) } else { of as u64 };
        format!("k{}", 2 * of + draw(2))
    };
    let (key, other) = (key(), key());
    let templates = match of {
        TYPES => SKETCH_WRITES,
        _ if draw(8) == 0 => WRITES[5],
        0..5 => WRITES[of],
        _ => return spec_of(Registered::ALL[of - 5]).sample(&key, &format!("w{}", draw(5)), draw),
    };
    let templates: Vec<_> = templates.split(',').collect();
    let words = templates[draw(templates.len() as u64) as usize].split(' ');
    let fill = |word: &str| match word {
        "K" => key.clone(),
        "L" => other.clone(),
        _ if word.bytes().all(|it| b"WN.05".contains(&it)) => {
            word.replace('W', &format!("w{}", draw(5))).replace('N', &draw(6).to_string())
        }
        _ => word.into(),
    };
    Vec::from_iter(words.map(fill)).join(" ")
}

/// A server with a consumer of its feed.
struct Followed {
    server: Server,
    copies: BTreeMap<Vec<u8>, KeyCopy>,
    /// Local records that the other region has not merged.
    unsent: VecDeque<(Dot, VersionVector, Vec<u8>)>,
}

impl Followed {
    fn new(server: Server) -> Followed {
        Followed { server, copies: BTreeMap::new(), unsent: VecDeque::new() }
    }

    /// Applies the new records, checks the keys that they change, and returns the records.
    fn follow(&mut self, seen: &mut BTreeSet<&'static str>, context: &str) -> Vec<Vec<u8>> {
        let (records, is_merged) = (self.server.take_records(), self.server.keyspace.is_merged());
        let mut needs_values = BTreeMap::new();
        for effect in records.iter().flat_map(|record| effects(record)) {
            let Some((_, key)) = effect.key() else { continue };
            let (copy, mut count) = (self.copies.entry(key.into()).or_default(), 0);
            let needs_value = needs_values.entry(key).or_insert(false);
            let described = describe(&effect, is_merged, &mut |operation| {
                seen.insert(operation.op);
                count += 1;
                copy.apply(operation);
            });
            if described == Described::NeedsValue {
                assert!(is_merged && count == 0, "{context}");
                *needs_value = true;
            }
        }
        for (key, needs_value) in needs_values {
            let mut stored = KeyCopy::default();
            describe_stored(&self.server, key, &mut |operation| stored.apply(operation));
            if needs_value {
                self.copies.insert(key.into(), stored);
            } else {
                assert_eq!(self.copies[key].clone().normalized(), stored.normalized(), "{context}");
            }
        }
        records
    }
}

/// Runs random writes on one or two servers, and returns the names of the operations.
fn run_random_writes(servers: impl Fn() -> Vec<Server>) -> String {
    let mut seen = BTreeSet::new();
    for seed in 0..20 {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let draw: Draw<'_> = &mut |end| random.next_u64() % end;
        let mut all = Vec::from_iter(servers().into_iter().map(Followed::new));
        for step in 0..2_000 {
            all.iter_mut().for_each(|it| it.server.pass_ms(1));
            all.rotate_left(draw(2) as usize);
            let (here, others) = all.split_first_mut().expect("a server");
            let line = random_write(draw);
            let context = format!("seed {seed}, step {step}: {line}");
            here.server.run_words(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
            let records = here.follow(&mut seen, &context);
            let ([other], Some(own)) = (others, here.server.keyspace.standing()) else { continue };
            if let Some(dot) = own.clock.ends().find(|dot| dot.origin == own.origin) {
                here.unsent.extend(records.into_iter().map(|it| (dot, own.clock.clone(), it)));
            }
            if draw(40) == 0 {
                for (dot, clock, effects) in here.unsent.drain(..) {
                    other.server.merge(&Foreign {
                        dot,
                        others: Shards::NONE,
                        clock: &clock,
                        effects: &effects,
                    });
                    other.follow(&mut seen, &format!("a merge after {context}"));
                }
            }
        }
    }
    Vec::from_iter(seen).join(" ")
}

#[test]
fn the_feed_rebuilds_the_data_of_a_single_leader() {
    assert_eq!(
        run_random_writes(|| vec![Server::new()]),
        "append del doc.apply expire hdel hset json.arrinsert json.del json.set json.strappend \
         linsert lpush lremove lset persist pfadd replace rpush sadd set setrange srem xadd xdel \
         xtrim zadd zrem"
    );
}

#[test]
fn the_feed_rebuilds_the_data_of_regions_with_concurrent_writes() {
    assert_eq!(
        run_random_writes(|| [1, 2].map(|origin| Server::in_region(Origin(origin))).into()),
        "del doc.apply expire hdel hset ldel lput persist pfadd replace sadd set setrange srem xadd xdel \
         zadd zrem"
    );
}
