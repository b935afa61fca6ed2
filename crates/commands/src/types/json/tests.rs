//! Tests of the replies of the JSON commands on one node.

use crate::hold::Hold;
use crate::testing::Server;

const NO_KEY: &str = "-ERR could not perform this operation on a key that doesn't exist";
const TAKES_LONG: &str = "-ERR the command is too slow to run in this context";
const DOCUMENT: &str = r#"{"n":1,"s":"é\n","t":true,"l":[1,1.0,"a"],"o":{"n":2.5,"l":null}}"#;

/// Runs words that are separated by blanks, with quotes taken literally. The reply has blanks for
/// line ends, and no lengths of strings.
pub(super) fn run(server: &mut Server, line: &str) -> String {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let reply = String::from_utf8(server.run_words(&words)).expect("UTF-8");
    let (mut lines, mut parts) = (reply.split_terminator("\r\n"), Vec::new());
    while let Some(line) = lines.next() {
        let len = line.strip_prefix('$').and_then(|len| len.parse::<usize>().ok());
        let part = len.and_then(|_| lines.next()).unwrap_or(line);
        assert!(len.is_none_or(|len| len == part.len()), "{reply}");
        parts.push(part);
    }
    parts.join(" ")
}

fn check(server: &mut Server, cases: &[(&str, &str)]) {
    for (line, expected) in cases {
        assert_eq!(run(server, line), *expected, "{line:.200}");
    }
}

/// A server with a document in the key `k`.
fn with(json: &str) -> Server {
    let mut server = Server::new();
    check(&mut server, &[(&format!("JSON.SET k $ {json}"), "+OK")]);
    server
}

