//! `/api/conflicts` lists the conflict logs of all nodes as one.

use hyper::StatusCode;
use trefoil_status::conflicts::{ConflictPage, Position};
use trefoil_wire::refusal::Code;

use super::{Cluster, Failure, parameters};
use crate::http::message::{Request, Response, json};

pub(in crate::http) fn conflicts(
    request: &Request,
    cluster: &Cluster<'_>,
) -> Result<Response, Failure> {
    let [cursor] = parameters(request, ["cursor"])?;
    let cursor = cursor.as_deref().unwrap_or("0");
    Position::parse(cursor).ok_or_else(|| Failure::BadRequest("The cursor is invalid.".into()))?;
    let members = cluster.data_nodes();
    let (mut replies, mut missing) = (Vec::new(), Vec::new());
    let words = [b"INSPECT", &b"CONFLICTS"[..], cursor.as_bytes()];
    for (member, reply) in members.iter().zip(cluster.ask(&members, &words)) {
        match reply {
            Ok(reply) => replies.push(reply),
            Err(why) if Code::NoPerm.begins(&why) => return Err(Failure::Node(why)),
            Err(why) => missing.push(format!("{}: {why}", member.display_name)),
        }
    }
    Ok(json(StatusCode::OK, &ConflictPage::merge(&replies, missing)))
}
