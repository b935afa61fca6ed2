//! `/api/keys` lists keys by prefix, and `/api/key` shows one key on each of its replicas.

use hyper::StatusCode;
use serde::Serialize;
use trefoil_status::cluster::Node as Member;
use trefoil_status::key::{
    Excerpt, KeyRef, KeyView, escape, is_lagging, replicas, staleness, unescape,
};
use trefoil_status::record::Record;
use trefoil_store::record::codec::TABLES;
use trefoil_store::walk::shard_of_cursor;
use trefoil_wire::refusal::Code;
use trefoil_wire::resp::client::Value;

use super::cluster::Session;
use super::{Cluster, Failure, parameters};
use crate::http::message::{Request, Response, json};

/// A page ends once it has this many keys, or after this many calls of INSPECT SCAN.
const PAGE_KEYS_MIN: usize = 50;
const CALLS_MAX: usize = 40;

#[derive(Serialize)]
struct Page {
    keys: Vec<Listed>,
    /// Where the next page starts, or `None` after the last one. A page can be short or empty.
    cursor: Option<String>,
    sources: Vec<Source>,
}

/// A node whose keys are on a page.
#[derive(Serialize)]
struct Source {
    name: String,
    /// Why it may lack keys that other nodes have.
    stale: Option<String>,
}

#[derive(Serialize)]
struct Listed {
    name: Excerpt,
    #[serde(rename = "type")]
    kind: String,
    /// The bytes of a name that is cut, its escaped end, and what `/api/key` takes in its place.
    length: Option<u64>,
    end: Option<String>,
    r#ref: Option<String>,
}

impl Listed {
    fn decode(row: Record<'_>) -> Listed {
        Listed {
            name: Excerpt::of_field(row, "name").unwrap_or_default(),
            kind: row.text("type"),
            length: row.number("length"),
            end: row.get("end").and_then(Value::as_bytes).map(escape),
            r#ref: row.said("ref"),
        }
    }
}

/// A position in the cluster's keys. It is written as `SHARD-SCAN`, and is valid on any replica.
#[derive(Clone, Copy)]
struct Cursor {
    /// Shards with a lower number are done. It stays 0 without shards.
    shard: u64,
    scan: u64,
}

impl Cursor {
    fn parse(text: &str) -> Option<Cursor> {
        let (shard, scan) = text.split_once('-')?;
        Some(Cursor { shard: shard.parse().ok()?, scan: scan.parse().ok()? })
    }
}

pub(in crate::http) fn key(request: &Request, cluster: &Cluster<'_>) -> Result<Response, Failure> {
    let [name, reference, db] = parameters(request, ["name", "ref", "db"])?;
    let db = database(db)?;
    let name = match (name, reference) {
        (Some(name), None) => unescape(&name),
        (None, Some(reference)) => whole_name(cluster, db, &reference)?,
        _ => return Err(Failure::BadRequest("Give either the parameter name or ref.".into())),
    };
    let view = KeyView::collect(cluster.status, db, &name, &|requests| cluster.ask_each(requests));
    Ok(json(StatusCode::OK, &view.map_err(Failure::Node)?))
}

/// The name that a list has replaced with a reference.
fn whole_name(cluster: &Cluster<'_>, db: u8, reference: &str) -> Result<Vec<u8>, Failure> {
    KeyRef::parse(reference).ok_or_else(|| Failure::BadRequest("The ref is invalid.".into()))?;
    let db = db.to_string();
    let words = [b"INSPECT", &b"NAME"[..], db.as_bytes(), reference.as_bytes()];
    let replies = cluster.ask(&cluster.data_nodes(), &words);
    if let Some(name) = replies.iter().flatten().find_map(Value::as_bytes) {
        return Ok(name.into());
    }
    let errors = replies.into_iter().filter_map(Result::err);
    Err(errors.max_by_key(|it| Code::NoPerm.begins(it)).map_or_else(
        || Failure::NotFound("This link no longer leads to a key. List the keys again.".into()),
        Failure::Node,
    ))
}

