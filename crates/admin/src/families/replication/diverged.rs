//! REPLICATION DIVERGED and RECEIPTS: the diverged records that were truncated from this node's
//! log.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec, parse_i64};
use trefoil_log::{DivergedName, FsDisk, list_diverged, remove_diverged};
use trefoil_node::mail::Mail;
use trefoil_node::session::Suspended;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::Replica;
use trefoil_replica::single_leader::diverged::{self, DivergedError, Reapply, Receipt};

use super::ABOUT;
use super::copy::{fetch, store};
use super::diff::diff;
use crate::families::fields::{Fields, write_all};

/// The command table has only one level of subcommands, so LIST, SHOW and the others are arguments.
pub(super) const DIVERGED: Command<NodeHandler> = Command::new(
    Spec {
        name: "diverged",
        arity: -3,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE).with(Flags::NO_MULTI),
        summary: "Lists, shows, reapplies or deletes archives of diverged writes.",
        complexity: "O(N) in the size of the archive",
        args: &[Arg::required(
            "verb",
            ArgKind::OneOf(&[
                Arg::word("list", "LIST"),
                Arg::with_token("show", "SHOW", ArgKind::String),
                Arg::with_token("diff", "DIFF", ArgKind::String),
                Arg::with_token("apply", "APPLY", ArgKind::String),
                Arg::with_token("drop", "DROP", ArgKind::String),
                Arg::with_token("fetch", "FETCH", ArgKind::String),
                Arg::with_token("store", "STORE", ArgKind::String),
            ]),
        )],
        ..ABOUT
    },
    diverged,
);

fn diverged(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let verb = call.args.get(2).to_ascii_lowercase();
    match (verb.as_slice(), call.args.len()) {
        (b"list", 3) => list(call),
        (b"show", 4 | 5) => show(call),
        (b"diff", 4 | 5) => diff(call),
        (b"apply", 4 | 5) => apply(call),
        (b"drop", 4) => remove(call),
        (b"fetch", 5) => fetch(call),
        (b"store", 6) => store(call),
        _ => Err(CommandError::Syntax),
    }
}

pub(super) fn failed(error: DivergedError) -> CommandError {
    CommandError::Detailed(format!("ERR {error}"))
}

pub(super) fn disk(call: &NodeCall<'_>) -> Result<FsDisk, CommandError> {
    diverged::disk(&call.worker.replica.settings).map_err(failed)
}

/// The archive id in the third argument.
pub(super) fn wanted(call: &NodeCall<'_>) -> String {
    String::from_utf8_lossy(call.args.get(3)).into_owned()
}

fn list(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let disk = disk(call)?;
    let archives = list_diverged(&disk).map_err(|error| failed(error.into()))?;
    let receipts = diverged::receipts(&disk).map_err(|error| failed(error.into()))?;
    let describe = |archive: &DivergedName| {
        let id = diverged::id(&archive.name);
        let receipt = receipts.iter().find(|receipt| receipt.id == id);
        let mut fields = Fields::default();
        fields.text("id", id);
        fields.number("epoch", archive.epoch.0);
        fields.number("first-lsn", archive.first.0);
        fields.number("last-lsn", archive.last.0);
        fields.number("records", archive.last.0 + 1 - archive.first.0);
        fields.optional("keys", receipt.map(|receipt| receipt.keys));
        fields.optional("bytes", receipt.map(|receipt| receipt.bytes));
        fields.optional("cut-at-ms", receipt.map(|receipt| receipt.cut_at_ms));
        fields.text("acks", receipt.map_or("", |receipt| &receipt.acks));
        fields.text("ack-level", receipt.map_or("", |receipt| &receipt.ack_level));
        fields.optional("acknowledged-records", receipt.map(|receipt| receipt.acknowledged));
        fields.flag("lossless", receipt.is_some_and(|receipt| receipt.is_lossless));
        fields.text("file", archive.name.as_str());
        fields
    };
    let rows: Vec<Fields> = archives.iter().map(describe).collect();
    write_all(&mut call.reply(), &rows);
    Ok(Flow::Continue)
}

/// The default and maximum number of lines from SHOW.
const SHOWN: i64 = 100;
const SHOWN_MAX: i64 = 10_000;

