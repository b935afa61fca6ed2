//! Reapplies an archive on the leader, after copying it there if another node holds it.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use trefoil_config::settings::PresentationSettings;
use trefoil_status::record::{Record, text};
use trefoil_wire::resp::client::Value;

use super::super::connection::{AskError, Connection};
use super::super::reply_json::{json, lines};
use super::OneOptions;
use crate::status::nodes;
use crate::view::view;

/// The timeout for commands that read an archive from disk or write it through the log.
pub(super) const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn apply(options: &OneOptions) -> Result<String> {
    let holder = options.find()?;
    let leader = leader(options, &holder.address)?;
    let mut there = options.connect(&leader)?;
    let is_copied = holder.address != leader;
    if is_copied {
        let mut here = options.connect(&holder.address)?;
        copy(&mut here, &mut there, &options.id, &holder.file)
            .map_err(|error| options.target().explain(error))
            .with_context(|| format!("cannot copy the archive to the leader at {leader}"))?;
    }
    let words = ["REPLICATION", "DIVERGED", "APPLY", &options.id, "IF-UNCHANGED"];
    let applied = there.ask_within(ARCHIVE_TIMEOUT, &words);
    if is_copied {
        // The original stays on its node, so the leader's copy is no longer needed.
        let dropped = there.ask(&["REPLICATION", "DIVERGED", "DROP", &options.id]);
        if let Err(error) = dropped {
            let error = options.target().explain(error).context("cannot delete the leader's copy");
            trefoil_server::terminal::print_error(&format!("{error:#}"));
        }
    }
    let applied = applied.map_err(|error| options.target().explain(error))?;
    Ok(if options.ask.json { lines(&json(&applied)) } else { report(&applied, &options.id) })
}

/// The client address of the leader of the holder's shard.
fn leader(options: &OneOptions, holder: &str) -> Result<String> {
    let shard = shard_of(&mut options.connect(holder)?, options)?;
    for address in nodes(options.target())? {
        let Ok(mut connection) = options.connect(&address) else { continue };
        let _ = connection.ask(&PresentationSettings::REVEAL_ROLE);
        let role = connection.ask(&["ROLE"]).ok();
        let first = role.as_ref().and_then(|role| role.as_elements()?.first().and_then(text));
        if first.as_deref() == Some("master") && shard_of(&mut connection, options)? == shard {
            return Ok(address);
        }
    }
    bail!("cannot reach a leader to apply the archive; check `trefoil status`")
}

/// Returns the node's shard, or `None` in an unsharded cluster.
fn shard_of(connection: &mut Connection, options: &OneOptions) -> Result<Option<String>> {
    let info = match connection.ask(&["INFO", "cluster"]) {
        // A user may be denied INFO. CLUSTER VIEW is then the only source.
        Err(AskError::Refused(_)) => {
            let view = view(connection, options.target()).ok();
            return Ok(view.and_then(|view| view.slot_map().map(|_| view.shard.to_string())));
        }
        other => other.map_err(|error| options.target().explain(error))?,
    };
    let info = text(&info).unwrap_or_default();
    Ok(info.lines().find_map(|line| line.strip_prefix("cluster_shard:")).map(str::to_owned))
}

/// Copies the archive from one node to another in chunks.
fn copy(from: &mut Connection, to: &mut Connection, id: &str, file: &str) -> Result<(), AskError> {
    let mut offset = 0_u64;
    loop {
        let at = offset.to_string();
        let piece =
            from.ask_within(ARCHIVE_TIMEOUT, &["REPLICATION", "DIVERGED", "FETCH", id, &at])?;
        let Value::Bulk(piece) = piece else {
            return Err(AskError::Unreachable("the node returned an invalid archive chunk".into()));
        };
        let last: &[u8] = if piece.is_empty() { b"END" } else { &piece };
        let words: [&[u8]; 6] =
            [b"REPLICATION", b"DIVERGED", b"STORE", file.as_bytes(), at.as_bytes(), last];
        to.ask_bytes(ARCHIVE_TIMEOUT, &words)?;
        if piece.is_empty() {
            return Ok(());
        }
        offset += piece.len() as u64;
    }
}

fn report(reply: &Value, id: &str) -> String {
    let record = Record::new(reply);
    let number = |name: &str| record.number(name).unwrap_or(0);
    format!(
        "{} changes from {} records were reapplied\n{} skipped: their keys have changed \
         since\n{} skipped: they had expired, were evicted, affect whole databases, or belong to \
         another shard or home\nThe archive is kept; `trefoil diverged drop {id}` deletes it.\n",
        number("applied"),
        number("records"),
        number("skipped-changed"),
        number("skipped-otherwise"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{map, number};

    #[test]
    fn the_report_counts_applied_and_skipped_changes() {
        let reply = map([
            ("records", number(4)),
            ("applied", number(5)),
            ("skipped-changed", number(3)),
            ("skipped-otherwise", number(2)),
        ]);
        let text = report(&reply, "3-4-7");
        assert!(text.starts_with("5 changes from 4 records were reapplied\n3 skipped"), "{text}");
        assert!(text.ends_with("`trefoil diverged drop 3-4-7` deletes it.\n"), "{text}");
    }
}
