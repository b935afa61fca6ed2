//! AUTH and HELLO: authentication and protocol selection.

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits, parse_i64,
};
use trefoil_config::version;
use trefoil_node::auth;
use trefoil_node::clients::DEFAULT_USER;
use trefoil_node::session::Restrictions;
use trefoil_node::session::{Presentation, ServerMode};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_status::is_master;
use trefoil_wire::resp::Protocol;

use super::client;
use crate::topology::own_zone;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[AUTH, HELLO];

const FLAGS: Flags = Flags::NOSCRIPT
    .with(Flags::LOADING)
    .with(Flags::STALE)
    .with(Flags::FAST)
    .with(Flags::NO_AUTH)
    .with(Flags::ALLOW_BUSY);

const AUTH: Command<NodeHandler> = Command::new(
    Spec {
        name: "auth",
        arity: -2,
        flags: FLAGS,
        group: Group::Connection,
        summary: "Authenticates the connection.",
        args: &[
            Arg::optional("username", "", ArgKind::String),
            Arg::required("password", ArgKind::String),
        ],
        is_secret: |_, at| at > 0,
        on_sentinel_port: Availability::Yes,
        ..Spec::BASE
    },
    authenticate,
);

fn authenticate(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (user, password) = match call.args.len() {
        2 if !call.worker.node.has_default_password() => {
            return Err(CommandError::Other(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ));
        }
        2 => (DEFAULT_USER, call.args.get(1)),
        3 => (call.args.get(1), call.args.get(2)),
        _ => return Err(CommandError::Syntax),
    };
    auth::authenticate(call, user, password)?;
    call.reply().ok();
    Ok(Flow::Continue)
}

const HELLO: Command<NodeHandler> = Command::new(
    Spec {
        name: "hello",
        arity: -1,
        flags: FLAGS,
        group: Group::Connection,
        since: "6.0.0",
        summary: "Negotiates the protocol, and optionally authenticates and names the connection.",
        args: &[Arg {
            optional: true,
            ..Arg::required(
                "arguments",
                ArgKind::Block(&[
                    Arg::required("protover", ArgKind::Integer),
                    Arg::optional(
                        "auth",
                        "AUTH",
                        ArgKind::Block(&[
                            Arg::required("username", ArgKind::String),
                            Arg::required("password", ArgKind::String),
                        ]),
                    ),
                    Arg::optional("clientname", "SETNAME", ArgKind::String),
                ]),
            )
        }],
        is_secret: |args, at| {
            let is_auth = |at| args.get(at).eq_ignore_ascii_case(b"AUTH");
            at > 2 && (is_auth(at - 1) || is_auth(at - 2))
        },
        traits: Traits::SETS_STREAM_CONTEXT.with(Traits::STREAM_PROTOCOL),
        on_sentinel_port: Availability::Yes,
        ..Spec::BASE
    },
    hello,
);

/// The options of HELLO.
#[derive(Default)]
struct Wanted<'a> {
    protocol: Option<Protocol>,
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

fn hello(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let wanted = wanted(call)?;
    if let Some((user, password)) = wanted.credentials {
        auth::authenticate(call, user, password)?;
    }
    if call.session.restrictions.has(Restrictions::UNAUTHENTICATED) {
        return Err(CommandError::Other(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
             <proto> AUTH <user> <pass> option can be used to authenticate the client and select \
             the RESP protocol version at the same time",
        ));
    }
    if let Some(name) = wanted.name {
        client::set_name(call.session, name);
    }
    if let Some(protocol) = wanted.protocol {
        call.session.set_protocol(protocol);
    }
    introduce(call);
    Ok(Flow::Continue)
}

fn wanted<'a>(call: &NodeCall<'a>) -> Result<Wanted<'a>, CommandError> {
    let args = call.args;
    let mut wanted = Wanted::default();
    if args.len() < 2 {
        return Ok(wanted);
    }
    let version = parse_i64(args.get(1))
        .ok_or(CommandError::Other("ERR Protocol version is not an integer or out of range"))?;
    wanted.protocol = Some(match version {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return Err(CommandError::Other("NOPROTO unsupported protocol version")),
    });
    let mut at = 2;
    while at < args.len() {
        let (option, left) = (args.get(at), args.len() - 1 - at);
        if option.eq_ignore_ascii_case(b"AUTH") && left >= 2 {
            wanted.credentials = Some((args.get(at + 1), args.get(at + 2)));
            at += 3;
        } else if option.eq_ignore_ascii_case(b"SETNAME") && left >= 1 {
            let name = args.get(at + 1);
            client::check_label(name, "Client names")?;
            wanted.name = Some(name);
            at += 2;
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(CommandError::Detailed(format!(
                "ERR Syntax error in HELLO option '{option}'"
            )));
        }
    }
    Ok(wanted)
}