fn show(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let count = match call.args.len() {
        5 => parse_i64(call.args.get(4)).ok_or(CommandError::NotInteger)?,
        _ => SHOWN,
    };
    if !(1..=SHOWN_MAX).contains(&count) {
        return Err(CommandError::OutOfRange);
    }
    let disk = disk(call)?;
    let archive = diverged::find(&disk, &wanted(call)).map_err(failed)?;
    let lines = diverged::show(&disk, &archive, count as usize).map_err(failed)?;
    let mut reply = call.reply();
    reply.array(lines.len());
    for line in lines {
        reply.bulk(line.as_bytes());
    }
    Ok(Flow::Continue)
}

fn remove(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let disk = disk(call)?;
    let archive = diverged::find(&disk, &wanted(call)).map_err(failed)?;
    let now_ms = call.worker.now_ms();
    remove_diverged(&disk, &archive)
        .and_then(|()| diverged::mark_dropped(&disk, &archive, now_ms))
        .map_err(|error| failed(error.into()))?;
    call.reply().ok();
    Ok(Flow::Continue)
}

/// Processes one batch of the archive per turn, so that other connections are served in between.
fn apply(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.args.len() == 5 && !call.args.get(4).eq_ignore_ascii_case(b"IF-UNCHANGED") {
        return Err(CommandError::Syntax);
    }
    let begun = match call.session.suspended.take() {
        Some(Suspended::Reapply(reapply)) => Some(reapply),
        _ => None,
    };
    let done = begun.as_ref().map_or(0, |reapply| reapply.report.applied);
    let stopped = |reason| {
        CommandError::Detailed(format!("ERR {reason}; {done} changes were applied before"))
    };
    if let Some(reason) = refusal(&call.worker.replica) {
        return Err(stopped(reason));
    }
    let permit = call.admit_write().map_err(|_| stopped("the log can't be written"))?;
    let mut reapply = match begun {
        Some(reapply) => reapply,
        None => {
            let disk = disk(call)?;
            let archive = diverged::find(&disk, &wanted(call)).map_err(failed)?;
            Box::new(Reapply::new(&disk, &archive).map_err(failed)?)
        }
    };
    let Some(permit) = permit else {
        call.session.suspended = Some(Suspended::Reapply(reapply));
        return Ok(Flow::Retry);
    };
    let stepped = call.write(permit, |keyspace, writer| reapply.step(keyspace, writer));
    let report = reapply.report;
    let goes_on = stepped.map_err(|error| {
        let done = report.applied;
        CommandError::Detailed(format!("ERR {error}; {done} changes were applied before"))
    })?;
    if goes_on {
        call.session.suspended = Some(Suspended::Reapply(reapply));
        call.worker.node.post.post(call.session.address.worker, Mail::Wake);
        return Ok(Flow::Retry);
    }
    call.depend_on(report.depends_on);
    let mut fields = Fields::default();
    fields.number("records", report.records);
    fields.number("applied", report.applied);
    fields.number("skipped-changed", report.changed);
    fields.number("skipped-otherwise", report.ignored);
    fields.write(&mut call.reply());
    Ok(Flow::Continue)
}

/// The reason why writes are refused now, if they are.
fn refusal(node: &Replica) -> Option<&'static str> {
    if !node.replication.is_leading() {
        return Some(
            "only a leader can apply an archive; `trefoil diverged apply` copies it to the \
             leader first",
        );
    }
    if node.sharding.table().is_some_and(|table| table.migration.is_some()) {
        return Some("slots are moving; wait for the rebalance to end");
    }
    if node.follows_redis() {
        return Some("this cluster follows a Redis server, so it takes no writes");
    }
    if node.is_importing() || node.is_fenced() {
        return Some("a migration has closed this cluster to writes");
    }
    node.replication.is_blocked().then_some("too few followers are connected")
}

pub(super) const RECEIPTS: Command<NodeHandler> = Command::new(
    Spec {
        name: "receipts",
        flags: super::REVEALS,
        arity: 2,
        summary: "Lists past truncations of this node's log, including deleted archives.",
        complexity: "O(N) in the number of receipts",
        ..ABOUT
    },
    reply_receipts,
);

fn reply_receipts(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let mut receipts = diverged::receipts(&disk(call)?).map_err(|error| failed(error.into()))?;
    for receipt in &mut receipts {
        receipt.keys_named.retain(|key| call.session.login.reader().sees_quoted_key(key));
    }
    let rows: Vec<Fields> = receipts.into_iter().map(of_receipt).collect();
    write_all(&mut call.reply(), &rows);
    Ok(Flow::Continue)
}

