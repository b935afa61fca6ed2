//! Runs a pass of the scrub on all members, and gathers the keys that they report.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use trefoil_status::record::{Record, rows};
use trefoil_wire::resp::client::Value;

use super::members::Members;

/// A member, and the token of its copy of a key.
pub(super) type Version = (usize, String);

/// The database and the name of a key.
pub(super) type KeyName = (u64, Vec<u8>);

/// What the members' passes have found in one stripe.
#[derive(Default)]
pub(super) struct Stripe {
    /// The members that store it.
    pub(super) holders: Vec<usize>,
    /// The most replicas that one member has compared, including itself.
    pub(super) copies: usize,
    /// The keys that were not found equal, each with the pairs of versions that have diverged.
    pub(super) suspects: BTreeMap<KeyName, Vec<[Version; 2]>>,
}

/// The combined result of the members' passes.
pub(super) struct Pass {
    /// The first of the requested stripes: fewer than all if they have much data or many suspects.
    pub(super) stripes: Vec<Stripe>,
    /// A member could not finish with a peer although their link is up.
    pub(super) is_busy: bool,
}

pub(super) fn run(members: &mut Members, stripes: Range<u64>) -> Result<Pass> {
    let first = stripes.start.to_string();
    let end = stripes.end.to_string();
    let words = vec![&b"COMPARE"[..], first.as_bytes(), end.as_bytes()];
    let steps: Vec<_> = members.indexes().map(|index| (index, words.clone())).collect();
    let mut pass =
        Pass { stripes: stripes.clone().map(|_| Stripe::default()).collect(), is_busy: false };
    let replies = members.run(&steps);
    let replies =
        replies.context("cannot compare the members, which must all run this tool's release")?;
    for (member, reply) in replies.iter().enumerate() {
        let row = rows(reply).pop();
        row.and_then(|row| pass.add(members, member, stripes.start, row))
            .with_context(|| format!("{} sent an invalid comparison", members.name(member)))?;
    }
    ensure!(!pass.stripes.is_empty(), "a member compared no stripe");
    Ok(pass)
}

impl Pass {
    fn add(
        &mut self,
        members: &Members,
        member: usize,
        first: u64,
        reply: Record<'_>,
    ) -> Option<()> {
        self.is_busy |= reply.flag("busy");
        let copies = reply.get("copies").and_then(Value::as_bytes)?;
        self.stripes.truncate(copies.len());
        for (stripe, &copies) in self.stripes.iter_mut().zip(copies) {
            stripe.copies = stripe.copies.max(copies.into());
            if copies > 0 {
                stripe.holders.push(member);
            }
        }
        for row in reply.records("keys") {
            let at = row.number("stripe")?.checked_sub(first)?;
            let Some(stripe) = self.stripes.get_mut(at as usize) else { continue };
            let Ok(peer) = members.index_of(&row.text("peer")) else { continue };
            let key = (row.number("db")?, row.get("key")?.as_bytes()?.to_vec());
            let pairs = stripe.suspects.entry(key).or_default();
            if let Some(token) = row.said("token") {
                pairs.push([(member, token), (peer, row.said("peer-token")?)]);
            }
        }
        Some(())
    }
}
