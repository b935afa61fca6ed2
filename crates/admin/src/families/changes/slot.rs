//! CHANGES SLOT: creates, moves, drops and lists slots.

use trefoil_commands::{AclExemption, Arg, ArgKind, Command, CommandError, Flags, Spec, parse_i64};
use trefoil_node::node::Node;
use trefoil_node::session::{Login, Restrictions};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::feed::change_slots::{Slot, SlotStatus, Target};
use trefoil_replica::feed::changes::feed::{Start, check_history};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::internal_keys::is_internal_key;

use super::{BASE, cursor_of, find_own_slot, find_slot, parse_cursor};
use crate::families::fields::{Fields, write_all};

const PATTERN_LEN_MAX: usize = 4_096;

const NAME: Arg = Arg::required("name", ArgKind::String);

pub(super) const SLOT: Command<NodeHandler> = Command::new(
    Spec {
        name: "slot",
        arity: -3,
        flags: BASE.flags.with(Flags::CATALOG).with(Flags::MAY_REPLICATE).with(Flags::DANGEROUS),
        summary: "Creates, acknowledges, drops or lists durable positions in the changes feed.",
        args: &[Arg::required(
            "action",
            ArgKind::OneOf(&[
                Arg::with_token(
                    "create",
                    "CREATE",
                    ArgKind::Block(&[
                        NAME,
                        Arg::optional("pattern", "MATCH", ArgKind::Pattern),
                        Arg::optional("snapshot", "SNAPSHOT", ArgKind::PureToken),
                        Arg::optional("stream", "INTO", ArgKind::String),
                        Arg::optional("entries", "MAXLEN", ArgKind::Integer),
                        Arg::optional("user", "OWNER", ArgKind::String),
                    ]),
                ),
                Arg::with_token(
                    "ack",
                    "ACK",
                    ArgKind::Block(&[NAME, Arg::required("cursor", ArgKind::String)]),
                ),
                Arg::with_token("name", "DROP", ArgKind::String),
                Arg::with_token(
                    "owner",
                    "OWNER",
                    ArgKind::Block(&[NAME, Arg::required("user", ArgKind::String)]),
                ),
                Arg::word("list", "LIST"),
            ]),
        )],
        acl_exemption: AclExemption::SlotAppender,
        ..BASE
    },
    |call| match (&call.args.get(2).to_ascii_uppercase()[..], call.args.len()) {
        (b"CREATE", 4..) => create(call),
        (b"ACK", 5) => acknowledge(call),
        (b"DROP", 4) => {
            let name = call.args.get(3);
            change(call, Log::Released, |node, login| {
                Ok(find_own_slot(node, login, name)?.removal())
            })
        }
        (b"OWNER", 5) => set_owner(call),
        (b"LIST", 3) => list(call),
        _ => Err(CommandError::Other("ERR syntax error; see CHANGES HELP")),
    },
);

fn create(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let args = call.args;
    let invalid = "ERR a slot's name has 1 to 63 letters, digits, '_', '-' and '.'";
    let name = Slot::check_name(args.get(3)).ok_or(CommandError::Other(invalid))?;
    let (mut start, mut pattern, mut options) = (Start::Now, None, args.iter().skip(4));
    let (mut stream, mut len_max, mut owner) = (None, None, None);
    while let Some(option) = options.next() {
        match &option.to_ascii_uppercase()[..] {
            b"MATCH" => pattern = Some(options.next().ok_or(CommandError::Syntax)?.to_vec()),
            b"SNAPSHOT" => start = Start::Snapshot,
            b"INTO" => stream = Some(options.next().ok_or(CommandError::Syntax)?),
            b"OWNER" => owner = Some(options.next().ok_or(CommandError::Syntax)?),
            b"MAXLEN" => len_max = Some(options.next().ok_or(CommandError::Syntax)?),
            _ => return Err(CommandError::Syntax),
        }
    }
    if pattern.as_ref().is_some_and(|pattern| pattern.len() > PATTERN_LEN_MAX) {
        return Err(CommandError::Detailed(format!(
            "ERR a slot's pattern has at most {PATTERN_LEN_MAX} bytes"
        )));
    }
    let into = match (stream, len_max) {
        (Some(key), _) => Some(target(call, key, len_max)?),
        (None, Some(_)) => return Err(CommandError::Other("ERR MAXLEN needs INTO")),
        (None, None) => None,
    };
    let stored = call.store_new_cursor(start, into.clone().as_ref(), |call, cursor| {
        let id = call.new_slot_id();
        let slot = Slot {
            name: name.into(),
            id,
            pattern,
            into,
            cursor: cursor.clone(),
            owner: None,
            quiet_since: None,
        };
        let cursor = cursor_of(&slot);
        let plan = |node: &Node| {
            check_room(node, name)?;
            let owned = owner.map(|user| ownership(node, &slot, user)).transpose()?;
            Ok([slot.creation()].into_iter().chain(owned).collect())
        };
        let flow = call.change_catalog_and_reply(Namespace::Changes, plan, |_, reply| {
            reply.bulk(cursor.encode().as_bytes());
        });
        Ok(flow? != Flow::Retry)
    })?;
    Ok(stored.map_or(Flow::Retry, |_| Flow::Continue))
}

