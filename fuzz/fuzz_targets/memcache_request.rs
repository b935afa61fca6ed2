//! memcached's text, meta and binary requests. Each input goes to all three parsers, and must give
//! valid RESP and the same responses however it is split.

#![cfg_attr(fuzzing, no_main)]

use std::sync::Arc;

use trefoil_fuzz::fuzz_target;
use trefoil_memcache::{Gateway, Login, Service};
use trefoil_wire::resp::{Limits, Parsed, Parser};

const OPENINGS: [&[u8]; 12] = [
    b"",
    b"set k ",
    b"cas k 0 ",
    b"gats ",
    b"incr ",
    b"stats ",
    b"mg ",
    b"ms k ",
    b"md ",
    b"ma ",
    b"me ",
    b"\x80",
];
const REPLIES: [&[u8]; 4] = [
    b"*7\r\n$2\r\n12\r\n:3\r\n:4\r\n:2\r\n:-1\r\n:0\r\n:10\r\n",
    b"+NOT_FOUND\r\n",
    b"+OK\r\n",
    b"-NOPERM no\r\n",
];

fn translate(input: &[u8], piece: usize, login: Login) -> (Vec<u8>, Vec<u8>) {
    let service = Service::new(1, ([127, 0, 0, 1], 1).into(), 400);
    let mut gateway = Gateway::new(Arc::new(service), 0, login);
    input.chunks(piece).for_each(|bytes| gateway.on_requests(bytes));
    let commands = gateway.commands().to_vec();
    let mut rest = &commands[..];
    while !rest.is_empty() {
        let parsed = Parser::new().parse(rest, &Limits::default(), &mut Vec::new());
        let Ok(Parsed::Command { consumed }) = parsed else { panic!("{parsed:?}") };
        REPLIES[rest.len() % REPLIES.len()].chunks(piece).for_each(|it| gateway.on_replies(it));
        rest = &rest[consumed..];
    }
    (commands, gateway.responses().to_vec())
}

fuzz_target!(|data: &[u8]| {
    let Some((&choice, rest)) = data.split_first() else { return };
    let login = if choice < 224 { Login::Done } else { Login::Required };
    for opening in OPENINGS {
        let input = [opening, rest].concat();
        let whole = translate(&input, usize::MAX, login);
        assert_eq!(translate(&input, usize::from(choice % 32) + 1, login), whole);
    }
});