pub(super) fn of_receipt(receipt: Receipt) -> Fields {
    let mut fields = Fields::default();
    fields.text("id", receipt.id);
    fields.number("cut-at-ms", receipt.cut_at_ms);
    fields.text("acks", receipt.acks);
    fields.text("ack-level", receipt.ack_level);
    fields.number("records", receipt.records);
    fields.number("acknowledged-records", receipt.acknowledged);
    fields.flag("lossless", receipt.is_lossless);
    fields.number("keys", receipt.keys);
    fields.number("bytes", receipt.bytes);
    fields.list("keys-named", receipt.keys_named);
    fields.optional("dropped-at-ms", Some(receipt.dropped_at_ms).filter(|&at_ms| at_ms > 0));
    fields
}

#[cfg(test)]
mod tests {
    use trefoil_clock::Lsn;
    use trefoil_node::worker::Flow;
    use trefoil_replica::export::redis_links::Source;
    use trefoil_replica::single_leader::diverged::{Cut, file_receipt};
    use trefoil_replica::single_leader::replication::Role;
    use trefoil_replica::storage::wal::LogHealth;
    use trefoil_store::record::{Cause, Effect, LogBatch};

    use crate::families::replication::testing::{answer, node_with_archive, put};
    use trefoil_node::testing::START_MS;

    #[test]
    fn archives_are_listed_shown_and_dropped() {
        let (mut node, _dir, archive) = node_with_archive(5, &[&[put("a", "1")], &[put("b", "2")]]);
        let mut client = node.client();
        let listed = "$2 id $5 3-5-6 $5 epoch :3 $9 first-lsn :5 $8 last-lsn :6 $7 records :2";
        let answer = node.run(&mut client, "REPLICATION DIVERGED LIST");
        assert!(answer.contains(&format!("{listed} $4 keys $-1")), "{answer}");
        let disk = trefoil_replica::single_leader::diverged::disk(&node.node.replica.settings)
            .expect("a disk");
        let cut = Cut {
            lossless_from_ms: None,
            at_ms: 7,
            policy: node.node.replica.settings.policy(),
            acknowledged: Lsn(9),
        };
        let first_ms = START_MS + 1_000;
        for (from_ms, is_lossless) in [(first_ms, true), (first_ms + 1, false)] {
            let cut = Cut { lossless_from_ms: Some(from_ms), acknowledged: Lsn(4), ..cut };
            let receipt = file_receipt(&disk, &archive, cut).expect("a receipt");
            assert_eq!(receipt.is_lossless, is_lossless, "a node started at {from_ms}");
        }
        file_receipt(&disk, &archive, cut).expect("a receipt");
        let answer = node.run(&mut client, "REPLICATION DIVERGED LIST");
        assert!(answer.contains("$4 keys :2"), "{answer}");
        assert!(answer.contains("$20 acknowledged-records :2"), "{answer}");
        let (first, at) = ("[0] SET \"a\" \"1\"", first_ms);
        let first = format!("5 {at} {first}");
        node.check(
            &mut client,
            &[
                ("REPLICATION DIVERGED SHOW 3-5-6 1", &format!("*1 ${} {first}", first.len())),
                ("REPLICATION DIVERGED SHOW 3-5-6 0", "-ERR value is out of range"),
                ("REPLICATION DIVERGED SHOW 1-2-3", "-ERR there is no diverged archive '1-2-3'"),
                ("REPLICATION DIVERGED HIDE 3-5-6", "-ERR syntax error"),
                ("REPLICATION DIVERGED DROP 3-5-6", "+OK"),
                ("REPLICATION DIVERGED LIST", "*0"),
            ],
        );
        let answer = node.run(&mut client, "REPLICATION RECEIPTS");
        let rest = format!("$10 keys-named *2 $3 \"a\" $3 \"b\" $13 dropped-at-ms :{START_MS}");
        assert!(answer.contains(&rest), "{answer}");
    }

