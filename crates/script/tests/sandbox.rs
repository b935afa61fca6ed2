//! Seeded random input for the parsers, allocation failures, and the limits of conflict handlers.

mod fixture;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use trefoil_script::conflict::{Conflict, Sibling, resolve};

/// Sequences of up to 15 random pieces.
fn sequences(pieces: &[Vec<u8>], count: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut rng = SplitMix64::seed_from_u64(1);
    let mut below = move |bound: usize| rng.next_u32() as usize % bound;
    (0..count)
        .map(move |_| (0..below(16)).flat_map(|_| pieces[below(pieces.len())].clone()).collect())
}

fn pieces(text: &str) -> Vec<Vec<u8>> {
    text.split('|').map(Vec::from).collect()
}

#[test]
fn random_source_never_crashes() {
    let pieces = pieces(
        "redis.call(|return |KEYS|[|]|(|)|{|}|,|=|.|'|\\|--|[=[|]=]|\n|1| a | function | end | for | in \
         | do | local |unpack|...|#!lua| flags=| name=",
    );
    let mut engine = fixture::engine();
    sequences(&pieces, 20_000).for_each(|source| fixture::check_source(&mut engine, &source));
}

#[test]
fn random_input_never_crashes_a_codec() {
    let json = pieces("[|]|{\"a\":|}|,|\"|\\|\\ud83d|\\u00e9|1|-|.|e|0x|nan|null");
    let formats = pieces("b|I|i|c|c0|s|d|f|x|!|<|>|0|3|16|\0");
    let bytes = (0..4)
        .chain(0x80..0x83)
        .chain(0x90..0xa3)
        .chain(0xc0..0xe1)
        .map(|byte| vec![byte])
        .collect();
    let mut engine = fixture::engine();
    for pieces in [json, formats, bytes] {
        sequences(&pieces, 2_000).for_each(|input| fixture::check_codecs(&mut engine, &input));
    }
}

#[test]
fn an_allocation_can_fail_anywhere() {
    let source = b"local t = {} for i = 1, 30 do t['k' .. i] = {redis.call('x' .. i)} end
        pcall(coroutine.wrap(function() error(cjson.encode(t)) end))
        return cmsgpack.unpack(cmsgpack.pack(cjson.decode(cjson.encode(t)))).k30";
    let mut engine = fixture::engine();
    let mut failures = 0;
    for headroom in (0..40_000).step_by(16) {
        engine.collect_garbage();
        engine.set_memory_limit(engine.memory() + headroom);
        match fixture::eval(&mut engine, source, b"") {
            Ok(reply) => assert_eq!(reply, b"*1\r\n$3\r\nx30\r\n"),
            Err(_) => failures += 1,
        }
    }
    assert!((100..2_400).contains(&failures), "{failures}");
}

#[test]
fn a_chain_of_closures_cannot_outgrow_the_memory_limit() {
    let mut engine = fixture::engine();
    engine.set_memory_limit(1 << 20);
    let source = b"local f while true do local g = f f = function() return g end end";
    let error = fixture::eval(&mut engine, source, b"").expect_err("it never returns");
    assert!(error.contains("lua-memory-limit"), "{error}");
}

fn run_handler(source: &str) -> Result<Option<Vec<u8>>, String> {
    let siblings = [b"7", b"5"].map(|value| Sibling { value, region: "us", time_ms: 1 });
    resolve(source.as_bytes(), &Conflict { key: b"k", field: b"", siblings: &siblings })
}

#[test]
fn handlers_are_stopped_wherever_they_spend_their_time() {
    let setup = "local t, s = {}, ('1'):rep(4000) for i = 1, 5000 do t[i] = '' end";
    for (body, limit) in [
        ("", "instruction limit"),
        ("table.remove(t, 1) t[5000] = ''", "instruction limit"),
        ("table.sort(t)", "library"),
        ("table.concat(t)", "library"),
        ("table.insert(t, 1, '')", "library"),
        ("table.insert(t, -2e9, '')", "library"),
        ("unpack(t)", "library"),
        ("tonumber(s)", "library"),
        ("s:upper()", "library"),
        ("string.rep('', 2e9)", "library"),
        ("if #s < 1e6 then s = s .. s end local copy = s .. 'x'", "long strings"),
        ("s = s .. s", "memory"),
        ("t = {table.sort} t[2] = t table.sort(t, table.sort)", "nested"),
    ] {
        let error = run_handler(&format!("{setup} while true do {body} end")).expect_err(body);
        assert!(error.contains(limit), "{body}: {error}");
    }
}

#[test]
fn a_handler_reaches_its_limit_at_the_same_point_in_every_vm() {
    let succeeds = |rounds: &u32| {
        run_handler(&format!(
            "local t, s = {{}}, ('x'):rep(200000) for i = 1, {rounds} do t['k' .. i] = s:sub(1, i % 9) end"
        ))
        .is_ok()
    };
    let first_failure = (0..8_192).collect::<Vec<u32>>().partition_point(succeeds) as u32;
    assert!((0..10).all(|_| succeeds(&(first_failure - 1)) && !succeeds(&first_failure)));
}

#[test]
fn ordinary_handlers_fit_the_limits() {
    let source = "local t, text = {}, ''
        for i = 1, 4000 do table.insert(t, ('%04d'):format(i * 7 % 4000)) text = text .. 'ab' end
        table.sort(t)
        table.sort(siblings, function(a, b) return a.value < b.value end)
        return table.concat(t, ',', 1, 2) .. siblings[1].value .. #text";
    assert_eq!(run_handler(source), Ok(Some(b"0000,000158000".to_vec())));
}
