//! DOC.TOKEN: mints the token with which a browser opens one document.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Group, Spec, parse_i64};
use trefoil_node::clients::DEFAULT_USER;
use trefoil_node::editor_login::EditorLogin;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_store::types::document::Document;
use trefoil_websocket::KEY_BYTES_MAX;
use trefoil_websocket::token::{Access, Claims};

const LIFETIME_S: u64 = 3_600;
const LIFETIME_S_MAX: i64 = 366 * 86_400;

const NO_SECRET: CommandError =
    CommandError::Other("ERR tokens need a secret; set websocket-secret on every node");
const NOT_ADDRESSABLE: CommandError = CommandError::Other(
    "ERR editors can open only keys of database 0 that are 1 to 1024 bytes of UTF-8",
);

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command::new(
    Spec {
        name: "doc.token",
        arity: -3,
        flags: Flags::NOSCRIPT.with(Flags::FAST).with(Flags::STALE),
        group: Group::Document,
        since: "7.2.0",
        summary: "Returns a signed token with which a browser can open a document as this user.",
        args: &[
            Arg::required("key", ArgKind::String),
            Arg::required(
                "access",
                ArgKind::OneOf(&[Arg::word("read", "READ"), Arg::word("write", "WRITE")]),
            ),
            Arg::optional("seconds", "EX", ArgKind::Integer),
            Arg::optional("nocreate", "NOCREATE", ArgKind::PureToken),
            Arg::optional("generation", "GENERATION", ArgKind::String),
        ],
        ..Spec::BASE
    },
    mint,
)];

fn mint(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (args, node, name) = (call.args, &call.worker.node, call.session.login.name());
    let access = match &args.get(2).to_ascii_uppercase()[..] {
        b"READ" => Access::Read,
        b"WRITE" => Access::Write,
        _ => return Err(CommandError::Syntax),
    };
    let (mut lifetime_s, mut create, mut options) = (LIFETIME_S, None, args.iter().skip(3));
    let mut generation = None;
    while let Some(option) = options.next() {
        match &option.to_ascii_uppercase()[..] {
            b"EX" => lifetime_s = lifetime(options.next().ok_or(CommandError::Syntax)?)?,
            b"NOCREATE" => create = Some(false),
            b"GENERATION" => generation = Some(parse_generation(options.next())?),
            _ => return Err(CommandError::Syntax),
        }
    }
    let is_addressable =
        |key: &&str| call.session.db == 0 && (1..=KEY_BYTES_MAX).contains(&key.len());
    let key = str::from_utf8(args.get(1)).ok().filter(is_addressable).ok_or(NOT_ADDRESSABLE)?;
    let is_allowed = |login: &EditorLogin| {
        login.may_read(key.as_bytes())
            && (access == Access::Read || login.may_write(key.as_bytes()))
    };
    let login = EditorLogin::find(node, name).filter(is_allowed);
    // The name may have passed to a new user since this command was authorized.
    let user = str::from_utf8(name).ok().filter(|_| call.session.login.duplicate().refresh(node));
    let (user, login) = user
        .zip(login)
        .ok_or(CommandError::Other("NOPERM this user lacks that access to the document"))?;
    let mut claims = Claims {
        key: key.to_owned(),
        access,
        exp: (call.worker.now_ms().div_ceil(1_000) + lifetime_s).into(),
        nbf: None,
        iat: None,
        trefoil_revocation: login.revoked_ms,
        user: (name != DEFAULT_USER).then(|| user.to_owned()),
        create,
        generation,
    };
    let secret = node.replica.settings.websocket.secrets().into_iter().next().ok_or(NO_SECRET)?;
    // A follower may still have the document that its caller has just replaced.
    if claims.generation.is_none() && node.replica.replication.is_leading() {
        let key = node.replica.keyspace.key(args.get(1));
        let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
        let mut txn = reader.key(0, &key);
        let document = txn.peek_elements::<Document>(&key).ok().flatten();
        claims.generation =
            document.and_then(|it| it.generations().next()).map(|it| it.to_string());
        let _ = txn.commit();
    }
    call.reply().bulk(claims.sign(&secret).as_bytes());
    Ok(Flow::Continue)
}

fn parse_generation(text: Option<&[u8]>) -> Result<String, CommandError> {
    let text = str::from_utf8(text.ok_or(CommandError::Syntax)?).unwrap_or_default();
    let wrong = |_| CommandError::Other("ERR the generation is not one that DOC.INFO shows");
    u64::from_str_radix(text, 16).map(|number| format!("{number:x}")).map_err(wrong)
}

fn lifetime(text: &[u8]) -> Result<u64, CommandError> {
    let seconds = parse_i64(text).filter(|seconds| (1..=LIFETIME_S_MAX).contains(seconds));
    let wrong = CommandError::Other("ERR a token's lifetime must be from 1 second to 366 days");
    seconds.map(i64::unsigned_abs).ok_or(wrong)
}
