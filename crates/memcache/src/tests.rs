//! Tests of the gateway as a whole. tests/clients compares its behavior with memcached's.

use std::sync::Arc;

use proptest::prelude::*;
use trefoil_wire::Args;
use trefoil_wire::resp::{Limits, Parsed, Parser};

use crate::{Gateway, Login, Service, deadline_ms};

const REPLIES: [&str; 6] = [
    "*7\r\n$2\r\n12\r\n:3\r\n:4\r\n:2\r\n:-1\r\n:0\r\n:10\r\n",
    "+OK\r\n",
    "+NOT_FOUND\r\n",
    ":77\r\n",
    "-NOPERM no\r\n",
    "$5\r\na:1\r\n\r\n",
];

fn gateway(login: Login) -> Gateway {
    Gateway::new(Arc::new(Service::new(1, ([127, 0, 0, 1], 1).into(), 1024)), 0, login)
}

/// Takes the queued commands, which must be valid RESP, as lines of words.
fn commands(gateway: &mut Gateway) -> Vec<String> {
    let mut bytes = vec![0; gateway.commands().len()];
    gateway.take_commands(&mut bytes);
    let (mut rest, mut lines) = (&bytes[..], Vec::new());
    while !rest.is_empty() {
        let mut spans = Vec::new();
        let parsed = Parser::new().parse(rest, &Limits::default(), &mut spans);
        let Ok(Parsed::Command { consumed }) = parsed else { panic!("{parsed:?}") };
        let words: Vec<_> = Args::new(rest, &spans).iter().map(String::from_utf8_lossy).collect();
        lines.push(words.join(" "));
        rest = &rest[consumed..];
    }
    lines
}

#[test]
fn expiry_times_are_relative_up_to_thirty_days() {
    assert_eq!(deadline_ms(2_592_000, 5), Some(2_592_000_005));
    assert_eq!(deadline_ms(2_592_001, 5), Some(2_592_001_000));
    assert_eq!((deadline_ms(0, 5), deadline_ms(i64::MIN, 5)), (None, Some(0)));
    assert_eq!(deadline_ms(i64::MAX, 5), Some(i64::MAX as u64));
}

#[test]
fn an_error_for_one_key_ends_a_retrieval_with_one_line() {
    let mut gateway = gateway(Login::Done);
    gateway.on_requests(b"get a b c d\r\nget e\r\n");
    assert_eq!(commands(&mut gateway).len(), 5);
    gateway.on_replies([0, 4, 0, 4, 2].map(|at| REPLIES[at]).concat().as_bytes());
    assert_eq!(gateway.responses(), b"VALUE a 3 2\r\n12\r\nCLIENT_ERROR NOPERM no\r\nEND\r\n");
}

#[test]
fn a_request_that_wrote_in_part_has_an_unknown_outcome() {
    const REFUSED: &str = "-NOQUORUM no; nothing was done\r\n";
    const PARTIAL: &str =
        "SERVER_ERROR UNKNOWN the request may have been executed in part: NOQUORUM no\r\n";
    let refused = format!("SERVER_ERROR {}", &REFUSED[1..]);
    let (item, ok, miss) = (REPLIES[0], REPLIES[1], REPLIES[2]);
    let mut gateway = gateway(Login::Done);
    for (request, replies, last_line) in [
        ("flush_all", [REFUSED, ok], PARTIAL),
        ("flush_all 9", [ok, REFUSED], PARTIAL),
        ("flush_all", [REFUSED, "-UNKNOWN late\r\n"], PARTIAL),
        ("flush_all", [ok, ok], "OK\r\n"),
        ("flush_all", [REFUSED, REFUSED], &refused),
        ("gat 9 a b", [item, REFUSED], PARTIAL),
        ("gat 9 a b", [REFUSED, item], PARTIAL),
        ("gat 9 a b", [miss, REFUSED], &refused),
        ("get a b", [item, REFUSED], &refused),
    ] {
        gateway.on_requests(format!("{request}\r\n").as_bytes());
        gateway.on_replies(replies.concat().as_bytes());
        let response = String::from_utf8_lossy(gateway.responses()).into_owned();
        assert!(response.ends_with(last_line), "{request} {replies:?}: {response}");
        gateway.on_sent(response.len());
    }
}