#[test]
fn get_replies_in_the_dialect_of_its_paths() {
    check(
        &mut with(DOCUMENT),
        &[
            ("JSON.GET k", DOCUMENT),
            ("JSON.GET k noescape .", DOCUMENT),
            ("JSON.GET k $", &format!("[{DOCUMENT}]")),
            ("JSON.GET k $..n", "[1,2.5]"),
            ("JSON.GET k ..n", "1"),
            ("JSON.GET k $.x", "[]"),
            ("JSON.GET k x", "-ERR Path '$.x' does not exist"),
            (r#"JSON.GET k t ["n"] t"#, r#"{"t":true,"[\"n\"]":1}"#),
            ("JSON.GET k ..n $.x", r#"{"..n":[1,2.5],"$.x":[]}"#),
            ("JSON.GET k t x", "-ERR Path 'x' does not exist"),
            ("JSON.GET k INDENT > $.o NEWLINE / SPACE _", r#"[/>{/>>"n":_2.5,/>>"l":_null/>}/]"#),
            ("JSON.GET k INDENT", "-ERR wrong number of arguments for 'json.get' command"),
            ("JSON.GET k FORMAT EXPAND", "-ERR FORMAT argument is not supported on RESP2"),
            ("JSON.GET none $", "$-1"),
            ("SET string 1", "+OK"),
            ("JSON.SET other . {}", "+OK"),
            ("JSON.MGET k none string other $..n", "*4 [1,2.5] $-1 $-1 []"),
            ("JSON.MGET k other n", "*2 1 $-1"),
            ("TYPE k", "+ReJSON-RL"),
        ],
    );
}

#[test]
fn set_replaces_values_and_adds_members() {
    check(
        &mut Server::new(),
        &[
            ("JSON.SET k $.a 1", "-ERR new objects must be created at the root"),
            ("JSON.SET k $ {} XX", "$-1"),
            ("JSON.SET k $ {a}", "-ERR key must be a string at line 1 column 2"),
            ("JSON.SET k $ {} NX XX", "-ERR syntax error"),
            ("JSON.SET k $ {} FORMAT BSON", "-ERR wrong format; only JSON is supported"),
            ("EXISTS k", ":0"),
            (r#"JSON.SET k . {"b":{"b":1}} nx FORMAT JSON"#, "+OK"),
            ("EXPIRE k 100", ":1"),
            ("JSON.SET k $ 1 NX", "$-1"),
            ("JSON.SET k $.a [0] XX", "$-1"),
            ("JSON.SET k $.a [0] NX", "+OK"),
            ("JSON.SET k $.a [1] NX", "$-1"),
            ("JSON.SET k $.x.y 1", "$-1"),
            ("JSON.SET k $.a.y 1", "$-1"),
            ("JSON.SET k $.a[1] 1", "-ERR array index out of range"),
            ("JSON.SET k $..x 1", "-ERR wrong static path"),
            ("JSON.SET k a[-1] 7 XX", "+OK"),
            (r#"JSON.SET k $..b {"b":2}"#, "+OK"),
            ("JSON.GET k", r#"{"b":{"b":2},"a":[7]}"#),
            ("JSON.SET k $ 1", "+OK"),
            ("TTL k", ":100"),
        ],
    );
}

#[test]
fn mset_from_a_redis_source_skips_what_redis_skipped() {
    let mut server = with("{}");
    server.writer.ignores_expiry = true;
    check(&mut server, &[("JSON.MSET k $.x.y 1 k $.a 2", "+OK"), ("JSON.GET k", r#"{"a":2}"#)]);
}

#[test]
fn mset_applies_all_triplets_in_order_or_none() {
    let mut server = with(r#"{"a":1}"#);
    let too_deep = format!("$.a {}{}", "[".repeat(128), "]".repeat(128));
    run(&mut server, "SET string 1");
    for bad in [
        "k $",
        "k $ x",
        "k $[ 1",
        "k $[0] 1",
        "none $.a 1",
        "k x.y 1",
        "k $.a.b 1",
        "k $..x 1",
        "string $ 1",
        &format!("k {too_deep}"),
    ] {
        assert!(
            run(&mut server, &format!("JSON.MSET new $ 1 k $.a 2 {bad}")).starts_with('-'),
            "{bad}"
        );
        check(&mut server, &[("JSON.MGET new k .", r#"*2 $-1 {"a":1}"#)]);
    }
    check(
        &mut server,
        &[
            ("JSON.MSET k $.l [] k $.l[0] 1", "-ERR array index out of range"),
            (
                "JSON.MSET k $.a 2 k $.x.y 1",
                "-ERR Path '$.x.y' has no parent object in key 'k'; create it first",
            ),
            ("JSON.MSET new $ {} k $.l [0,1] new $.a {} k $.l[-1] 5 new $.a.b 1", "+OK"),
            ("JSON.MGET new k .", r#"*2 {"a":{"b":1}} {"a":1,"l":[0,5]}"#),
            ("JSON.MSET k $.b 5 k $.l[0] 5 k $..*[?(@==5)] 6", "+OK"),
            ("JSON.GET k", r#"{"a":1,"l":[6,6],"b":6}"#),
        ],
    );
}

#[test]
fn merge_follows_rfc_7396() {
    for (target, path, patch, result) in [
        (r#"{"a":1,"b":2}"#, "$", r#"{"a":null,"c":3,"x":null}"#, r#"{"b":2,"c":3}"#),
        (r#"{"a":{"b":1,"c":2}}"#, ".", r#"{"a":{"b":[null]}}"#, r#"{"a":{"b":[null],"c":2}}"#),
        ("[1]", "$", r#"{"a":{"b":null,"c":1},"d":null}"#, r#"{"a":{"c":1}}"#),
        (r#"{"a":1}"#, "$", r#"{"a":null}"#, "{}"),
        (r#"{"a":1}"#, "$", "{}", r#"{"a":1}"#),
        (r#"{"a":{}}"#, "$.a", "null", r#"{"a":null}"#),
        ("{}", "$.a", r#"{"b":null}"#, r#"{"a":{"b":null}}"#),
        (r#"{"b":{"b":1}}"#, "$..b", r#"{"f":3}"#, r#"{"b":{"b":{"f":3},"f":3}}"#),
        (r#"{"b":{"f":{"b":1}}}"#, "$..b", r#"{"f":3}"#, r#"{"b":{"f":3}}"#),
    ] {
        let merge = format!("JSON.MERGE k {path} {patch}");
        check(&mut with(target), &[(&merge, "+OK"), ("JSON.GET k", result)]);
    }
    check(
        &mut Server::new(),
        &[
            ("JSON.MERGE k $.a 1", "-ERR new objects must be created at the root"),
            ("JSON.MERGE k $ {} NX", "-ERR syntax error"),
            ("JSON.MERGE k $ {}", "+OK"),
            ("JSON.MERGE k $.a.b 1", "$-1"),
        ],
    );
}

#[test]
fn values_are_deleted_and_cleared() {
    check(
        &mut with(r#"{"a":{"a":1},"l":[0,1,2,3,4,5],"n":1.5,"z":0,"e":[],"s":"x"}"#),
        &[
            ("JSON.DEL k $..a", ":1"),
            ("JSON.FORGET k $.l[0,5,0,2]", ":3"),
            ("JSON.DEL k $.l[1:2]", ":1"),
            ("JSON.DEL k x", ":0"),
            ("JSON.GET k l", "[1,4]"),
            ("JSON.CLEAR k $..*", ":2"),
            ("JSON.GET k", r#"{"l":[],"n":0,"z":0,"e":[],"s":"x"}"#),
            ("JSON.CLEAR k", ":1"),
            ("JSON.DEL k $.*", ":0"),
            ("JSON.GET k", "{}"),
            ("JSON.DEL k", ":1"),
            ("JSON.DEL k", ":0"),
            ("JSON.SET k $ [1,2]", "+OK"),
            ("JSON.DEL k $[0]", ":1"),
            ("EXISTS k", ":1"),
            ("JSON.DEL k $[0]", ":1"),
            ("EXISTS k", ":0"),
        ],
    );
}

#[test]
fn scalars_are_changed() {
    check(
        &mut with(DOCUMENT),
        &[
            ("JSON.NUMINCRBY k $.* 2", "[3,null,null,null,null]"),
            ("JSON.NUMINCRBY k ..n 1", "3.5"),
            ("JSON.NUMMULTBY k $..n 2", "[8,7.0]"),
            ("JSON.NUMPOWBY k $['n','n'] 2", "[64,64]"),
            ("JSON.NUMINCRBY k $..n 9223372036854775807", "-ERR numeric overflow"),
            ("JSON.NUMMULTBY k $..n 1e307", "-ERR result is not a number"),
            ("JSON.NUMINCRBY k n true", "-ERR bad input number"),
            (
                "JSON.NUMINCRBY k s 1",
                "-ERR Path '$.s' does not exist or does not contains a number",
            ),
            ("JSON.NUMINCRBY k $..n 0", "[64,7.0]"),
            ("JSON.TOGGLE k t", "false"),
            ("JSON.TOGGLE k $['t','n']", "*2 :1 $-1"),
            ("JSON.TOGGLE k n", "-ERR Path '$.n' does not exist or not a bool"),
            (r#"JSON.STRAPPEND k $['s','n'] "\"""#, "*2 :4 $-1"),
            (r#"JSON.STRAPPEND k s """#, ":4"),
            (
                "JSON.STRAPPEND k s 1",
                "-WRONGTYPE wrong type of path value - expected string but found 1",
            ),
            (r#"JSON.STRAPPEND k "a""#, "-ERR Path '$' does not exist or not a string"),
            ("JSON.GET k s", r#""é\n\"""#),
        ],
    );
}

#[test]
fn arrays_are_changed() {
    check(
        &mut with(r#"{"a":[0],"b":[],"c":1}"#),
        &[
            ("JSON.ARRINSERT k $.* 1 9", "-ERR index out of bounds"),
            ("JSON.ARRAPPEND k $.* 1 x", "-ERR expected value at line 1 column 1"),
            ("JSON.ARRAPPEND k $.* 1 [2]", "*3 :3 :2 $-1"),
            ("JSON.ARRINSERT k a -1 7 8", ":5"),
            ("JSON.ARRAPPEND k c 1", "-ERR Path 'c' does not exist or not an array"),
            ("JSON.ARRINSERT k $..* 0 5", "*12 :6 :3 $-1 $-1 $-1 $-1 $-1 :2 $-1 $-1 :2 $-1"),
            ("JSON.GET k", r#"{"a":[5,0,1,7,8,[5,2]],"b":[5,1,[5,2]],"c":1}"#),
            ("JSON.ARRPOP k $.*", "*3 [5,2] [5,2] $-1"),
            ("JSON.ARRPOP k a -99", "5"),
            ("JSON.ARRPOP k a x", "-ERR value is not an integer or out of range"),
            ("JSON.ARRPOP k", "-ERR Path '$' does not exist or not an array"),
            ("JSON.ARRTRIM k $.* 2 -1", "*3 :2 :0 $-1"),
            ("JSON.ARRTRIM k a 0 -9", ":1"),
            ("JSON.ARRPOP k *", "$-1"),
            ("JSON.GET k", r#"{"a":[],"b":[],"c":1}"#),
        ],
    );
}

#[test]
fn values_are_described() {
    check(
        &mut with(DOCUMENT),
        &[
            ("JSON.TYPE k $.*", "*5 integer string boolean array object"),
            ("JSON.TYPE k $.o.*", "*2 number null"),
            ("JSON.STRLEN k $['s','n']", "*2 :3 $-1"),
            ("JSON.ARRLEN k $..l", "*2 :3 $-1"),
            ("JSON.OBJLEN k", ":5"),
            ("JSON.OBJKEYS k $['o','n']", "*2 *2 n l $-1"),
            ("JSON.ARRINDEX k $..l 1.0", "*2 :1 $-1"),
            ("JSON.ARRINDEX k l 1 1", ":-1"),
            (r#"JSON.ARRINDEX k l "a" 0 -1"#, ":-1"),
            (r#"JSON.ARRINDEX k l "a" -1 0"#, ":2"),
            ("JSON.RESP k", "*11 +{ n :1 s é\n t +true l *4 +[ :1 1 a o *5 +{ n 2.5 l $-1"),
            ("JSON.DEBUG FIELDS k", ":10"),
            ("JSON.DEBUG FIELDS k $['n','l']", "*2 :1 :3"),
            ("JSON.DEBUG DEPTH k", ":2"),
            ("JSON.DEBUG MEMORY k $.l", "*1 :11"),
            ("JSON.DEBUG X", "-ERR unknown subcommand 'X'. Try JSON.DEBUG HELP."),
            ("JSON.TYPE k $ $", "-ERR syntax error"),
        ],
    );
}

#[test]
fn each_command_has_its_replies_for_missing_values() {
    let (absent, as_written) = ("-ERR Path '$.x' does not exist", "-ERR Path 'x' does not exist");
    let not = |what: &str| format!("-ERR Path '$.x' does not exist or not {what}");
    let mut server = with("{}");
    run(&mut server, "SET string 1");
    // A missing key with a legacy path and with a JSONPath, then a missing legacy path.
    for (command, rest, replies) in [
        ("STRLEN", "", ["$-1", NO_KEY, absent]),
        ("ARRLEN", "", ["$-1", NO_KEY, as_written]),
        ("OBJLEN", "", ["$-1", &not("an object"), "$-1"]),
        ("OBJKEYS", "", ["$-1", NO_KEY, "$-1"]),
        ("TYPE", "", ["$-1", "$-1", "$-1"]),
        ("RESP", "", ["$-1", "$-1", absent]),
        ("ARRINDEX", " 1", [as_written, absent, absent]),
        ("DEBUG MEMORY", "", [":0", "*0", absent]),
        ("DEBUG FIELDS", "", ["$-1", "*0", absent]),
        ("TOGGLE", "", [NO_KEY, NO_KEY, &not("a bool")]),
        ("ARRTRIM", " 0 1", [NO_KEY, NO_KEY, &not("an array")]),
        ("STRAPPEND", " \"\"", [NO_KEY, NO_KEY, &not("a string")]),
    ] {
        let others = ["*0", "-WRONGTYPE Existing key has wrong Redis type"];
        let targets = ["none x", "none $.x", "k x", "k $.x", "string $"];
        for (target, reply) in targets.into_iter().zip(replies.into_iter().chain(others)) {
            check(&mut server, &[(&format!("JSON.{command} {target}{rest}"), reply)]);
        }
    }
}

#[test]
fn resp3_has_native_numbers() {
    let mut server = with(DOCUMENT);
    server.speak_resp3();
    check(
        &mut server,
        &[
            ("JSON.GET k $..n", "[1,2.5]"),
            ("JSON.TYPE k", "*1 object"),
            ("JSON.TYPE k $..n", "*1 *2 integer number"),
            ("JSON.TYPE none $", "*1 _"),
            ("JSON.NUMINCRBY k ..n 1", "*2 :2 ,3.5"),
            ("JSON.NUMMULTBY k s 1", "*1 _"),
            ("JSON.RESP k $.o", "*1 *5 +{ n ,3.5 l _"),
            ("JSON.GET k FORMAT EXPAND o $.t", "*2 *1 %2 n ,3.5 l _ *1 #t"),
            ("JSON.GET k FORMAT EXPAND1 $.l[*]", "*1 *3 :1 ,1 \"a\""),
            ("JSON.GET k FORMAT STRINGS", "-ERR wrong reply format"),
            ("JSON.ARRPOP k FORMAT EXPAND $.l 0", "*1 :1"),
        ],
    );
}

#[test]
fn only_expensive_commands_ask_to_run_detached() {
    let members: Vec<_> = (0..40_000).map(|it| format!(r#""m{it}":[{it},"some-text"]"#)).collect();
    let json = format!("{{{}}}", members.join(","));
    let mut server = with(&json);
    server.hold = Hold::Brief;
    let (set, append) = (format!("JSON.SET k $ {json}"), format!("JSON.ARRAPPEND k m1 {json}"));
    for line in ["GET k", "GET k $..x", "OBJKEYS k", "RESP k", "DEBUG DEPTH k", "DEL k $.*[0]"] {
        check(&mut server, &[(&format!("JSON.{line}"), TAKES_LONG)]);
    }
    check(
        &mut server,
        &[
            (&set, TAKES_LONG),
            (&append, TAKES_LONG),
            ("JSON.MSET k $.m1 1 k $..x 1", TAKES_LONG),
            ("JSON.CLEAR k", TAKES_LONG),
            ("JSON.NUMINCRBY k $.m39999[0] 1", "[40000]"),
            ("JSON.MSET k $.m2 {} k $.m2.a 1", "+OK"),
            (r#"JSON.MERGE k $ {"m3":null,"m4":4}"#, "+OK"),
            ("JSON.DEL k m5", ":1"),
            ("JSON.GET k $['m1','m2','m3','m4','m5']", r#"[[1,"some-text"],{"a":1},4]"#),
        ],
    );
}

#[test]
fn paths_and_replies_are_limited() {
    let mut server = with(&("[".repeat(100) + &"]".repeat(100)));
    server.string_len_max = 100_000;
    let too_long = "-ERR the reply would exceed proto-max-bulk-len";
    let too_much = "-ERR the path visits or matches too many values; use a more specific path";
    check(
        &mut server,
        &[
            ("JSON.DEL k $..*..*..*..*", too_much),
            ("JSON.GET k $..*..*", too_long),
            ("JSON.RESP k $..*..*", too_long),
            (&format!("JSON.GET k INDENT {}", "x".repeat(100)), too_long),
            (&format!("JSON.MGET {}$", "k ".repeat(1000)), too_long),
            (&format!("JSON.ARRAPPEND k $..*..* \"{}\"", "x".repeat(100_000)), too_much),
            ("JSON.DEBUG DEPTH k", ":99"),
        ],
    );
}

#[test]
fn a_command_that_exceeds_the_headroom_changes_nothing() {
    let (mut server, large) = (Server::new(), format!("\"{}\"", "x".repeat(1_200_000)));
    let document = format!(r#"{{"s":{large},"t":{large},"l":[{}0]}}"#, "0,".repeat(50_000));
    assert_eq!(run(&mut server, &format!("JSON.SET k $ {document}")), "+OK");
    server.take_records();
    server.keyspace.set_headroom(0);
    let writes = ["SET k $", "SET k $.n", "MSET a $ 1 b $", "MERGE k $", "ARRAPPEND k $.l"];
    let others = ["GET k", "GET k $.s", "MGET k $", "RESP k", "NUMINCRBY k $.l[*] 1"];
    for line in writes.map(|it| format!("{it} {large}")).iter().map(|it| &**it).chain(others) {
        let reply = run(&mut server, &format!("JSON.{line}"));
        assert!(reply.starts_with("-OOM the command needs"), "{line:.40}: {reply:.40}");
    }
    assert!(server.take_records().is_empty());
    // Small commands work, and the fold that the deletion calls for waits for memory.
    check(&mut server, &[("JSON.DEL k $.s", ":1"), ("JSON.GET k $.l[7]", "[0]")]);
    assert!(server.keyspace.memory() > 2_400_000);
    server.keyspace.set_headroom(u64::MAX);
    check(&mut server, &[("JSON.SET k $.n 1", "+OK")]);
    assert!(server.keyspace.memory() < 2_000_000);
    server.keyspace.set_headroom(0);
    check(&mut server, &[("JSON.CLEAR k $", ":1")]);
}
