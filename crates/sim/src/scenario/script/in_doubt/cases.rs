//! Pairs of conditional commands that cannot both see the initial data.
//!
//! In a line, `%` stands for a prefix of the case's keys `%a`, `%b` and `%c`, and `@` for the
//! number of the client. `LUA` starts a script, in which the keys are `a`, `b` and `c`.

use crate::world::words;

pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) setup: &'static [&'static str],
    /// What a primary runs before it is deposed.
    pub(super) command: &'static str,
    /// What the last primary runs.
    pub(super) rival: &'static str,
    /// They show all that the commands can change.
    pub(super) reads: &'static [&'static str],
}

/// A case in which all clients run the same command.
const fn race(
    name: &'static str,
    setup: &'static [&'static str],
    command: &'static str,
    reads: &'static [&'static str],
) -> Case {
    Case { name, setup, command, rival: command, reads }
}

/// The only case whose command may be repeated.
const ONCE: Case = race(
    "ONCE",
    &["SET %a 100"],
    "ONCE %@ LUA if call('GET',a)=='100' then call('SET',a,0) return call('HINCRBY',b,@,100) end",
    &["GET %a", "HMGET %b 1 2 3"],
);

pub(super) const CASES: [Case; 16] = [
    ONCE,
    Case {
        name: "transfer between counters",
        setup: &["INCRBY %a 100"],
        command: "LUA if call('GET',a)=='100' then call('DECRBY',a,100) call('INCRBY',b,100) end",
        rival: "LUA if call('GET',a)=='100' then call('DECRBY',a,100) call('INCRBY',c,100) end",
        reads: &["MGET %a %b %c"],
    },
    Case {
        name: "transfer between plain values",
        setup: &["MSET %a 100 %b 0 %c 0"],
        command: "LUA if call('GET',a)=='100' then return call('MSET',a,0,b,100) end",
        rival: "LUA if call('GET',a)=='100' then return call('MSET',a,0,c,100) end",
        reads: &["MGET %a %b %c"],
    },
    race(
        "transfer between hash fields",
        &["HSET %a 0 100"],
        "LUA if call('HGET',a,0)=='100' then call('HINCRBY',a,0,-100) call('HSET',a,@,100) end",
        &["HMGET %a 0 1 2 3"],
    ),
    race("SET NX", &[], "SET %a @ NX PXAT 9000000000000@", &["GET %a", "PEXPIRETIME %a"]),
    race(
        "SET NX with a fencing token",
        &[],
        "LUA if call('SET',a,@,'NX') then return call('INCR',b) end",
        &["MGET %a %b"],
    ),
    race(
        "reentrant lock",
        &[],
        "LUA if call('EXISTS',a)==0 or call('HEXISTS',a,@)==1 then \
         call('HINCRBY',a,@,1) return call('PEXPIREAT',a,'9000000000000@') end",
        &["HMGET %a 1 2 3", "PEXPIRETIME %a"],
    ),
    race(
        "semaphore in a set",
        &["SADD %a 0"],
        "LUA if call('SCARD',a)<2 then return call('SADD',a,@) end",
        &["SMISMEMBER %a 0 1 2 3"],
    ),
    race(
        "semaphore in a sorted set",
        &["ZADD %a 0 0"],
        "LUA if call('ZCARD',a)<2 then return call('ZADD',a,@,@) end",
        &["ZRANGE %a 0 -1 WITHSCORES"],
    ),
    race(
        "token in a list",
        &["RPUSH %a token"],
        "LMOVE %a %b LEFT LEFT",
        &["LRANGE %a 0 -1", "LRANGE %b 0 -1"],
    ),
    race("pop", &["RPUSH %a 1 2 3 4 5 6 7"], "LPOP %a @", &["LRANGE %a 0 -1"]),
    Case {
        name: "DEL",
        setup: &["HSET %a 0 user", "SET %b data"],
        command: "LUA if call('HLEN',a)==1 then return call('DEL',a,b) end",
        rival: "LUA if call('EXISTS',b)==1 then return call('HSET',a,@,'user') end",
        reads: &["HMGET %a 0 1", "GET %b"],
    },
    race(
        "XADD",
        &["XADD %a 1-1 by 0"],
        "LUA if call('XLEN',a)==1 then return call('XADD',a,'2-@','by',@) end",
        &["XRANGE %a - +"],
    ),
    race(
        "XREADGROUP",
        &["LUA for id=1,7 do call('XADD',a,id,'job',id) end", "XGROUP CREATE %a group 0"],
        "XREADGROUP GROUP group client@ COUNT @ STREAMS %a >",
        &["XPENDING %a group", "XINFO GROUPS %a"],
    ),
    race(
        "JSON",
        &[r#"JSON.SET %a $ {"seats":1,"guests":[]}"#],
        "LUA if call('JSON.GET',a,'$.seats')=='[1]' then \
         call('JSON.NUMINCRBY',a,'$.seats',-1) return call('JSON.ARRAPPEND',a,'$.guests',@) end",
        &["JSON.GET %a $.seats", "JSON.GET %a $.guests"],
    ),
    Case {
        name: "rival that writes another key",
        setup: &["MSET %a on %b on"],
        command: "LUA if call('GET',b)=='on' then return call('SET',a,'off') end",
        rival: "LUA if call('GET',a)=='on' then return call('SET',b,'off') end",
        reads: &["MGET %a %b"],
    },
];

/// The words of a line, for the keys with this prefix.
pub(super) fn expand(line: &str, prefix: &str, client: u8) -> Vec<String> {
    let line = line.replace('%', prefix).replace('@', &client.to_string());
    let Some((before, body)) = line.split_once("LUA ") else { return words(&line) };
    let source = format!("local call,a,b,c=redis.call,unpack(KEYS) {body}").replace(' ', "\n");
    words(&format!("{before}EVAL {source} 3 {prefix}a {prefix}b {prefix}c"))
}