    #[test]
    fn apply_rewrites_only_unchanged_keys() {
        let delete =
            |key: &'static str, cause| Effect::Delete { table: 0, key: key.as_bytes(), cause };
        let append = |key: &'static str| Effect::Append {
            table: 0,
            key: key.as_bytes(),
            suffix: b"+",
            item: None,
        };
        let gone = Effect::PutString {
            table: 0,
            key: b"gone",
            value: b"x",
            deadline: Some(START_MS),
            raw: false,
            creates: false,
            item: None,
        };
        let (mut node, _dir, _archive) = node_with_archive(
            4,
            &[
                &[put("old", "lost"), append("old"), put("changed", "lost")],
                &[append("old"), append("changed"), append("absent")],
                &[delete("kept", Cause::Expired), delete("deleted", Cause::Command), gone],
                &[Effect::Flush { table: 0 }, put("created", "lost")],
            ],
        );
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("SET old v", "+OK"),
                ("MSET kept v deleted v", "+OK"),
                ("SET changed v", "+OK"),
                ("SET changed new", "+OK"),
            ],
        );
        let report =
            answer(&mut node, &mut client, "REPLICATION DIVERGED APPLY 3-4-7 IF-UNCHANGED");
        let expected =
            "*8 $7 records :4 $7 applied :5 $15 skipped-changed :3 $17 skipped-otherwise :3";
        assert_eq!(report, expected);
        node.check(
            &mut client,
            &[
                ("MGET old changed kept deleted created", "*5 $6 lost++ $3 new $1 v $-1 $4 lost"),
                ("EXISTS absent gone", ":0"),
            ],
        );
        assert!(client.session.suspended.is_none());
    }

    #[test]
    fn only_a_leader_applies_an_archive() {
        let (mut node, _dir, _archive) = node_with_archive(1, &[&[put("a", "1")]]);
        let mut client = node.client();
        node.node.replica.replication.set_role(Role::Following);
        let refused = answer(&mut node, &mut client, "REPLICATION DIVERGED APPLY 3-1-1");
        assert!(refused.starts_with("-ERR only a leader can apply"), "{refused}");
        assert!(refused.ends_with("0 changes were applied before"), "{refused}");
    }

    const APPLY: &str = "REPLICATION DIVERGED APPLY 3-1-1";

    #[test]
    fn apply_waits_during_a_pause() {
        let (mut node, _dir, _archive) = node_with_archive(1, &[&[put("a", "1")]]);
        let (mut client, mut other) = (node.client(), node.client());
        node.check(&mut other, &[("CLIENT PAUSE 1000 WRITE", "+OK")]);
        node.check(&mut client, &[(APPLY, ""), (APPLY, "")]);
        assert_eq!(client.flow, Flow::Retry);
        node.check(&mut other, &[("GET a", "$-1"), ("CLIENT UNPAUSE", "+OK")]);
        let report = answer(&mut node, &mut client, APPLY);
        assert!(report.contains("$7 applied :1 "), "{report}");
        node.check(&mut other, &[("GET a", "$1 1")]);
    }

    #[test]
    fn apply_is_refused_while_the_cluster_follows_redis() {
        let (mut node, _dir, _archive) = node_with_archive(1, &[&[put("a", "1")]]);
        let mut client = node.client();
        let (host, region) = ("127.0.0.1".into(), String::new());
        let source = Source { host, port: 6_380, since_ms: START_MS, region, is_cluster: false };
        node.node.replica.set_adopting_redis(Some(&source));
        let refused = answer(&mut node, &mut client, APPLY);
        assert!(refused.starts_with("-ERR this cluster follows a Redis server"), "{refused}");
        assert_eq!(node.node.replica.keyspace.sequencer().last_lsn(), Lsn::ZERO);
    }

    #[test]
    fn apply_reports_a_failing_log_without_waiting_for_its_backlog() {
        let (mut node, _dir, _archive) = node_with_archive(1, &[&[put("a", "1")]]);
        let mut client = node.client();
        let log = &node.node.replica.log;
        while !log.holds_writes() {
            log.push(LogBatch { runs: Vec::new(), bytes: vec![0; 16 << 20] });
        }
        log.set_health(LogHealth::Refusing);
        let refused = "-ERR the log can't be written; 0 changes were applied before";
        node.check(&mut client, &[(APPLY, refused)]);
    }

    #[test]
    fn a_refusal_between_two_steps_drops_the_suspended_state() {
        let (mut node, _dir, _archive) = node_with_archive(1, &[&[put("a", "1")]]);
        let (mut client, mut other) = (node.client(), node.client());
        node.check(&mut other, &[("CLIENT PAUSE 1000 WRITE", "+OK")]);
        node.check(&mut client, &[(APPLY, "")]);
        assert!(client.session.suspended.is_some());
        let revoke = "ACL SETUSER default -replication";
        node.check(&mut other, &[("CLIENT UNPAUSE", "+OK"), (revoke, "+OK")]);
        let refused = node.run(&mut client, APPLY);
        assert!(refused.starts_with("-NOPERM "), "{refused}");
        assert!(client.session.suspended.is_none(), "a later APPLY would continue this archive");
    }
}