#[test]
fn a_command_may_have_more_than_nine_arguments() {
    let mut gateway = gateway(Login::Done);
    gateway.on_requests(b"ma k v c t C1 D2 J3 N4 T5 q Ox\r\n");
    assert_eq!(commands(&mut gateway), ["mc.incr k v c t C1 D2 J3 N4 T5"]);
}

#[test]
fn sets_carry_credentials_until_a_login_succeeds() {
    let mut gateway = gateway(Login::Required);
    for (command, reply) in
        [("auth u p", "-WRONGPASS\r\n"), ("auth u p", "+OK\r\n"), ("mc.set k u p", "+OK\r\n")]
    {
        gateway.on_requests(b"set k 0 0 3\r\nu p\r\n");
        assert_eq!(commands(&mut gateway), [command]);
        gateway.on_replies(reply.as_bytes());
    }
}

#[test]
fn endless_lines_and_http_close_the_connection() {
    let long_get = format!("get {}", "k ".repeat(5_000));
    for (login, input) in [
        (Login::Done, &*"x".repeat(9_000)),
        (Login::Required, &long_get),
        (Login::Done, "POST / HTTP/1.1"),
    ] {
        let mut gateway = gateway(login);
        gateway.on_requests(input.as_bytes());
        gateway.on_requests(b"\r\nflush_all\r\n");
        assert_eq!(commands(&mut gateway), ["quit"]);
    }
}

fn text_requests() -> impl Strategy<Value = Vec<u8>> {
    let line = "(gets?|gats?|set|cas|append|incr|delete|touch|flush_all|stats|m[gsdaen])\
                ( ([0-2]|-1|999|aw==|noreply|[bcfhklqstuvI]|[CDFJNORT]1|M[AED])){0,6}\r?\n(.?\r\n)?";
    prop::collection::vec(line, 1..40).prop_map(|lines| lines.concat().into_bytes())
}

fn binary_requests() -> impl Strategy<Value = Vec<u8>> {
    let shapes =
        [(0, 0), (1, 8), (4, 0), (5, 20), (13, 0), (14, 0), (16, 0), (33, 0), (35, 4), (99, 3)];
    let packet = (prop::sample::select(shapes.to_vec()), 1..4u8, prop::bool::weighted(0.1), 0..3u8);
    let packet = packet.prop_map(|((opcode, extras), key, has_value, fill)| {
        let body = extras + key + u8::from(has_value);
        let mut bytes = vec![0x80, opcode, 0, key, extras, 0, 0, 0, 0, 0, 0, body];
        bytes.resize(24 + usize::from(body), fill);
        bytes
    });
    prop::collection::vec(packet, 1..20).prop_map(|packets| packets.concat())
}

proptest! {
    #[test]
    fn valid_and_damaged_requests_translate_alike_however_they_are_split(
        mut input in prop_oneof![text_requests(), binary_requests()],
        damage in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
        piece in 1..30usize,
    ) {
        for (at, byte) in damage {
            *at.get_mut(&mut input) = byte;
        }
        let run = |piece| {
            let mut gateway = gateway(Login::Done);
            input.chunks(piece).for_each(|bytes| gateway.on_requests(bytes));
            let commands = commands(&mut gateway);
            let replies: String = REPLIES.into_iter().cycle().take(commands.len()).collect();
            replies.as_bytes().chunks(piece).for_each(|bytes| gateway.on_replies(bytes));
            (commands, gateway.responses().to_vec())
        };
        prop_assert_eq!(run(piece), run(usize::MAX));
    }
}
