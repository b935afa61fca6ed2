//! `/api/keys` lists keys by prefix, and `/api/key` shows one key on each of its replicas.

use hyper::StatusCode;
use serde::Serialize;
use trefoil_status::cluster::Node as Member;
use trefoil_status::key::{Excerpt, KeyView, replicas, unescape};
use trefoil_status::record::Record;
use trefoil_store::record::codec::TABLES;
use trefoil_store::walk::shard_of_cursor;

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
}

#[derive(Serialize)]
struct Listed {
    name: Excerpt,
    #[serde(rename = "type")]
    kind: String,
}

/// A position in the cluster's keys. It is written as `SHARD-SCAN`.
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
    let [name, db] = parameters(request, ["name", "db"])?;
    let name = name.ok_or_else(|| Failure::BadRequest("The parameter name is missing.".into()))?;
    let (name, db) = (unescape(&name), database(db)?);
    let number = db.to_string();
    let words = [b"INSPECT", &b"KEY"[..], number.as_bytes(), &name];
    let view = KeyView::collect(cluster.status, db, &name, &mut |nodes| cluster.ask(nodes, &words));
    Ok(json(StatusCode::OK, &view.map_err(Failure::Node)?))
}

pub(in crate::http) fn keys(request: &Request, cluster: &Cluster<'_>) -> Result<Response, Failure> {
    let [prefix, db, cursor] = parameters(request, ["prefix", "db", "cursor"])?;
    let (prefix, db) = (unescape(&prefix.unwrap_or_default()), database(db)?.to_string());
    let start = Cursor::parse(cursor.as_deref().unwrap_or("0-0"));
    let start = start.ok_or_else(|| Failure::BadRequest("The cursor is invalid.".into()))?;
    let (mut keys, mut next) = (Vec::new(), resume(cluster, start));
    let mut session: Option<(&str, Session)> = None;
    for _ in 0..CALLS_MAX {
        let Some(cursor) = next.filter(|_| keys.len() < PAGE_KEYS_MIN) else { break };
        let member = source(cluster, cursor)?;
        let open = match session.take().filter(|(id, _)| *id == member.node) {
            Some((_, open)) => open,
            None => cluster.open(member).map_err(|why| unanswered(member, &why))?,
        };
        let (_, open) = session.insert((&member.node, open));
        let scan = cursor.scan.to_string();
        let words = [b"INSPECT", &b"SCAN"[..], db.as_bytes(), scan.as_bytes(), &prefix];
        let reply = open.call(&words).map_err(Failure::Node)?;
        let reply = Record::new(&reply);
        keys.extend(reply.records("keys").into_iter().map(|row| Listed {
            name: Excerpt::of_field(row, "name").unwrap_or_default(),
            kind: row.text("type"),
        }));
        next =
            match reply.number("cursor").ok_or_else(|| unanswered(member, "a malformed reply"))? {
                0 if cluster.status.sharding.is_none() => None,
                0 => resume(cluster, Cursor { shard: cursor.shard + 1, scan: 0 }),
                scan => Some(Cursor { scan, ..cursor }),
            };
    }
    let cursor = next.map(|Cursor { shard, scan }| format!("{shard}-{scan}"));
    Ok(json(StatusCode::OK, &Page { keys, cursor }))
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

/// The node that has the keys at a cursor. It is this node if possible, and otherwise a leader.
fn source<'a>(cluster: &Cluster<'a>, cursor: Cursor) -> Result<&'a Member, Failure> {
    let partition = shard_of_cursor(cursor.scan).0.into();
    let members = replicas(cluster.status, Some(cursor.shard), Some(partition));
    let best = members.into_iter().min_by_key(|it| {
        let is_own = cluster.is_own(it);
        (!is_own && cluster.address(it).is_err(), !is_own, !it.leads())
    });
    best.ok_or_else(|| Failure::Node("Some keys are on no node of the cluster.".into()))
}