pub(in crate::http) fn keys(request: &Request, cluster: &Cluster<'_>) -> Result<Response, Failure> {
    let [prefix, db, cursor] = parameters(request, ["prefix", "db", "cursor"])?;
    let (prefix, db) = (unescape(&prefix.unwrap_or_default()), database(db)?.to_string());
    let start = Cursor::parse(cursor.as_deref().unwrap_or("0-0"));
    let start = start.ok_or_else(|| Failure::BadRequest("The cursor is invalid.".into()))?;
    let (mut keys, mut next) = (Vec::new(), resume(cluster, start));
    let mut sessions: Vec<(&Member, Session)> = Vec::new();
    for _ in 0..CALLS_MAX {
        let Some(cursor) = next.filter(|_| keys.len() < PAGE_KEYS_MIN) else { break };
        let at = open_source(cluster, cursor, &mut sessions)?;
        let (member, session) = &mut sessions[at];
        let (member, scan) = (*member, cursor.scan.to_string());
        let words = [b"INSPECT", &b"SCAN"[..], db.as_bytes(), scan.as_bytes(), &prefix];
        let reply = session.call(&words).map_err(Failure::Node)?;
        let reply = Record::new(&reply);
        keys.extend(reply.records("keys").into_iter().map(Listed::decode));
        next =
            match reply.number("cursor").ok_or_else(|| unanswered(member, "a malformed reply"))? {
                0 if cluster.status.sharding.is_none() => None,
                0 => resume(cluster, Cursor { shard: cursor.shard + 1, scan: 0 }),
                scan => Some(Cursor { scan, ..cursor }),
            };
    }
    let cursor = next.map(|Cursor { shard, scan }| format!("{shard}-{scan}"));
    let source = |(member, _): &(&Member, _)| Source {
        name: member.display_name.clone(),
        stale: staleness(cluster.status, member),
    };
    Ok(json(StatusCode::OK, &Page { keys, cursor, sources: sessions.iter().map(source).collect() }))
}

fn database(text: Option<String>) -> Result<u8, Failure> {
    let db = text.map_or(Some(0), |it| it.parse().ok()).filter(|db| *db < TABLES);
    db.ok_or_else(|| Failure::BadRequest(format!("db must be from 0 to {}.", TABLES - 1)))
}

fn unanswered(member: &Member, why: &str) -> Failure {
    Failure::Node(format!("Cannot list the keys of {}: {why}", member.display_name))
}

/// The cursor itself, or the start of the next shard that has slots. `None` after the last one.
fn resume(cluster: &Cluster<'_>, cursor: Cursor) -> Option<Cursor> {
    let Some(sharding) = &cluster.status.sharding else { return Some(cursor) };
    let owners = sharding.shards.iter().filter(|it| it.slot_count > 0).map(|it| it.shard);
    let shard = owners.filter(|shard| *shard >= cursor.shard).min()?;
    Some(if shard == cursor.shard { cursor } else { Cursor { shard, scan: 0 } })
}

/// Opens a session on the most current node that has the keys at a cursor, unless `sessions` has
/// one, and returns its index. If that node fails, this one steps in if it has the keys.
fn open_source<'a>(
    cluster: &Cluster<'a>,
    cursor: Cursor,
    sessions: &mut Vec<(&'a Member, Session)>,
) -> Result<usize, Failure> {
    let partition = shard_of_cursor(cursor.scan).0.into();
    let members = replicas(cluster.status, Some(cursor.shard), Some(partition));
    let own = members.iter().copied().find(|it| cluster.is_own(it));
    let best = members.into_iter().min_by_key(|it| {
        let is_own = cluster.is_own(it);
        let is_stale = staleness(cluster.status, it).is_some();
        (!is_own && cluster.address(it).is_err(), is_lagging(it), !it.leads(), is_stale, !is_own)
    });
    let mut failure = Failure::Node("Some keys are on no node of the cluster.".into());
    for member in best.into_iter().chain(own) {
        if let Some(at) = sessions.iter().position(|(it, _)| it.node == member.node) {
            return Ok(at);
        }
        match cluster.open(member) {
            Ok(session) => {
                sessions.push((member, session));
                return Ok(sessions.len() - 1);
            }
            Err(why) => failure = unanswered(member, &why),
        }
    }
    Err(failure)
}