fn introduce(call: &mut NodeCall<'_>) {
    let id = call.session.address.id as i64;
    let version = if call.session.protocol == Protocol::Resp3 { 3 } else { 2 };
    let Presentation { mode, hides_role, .. } = call.session.presentation(&call.worker.node);
    let is_master = hides_role || is_master(&call.worker.replica.replication);
    let has_role = mode != ServerMode::Sentinel;
    let zone = own_zone(&call.worker.node);
    let redis_version = call.worker.replica.settings.presentation.redis_version();
    let mut reply = call.reply();
    reply.map(6 + usize::from(has_role) + usize::from(!zone.is_empty()));
    reply.bulk(b"server");
    reply.bulk(version::SERVER.as_bytes());
    reply.bulk(b"version");
    reply.bulk(redis_version.as_bytes());
    reply.bulk(b"proto");
    reply.integer(version);
    reply.bulk(b"id");
    reply.integer(id);
    reply.bulk(b"mode");
    reply.bulk(mode.name().as_bytes());
    if has_role {
        reply.bulk(b"role");
        reply.bulk(if is_master { b"master" } else { b"replica" });
    }
    reply.bulk(b"modules");
    super::module::reply_modules(&mut reply);
    if !zone.is_empty() {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use trefoil_node::testing::TestNode;

    use crate::test_node;

    const NOAUTH: &str = "-NOAUTH Authentication required.";
    const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

    fn with_password() -> TestNode {
        let node = test_node(1);
        *node.node.replica.settings.requirepass.write().expect("the lock is not poisoned") =
            b"secret".to_vec();
        node
    }

    #[test]
    fn hello_reports_the_fields_that_clients_read() {
        let mut node = test_node(1);
        let mut client = node.client();
        let fields = |proto: u32| {
            let module = if proto == 3 { "%4" } else { "*8" };
            format!(
                "$6 server $5 redis $7 version $5 7.4.0 $5 proto :{proto} $2 id :1 $4 mode \
                 $10 standalone $4 role $6 master $7 modules *1 {module} $4 name $6 ReJSON \
                 $3 ver :80000 $4 path $0  $4 args *0"
            )
        };
        node.check(
            &mut client,
            &[
                ("HELLO", &format!("*14 {}", fields(2))),
                ("HELLO 3 SETNAME me", &format!("%7 {}", fields(3))),
                ("CLIENT GETNAME", "$2 me"),
                ("HELLO", &format!("%7 {}", fields(3))),
                ("HELLO 2 AUTH default whatever", &format!("*14 {}", fields(2))),
                ("HELLO 4", "-NOPROTO unsupported protocol version"),
                ("HELLO x", "-ERR Protocol version is not an integer or out of range"),
                ("HELLO 2 AUTH a", "-ERR Syntax error in HELLO option 'AUTH'"),
                ("HELLO 2 SETNAME", "-ERR Syntax error in HELLO option 'SETNAME'"),
                ("HELLO 3 AUTH a b", WRONGPASS),
                (
                    "HELLO 3 SETNAME \"a b\"",
                    "-ERR Client names cannot contain spaces, newlines or special characters.",
                ),
                ("GET nothing", "$-1"),
            ],
        );
    }

    #[test]
    fn without_a_password_there_is_nothing_to_authenticate() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                (
                    "AUTH x",
                    "-ERR AUTH <password> called without any password configured for the default \
                     user. Are you sure your configuration is correct?",
                ),
                ("AUTH default x", "+OK"),
                ("AUTH other x", WRONGPASS),
                ("AUTH a b c", "-ERR syntax error"),
            ],
        );
    }

    #[test]
    fn nothing_is_served_before_authentication() {
        let mut node = with_password();
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("GET k", NOAUTH),
                ("PING", NOAUTH),
                ("CLIENT ID", NOAUTH),
                ("AUTH Secret", WRONGPASS),
                ("AUTH other secret", WRONGPASS),
                ("GET k", NOAUTH),
                ("AUTH secret", "+OK"),
                ("GET k", "$-1"),
                ("AUTH wrong", WRONGPASS),
                ("GET k", "$-1"),
                ("RESET", "+RESET"),
                ("GET k", NOAUTH),
                ("AUTH default secret", "+OK"),
                ("GET k", "$-1"),
            ],
        );
    }

    #[test]
    fn hello_can_authenticate() {
        let mut node = with_password();
        let mut client = node.client();
        let refused = node.run(&mut client, "HELLO 3");
        assert!(refused.starts_with("-NOAUTH HELLO must be called with the client already"));
        assert_eq!(node.run(&mut client, "HELLO 3 AUTH default x"), WRONGPASS);
        assert!(node.run(&mut client, "HELLO 3 AUTH default secret").starts_with("%7 "));
        node.check(&mut client, &[("GET k", "_")]);
    }

    #[test]
    fn removing_the_password_admits_every_client() {
        let mut node = with_password();
        let mut client = node.client();
        node.check(&mut client, &[("GET k", NOAUTH)]);
        node.node.replica.settings.requirepass.write().expect("the lock is not poisoned").clear();
        node.check(&mut client, &[("GET k", "$-1")]);
    }
}