fn target(call: &NodeCall<'_>, key: &[u8], len_max: Option<&[u8]>) -> Result<Target, CommandError> {
    let positive = |text| parse_i64(text).filter(|count| *count > 0).map(i64::unsigned_abs);
    let len_max = len_max.map_or(Some(0), positive);
    let len_max = len_max.ok_or(CommandError::Other("ERR MAXLEN must be a positive integer"))?;
    if key.len() > PATTERN_LEN_MAX || is_internal_key(key) {
        return Err(CommandError::Detailed(format!(
            "ERR the key after INTO has at most {PATTERN_LEN_MAX} bytes, and cannot be an internal key"
        )));
    }
    let login = &call.session.login;
    // A call that is resumed has been checked, and must not fail while its job is pending.
    if !call.session.restrictions.has(Restrictions::WAITS) && !login.may_feed_stream(key) {
        return Err(CommandError::Other(
            "NOPERM INTO needs permission for CHANGES READ, and for XADD on the stream",
        ));
    }
    let member = call.worker.replica.members().own().0;
    Ok(Target { db: call.session.db, key: key.into(), user: login.name().into(), member, len_max })
}

fn check_room(node: &Node, name: &str) -> Result<(), CommandError> {
    let slots = node.replica.change_slots();
    if slots.iter().any(|slot| slot.name == name) {
        return Err(CommandError::Other("BUSYSLOT a slot of this name already exists"));
    }
    if slots.len() >= Slot::COUNT_MAX {
        let text = format!("ERR a cluster has at most {} slots; drop one first", Slot::COUNT_MAX);
        return Err(CommandError::Detailed(text));
    }
    Ok(())
}

fn set_owner(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (name, user) = (call.args.get(3), call.args.get(4));
    change(call, Log::Kept, |node, login| {
        Ok(vec![ownership(node, &find_own_slot(node, login, name)?, user)?])
    })
}

fn ownership(node: &Node, slot: &Slot, user: &[u8]) -> Result<Change, CommandError> {
    let unknown = CommandError::Other("ERR the owner must be an existing user; see ACL USERS");
    Login::named(node, user).map(|_| slot.ownership(user)).ok_or(unknown)
}

fn acknowledge(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (name, cursor) = (call.args.get(3), parse_cursor(&call.worker.node, call.args.get(4))?);
    let appending = call.session.appending_slot();
    let replica = &call.worker.node.replica;
    let is_in_the_way = |it: &Slot| it.name.as_bytes() == name && replica.holds_full_log(it);
    let log =
        if replica.change_slots().iter().any(is_in_the_way) { Log::Released } else { Log::Kept };
    change(call, log, |node, login| {
        let slot = match appending {
            Some(_) => find_slot(node, name)?,
            None => find_own_slot(node, login, name)?,
        };
        if appending != slot.into.is_some().then_some(slot.id) {
            return Err(CommandError::Other(
                "ERR a slot with INTO acknowledges itself; use XACK on its stream",
            ));
        }
        if cursor.slot.is_some_and(|id| id != slot.id) {
            return Err(CommandError::Other(
                "NOSLOT the cursor is from another slot, or from a dropped one of this name; \
                 continue with CHANGES READ SLOT",
            ));
        }
        check_history(&node.replica, &cursor)
            .map_err(|error| CommandError::Detailed(error.to_string()))?;
        // A late or repeated acknowledgement must not move the slot back.
        let is_new =
            !slot.quiet_since.iter().chain([&slot.cursor]).any(|it| cursor.is_covered_by(it));
        let cursor = slot.after_skipped(&cursor, slot.pattern.as_deref()).unwrap_or(cursor);
        Ok(is_new.then(|| slot.acknowledgement(&cursor)).into_iter().collect())
    })
}

/// Whether a change can make room on a full disk.
#[derive(Clone, Copy)]
enum Log {
    Kept,
    Released,
}

fn change(
    call: &mut NodeCall<'_>,
    log: Log,
    plan: impl FnOnce(&Node, &Login) -> Result<Vec<Change>, CommandError>,
) -> Result<Flow, CommandError> {
    let login = call.session.login.duplicate();
    let plan = |node: &Node| plan(node, &login);
    match log {
        Log::Kept => call.change_catalog_and_reply(Namespace::Changes, plan, |_, reply| reply.ok()),
        Log::Released => call.release_log_and_reply(plan, |_, reply| reply.ok()),
    }
}

fn list(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (login, reader) = (&call.session.login, call.session.login.reader());
    let describe = |SlotStatus { slot, state, lag_bytes, lag_ms, error, .. }| {
        // A consumer reads with the pattern that it finds here.
        let is_own = login.may_use_slot(&slot) && (slot.owner.is_some() || slot.into.is_none());
        let shown = |db, name: &[u8]| if is_own { name } else { reader.name(db, name) }.to_vec();
        let (mut fields, cursor) = (Fields::default(), cursor_of(&slot));
        fields.text("name", slot.name);
        fields.text("match", shown(0, slot.pattern.as_deref().unwrap_or(b"*")));
        let (into, len_max, db, user) =
            slot.into.map(|it| (it.key, it.len_max, it.db, it.user)).unwrap_or_default();
        fields.text("into", shown(db, &into));
        fields.number("maxlen", len_max);
        fields.text("cursor", cursor.encode());
        fields.text("state", state.name());
        fields.number("lag-bytes", lag_bytes);
        fields.number("lag-ms", lag_ms);
        fields.text("error", error.unwrap_or_default());
        fields.text("owner", slot.owner.unwrap_or_default());
        fields.number("into-db", db.into());
        fields.text("into-user", user);
        fields
    };
    let slots: Vec<_> = call.worker.node.change_slot_statuses().into_iter().map(describe).collect();
    write_all(&mut call.reply(), &slots);
    Ok(Flow::Continue)
}
