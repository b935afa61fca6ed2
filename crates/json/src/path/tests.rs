//! Tests of paths: examples, limits, and a comparison with a naive evaluator.

use std::cmp::Ordering;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value as Model, json};

use super::*;
use crate::{DEPTH_MAX, Packed, Text};

const UNITS: usize = 1 << 20;

fn packed(json: &str) -> Packed {
    Packed::new(Text::parse(json.as_bytes()).expect("valid JSON").as_str())
}

/// The matches with commas between them.
fn run(document: &Packed, path: &str, units: usize) -> Result<String, PathError> {
    let budget = &mut Budget::new(units);
    let values = Path::parse(path.as_bytes(), budget)?.values(document.value(), usize::MAX, budget);
    Ok(values?.iter().map(|value| value.as_str()).collect::<Vec<_>>().join(","))
}

fn check(json: &str, cases: &[(&str, &str)]) {
    for (path, matches) in cases {
        assert_eq!(run(&packed(json), path, UNITS).as_deref(), Ok(*matches), "{path}");
    }
}

#[test]
fn both_dialects_select_members_and_items() {
    let json = r#"{"a":{"b":[0,1,2,3]},"a-b":4,"$c":5,"é:/":6,"7":7,"'\"\\\n😀":8,"":9}"#;
    check(json, &[("$", json), (".", json), ("$.x.y", ""), ("$[0]", ""), ("$.a.b.c", "")]);
    for path in ["$.a.b[1]", ".a.b[1]", "a.b[-3]", "[\"a\"].b.[1]", ".['a'] [ 'b' ][1]", "..b[1]"] {
        check(json, &[(path, "1")]);
    }
    check(json, &[("$.a-b", "4"), ("$c", "5"), ("$.$c", "5"), ("é:/", "6"), (".7", "7")]);
    check(json, &[("$[\"'\\\"\\\\\n😀\"]", "8"), (r#"$['\'"\\\n\ud83d\ude00']"#, "8")]);
    check(json, &[("$['7','','7']", "7,9,7"), ("a.*.*", "0,1,2,3"), ("$..[0,-1]", "0,3")]);
    check(json, &[("$.a.b[1:3]", "1,2"), ("$.a.b[::-2]", "3,1"), ("$.a.b[-9]", "0")]);
    check("[0,1]", &[("$[-9223372036854775808::9223372036854775807]", "0")]);
}

#[test]
fn filters_follow_redisjson() {
    let json = r#"{"p":"^b\\d","bad":"[","l":[1,2.0,"a","B1","b2",true,null,[1],{"a":1,"b":2}]}"#;
    check(
        json,
        &[
            ("$.l[?(@>=1&&@<2||@==2)]", "1,2.0"),
            ("$.l[?@ > 'B' && !(@ == \"a\")]", r#""B1","b2""#),
            (r#"$.l[?(@ =~ "(?i)^b\d")]"#, r#""B1","b2""#),
            ("$.l[?(@ =~ $.p)]", r#""b2""#),
            ("$.l[?(@ =~ $.bad || @ =~ 1 || false)]", ""),
            ("$.l[?(@ == null || true == @)]", "true,null"),
            (r#"$.l[?(@ == [1.0] || @ == {"b":2,"a":1})]"#, r#"[1],{"a":1,"b":2}"#),
            ("$.l[?(@.a<@.b)].b", "2"),
            ("$.l[?(@.* == 1)]", "[1]"),
            ("$.l[?(@.x == @.y)]", ""),
            ("$.l[0][?(@.x != 1e3)]", "1"),
            ("$[?(@[?(@.a)])][0]", "1"),
        ],
    );
}

#[test]
fn functions_measure_and_count() {
    check(
        r#"["é\n","😀",[7,[8]],{"a":1,"b":"x"},2]"#,
        &[
            ("$[?length(@) == 2]", r#""é\n",[7,[8]],{"a":1,"b":"x"}"#),
            ("$[?(length( @ )<length('ab'))]", r#""😀""#),
            ("$[?@.a && length(@.b) == @.a].b", r#""x""#),
            ("$[?length(@) == @.missing]", "2"),
            ("$[?length(@) <= length(length(@))]", "2"),
            ("$[?count(@..*) == 3 && count(@[0,0]) == 2.0][0]", "7"),
            ("$[?count($[?count(@.*) > 0]) == @]", "2"),
            ("$[?value(@.*.*) == 8][0]", "7"),
            ("$[?value(@.*) == 7]", ""),
            ("$..[?match(@, 'x')]", r#""x""#),
            ("$[?length(value(@..b)) == 1].a", "1"),
        ],
    );
    check(r#"[{"length":1,"match":2}]"#, &[("$[?@.length == 1].match", "2")]);
}

#[test]
fn match_and_search_take_an_iregexp_from_the_path_or_the_document() {
    for (pattern, text, expected) in [
        ("a|ab", "ab", [true, true]),
        ("a|b", "ab", [false, true]),
        ("a", "a\n", [false, true]),
        ("", "a", [false, true]),
        ("..", "😀\u{2028}", [true, true]),
        (".", "\r\n", [false, false]),
        (r"[.]|\.", "a", [false, false]),
        (r"[(\]&&~~]+", "(]&~", [true, true]),
        (r"\p{Lu}\p{L}{1,30}", "Жук", [true, true]),
        (r"[^\p{L}\p{Nd}]", "é٣", [false, false]),
        (r"[\p{P}\p{S}-]+\P{L}\p{Zl}", "-]\\^&\0\u{2028}", [true, true]),
        (r"\\p", r"\p", [true, true]),
        (r"(?i)a\d", "A1", [true, true]),
        ("a)(b", "ab", [false, false]),
        (r"\p{Unknown}", "a", [false, false]),
        ("[a", "a", [false, false]),
    ] {
        let json = json!([{"text": text, "pattern": pattern, "id": 1}]).to_string();
        for (function, holds) in ["match", "search"].into_iter().zip(expected) {
            for source in [&json!(pattern).to_string(), "@.pattern", "value($..pattern)"] {
                let path = format!("$[?{function}(@.text, {source})].id");
                check(&json, &[(&path, if holds { "1" } else { "" })]);
            }
        }
    }
    let cases = [("$[?search(@,$[0]) && !match(@,$[0])]", r#""11""#), ("$[?match(@,1)]", "")];
    check(r#"["1","11",1]"#, &cases);
}

#[test]
fn functions_are_checked_for_types_and_limits() {
    let values = ["length(@)", "length()>1", "length(@.*)>1", "count(1)>1", "value(@,@)>1"];
    let tests = ["match(@)", "match(@..a,'')", "search(@,'')==true", "size(@)>1", "count (@)>1"];
    for filter in values.iter().chain(&tests) {
        let result = run(&packed("[]"), &format!("$[?{filter}]"), UNITS);
        assert!(matches!(result, Err(PathError::Syntax { .. })), "{filter}");
    }
    let nested = "(".repeat(60) + &")".repeat(60);
    for pattern in ["(a{100}){100}", &"a".repeat(1025), &r"\p{Zs}".repeat(17), &nested] {
        for source in [&json!(pattern).to_string(), "@"] {
            let (json, path) = (json!([pattern]).to_string(), format!("$[?!match(@,{source})]"));
            let result = run(&packed(&json), &path, UNITS);
            assert!(matches!(result, Err(PathError::Pattern(_))), "{pattern}: {result:?}");
        }
    }
}

#[test]
fn invalid_paths_are_explained() {
    let error = |path: &str| run(&packed("1"), path, UNITS).expect_err(path).to_string();
    assert_eq!(
        error("$.a[x]"),
        "Error occurred on position 4, \"$.a[ ---->>>> x]\", expected one of the following: \
         <number>, a quoted name, ':', '*', '?'."
    );
    let brackets =
        ["$[", "$[]", "$[1", "$['a", "$['a\\", "$[1,]", "$[::0]", "$[9999999999999999999]"];
    let filters = ["$[?]", "$[?(@]", "$[?(@=1)]", "$[?(1)]", "$[?(@==x)]", "$[?(@==[1)]"];
    for path in
        ["", " ", "$.", "$..", "$...a", "a b", "a\0"].iter().chain(&brackets).chain(&filters)
    {
        assert!(error(path).starts_with("Error occurred on position "), "{path}");
    }
    for pattern in ["(", "(a{100}){100}", &"a".repeat(2000)] {
        assert!(error(&format!("$[?(@=~'{pattern}')]")).starts_with("invalid regular expression"));
    }
    for (path, limit) in [
        ("a".repeat(70_000), "65536 bytes"),
        (".a".repeat(2000), "1024 selectors"),
        (format!("$[?{}", "(".repeat(50_000)), "32 levels in a filter"),
        (format!("$[?{}", "!".repeat(50_000)), "32 levels in a filter"),
        ("[?@".repeat(100), "32 levels in a filter"),
        ("[?@=~'a']".repeat(17), "16 regular expressions"),
        ("[?search(@,@)]".repeat(17), "16 regular expressions"),
        (format!("$[?{}", "length(".repeat(5_000)), "32 levels in a filter"),
        ("[?@]".repeat(500), "272 nested steps"),
    ] {
        assert_eq!(error(&path), format!("the path is too complex: the limit is {limit}"));
    }
    assert_eq!(Path::parse(b"\xff", &mut Budget::new(9)).err(), Some(PathError::NotUtf8));
}

#[test]
fn the_budget_ends_expensive_paths() {
    let deep = packed(&("[".repeat(DEPTH_MAX) + "1" + &"]".repeat(DEPTH_MAX)));
    assert_eq!(run(&deep, "$..[?(@ == 1 && $..[?(@ == 1)])]", UNITS).as_deref(), Ok("1,1"));
    for path in [
        "$..*..*..*..*..x",
        &"[0,0]".repeat(100),
        "$..[?$..[?$..[?$..x]]]",
        "$[?count(@..*..*..*..*)>0]",
    ] {
        assert_eq!(run(&deep, path, UNITS), Err(PathError::OverBudget), "{path}");
    }
    let long = packed(&json!(vec!["a".repeat(100_000); 20]).to_string());
    for path in
        ["$[?(@ =~ 'b')]", "$[?match(@,'(a*)*b')]", "$[?$[?length(@)<1]]", "$[?($[?($[0] != @)])]"]
    {
        assert_eq!(run(&long, path, UNITS), Err(PathError::OverBudget), "{path}");
    }
}

#[test]
fn plain_lookups_are_cheap_in_large_documents() {
    let members = (0..50_000).map(|it| (format!("m{it}"), json!([it, it])));
    let name = "n".repeat(100_000);
    let document = json!({"a": members.collect::<Model>(), "l": vec![7; 50_000], &name: 1});
    let document = packed(&document.to_string());
    assert_eq!(run(&document, "$.a.m49999[-1]", 60).as_deref(), Ok("49999"));
    assert_eq!(run(&document, "$.l[40000:40002]", 60).as_deref(), Ok("7,7"));
    assert_eq!(run(&document, &format!("$[\"{name}\"]"), UNITS).as_deref(), Ok("1"));
}

/// The path of the naive evaluator. The flag of a segment means recursive descent.
type Naive = Vec<(bool, Vec<Pick>)>;

#[derive(Clone, Debug)]
enum Pick {
    Name(String),
    Index(i64),
    Slice(Option<i64>, Option<i64>, i64),
    All,
    Filter(Test),
}

#[derive(Clone, Debug)]
enum Test {
    Exists(Term),
    Compare(Term, &'static str, Term),
    Not(Box<Test>),
    Join(Box<Test>, &'static str, Box<Test>),
}

#[derive(Clone, Debug)]
enum Term {
    Literal(Model),
    Query(&'static str, Naive),
}

fn spell(path: &Naive) -> String {
    let bound = |bound: &Option<i64>| bound.map_or(String::new(), |it| it.to_string());
    let pick = |pick: &Pick| match pick {
        Pick::Name(name) => format!("\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\"")),
        Pick::Index(index) => index.to_string(),
        Pick::Slice(start, end, step) => format!("{}:{}:{step}", bound(start), bound(end)),
        Pick::All => "*".into(),
        Pick::Filter(test) => format!("?{}", spell_test(test)),
    };
    let segment = |(descends, picks): &(bool, Vec<Pick>)| {
        let picks: Vec<_> = picks.iter().map(pick).collect();
        format!("{}[{}]", if *descends { ".." } else { "" }, picks.join(","))
    };
    path.iter().map(segment).collect()
}

fn spell_test(test: &Test) -> String {
    let term = |term: &Term| match term {
        Term::Literal(value) => value.to_string(),
        Term::Query(start, path) => format!("{start}{}", spell(path)),
    };
    match test {
        Test::Exists(query) => term(query),
        Test::Compare(left, operator, right) => format!("{}{operator}{}", term(left), term(right)),
        Test::Not(test) => format!("!({})", spell_test(test)),
        Test::Join(left, by, right) => format!("({} {by} {})", spell_test(left), spell_test(right)),
    }
}

fn children(value: &Model) -> Vec<&Model> {
    let members = value.as_object().into_iter().flat_map(|it| it.values());
    members.chain(value.as_array().into_iter().flatten()).collect()
}

fn subtree(value: &Model) -> Vec<&Model> {
    [value].into_iter().chain(children(value).into_iter().flat_map(subtree)).collect()
}

fn naive<'m>(path: &Naive, root: &'m Model, start: &'m Model) -> Vec<&'m Model> {
    path.iter().fold(vec![start], |values, (descends, picks)| {
        let values =
            values.into_iter().flat_map(|it| if *descends { subtree(it) } else { vec![it] });
        values.flat_map(|value| picks.iter().flat_map(move |it| picked(it, root, value))).collect()
    })
}

fn picked<'m>(pick: &Pick, root: &'m Model, value: &'m Model) -> Vec<&'m Model> {
    let len = value.as_array().map_or(0, Vec::len) as i64;
    let absolute = |index: i64| if index < 0 { index + len } else { index };
    match pick {
        Pick::Name(name) => value.get(name).into_iter().collect(),
        Pick::Index(index) => value.get(absolute(*index).max(0) as usize).into_iter().collect(),
        Pick::Slice(start, end, step) => {
            let (start, end) = (start.map(absolute), end.map(absolute));
            let ahead = |from: i64, to: i64| (to - from) * step.signum();
            let is_inside = |&at: &i64| {
                start.is_none_or(|it| ahead(it, at) >= 0) && end.is_none_or(|it| ahead(at, it) > 0)
            };
            let mut indexes: Vec<i64> = (0..len).filter(is_inside).collect();
            indexes.sort_by_key(|at| at * step);
            let indexes = indexes.into_iter().step_by(step.unsigned_abs() as usize);
            indexes.map(|at| &value[at as usize]).collect()
        }
        Pick::All => children(value),
        Pick::Filter(test) => {
            let is_container = value.is_array() || value.is_object();
            let tested = if is_container { children(value) } else { vec![value] };
            tested.into_iter().filter(|it| passes(test, root, it)).collect()
        }
    }
}

fn passes(test: &Test, root: &Model, current: &Model) -> bool {
    let values = |term: &Term| match term {
        Term::Literal(value) => vec![value.clone()],
        Term::Query(start, path) => {
            let start = if *start == "$" { root } else { current };
            naive(path, root, start).into_iter().cloned().collect()
        }
    };
    match test {
        Test::Exists(query) => !values(query).is_empty(),
        Test::Not(test) => !passes(test, root, current),
        Test::Join(left, "&&", right) => {
            passes(left, root, current) && passes(right, root, current)
        }
        Test::Join(left, _, right) => passes(left, root, current) || passes(right, root, current),
        Test::Compare(left, operator, right) => {
            let ([left], [right]) = (&values(left)[..], &values(right)[..]) else {
                return *operator == "!=";
            };
            let order = match (left, right) {
                (Model::Number(_), Model::Number(_)) => left.as_f64().partial_cmp(&right.as_f64()),
                (Model::String(left), Model::String(right)) => Some(left.cmp(right)),
                (Model::Bool(left), Model::Bool(right)) => Some(left.cmp(right)),
                (Model::Null, Model::Null) => Some(Ordering::Equal),
                _ => None,
            };
            match (*operator, order) {
                ("==", _) => left == right,
                ("!=", _) => left != right,
                (_, Some(Ordering::Less)) => operator.starts_with('<'),
                (_, Some(Ordering::Greater)) => operator.starts_with('>'),
                (_, order) => order.is_some() && operator.ends_with('='),
            }
        }
    }
}

fn names() -> impl Strategy<Value = String> + Clone {
    prop::sample::select(&["a", "b", "c", "\"\\n\n", "é]'"][..]).prop_map(String::from)
}

/// The long string makes its ancestors large enough for an index.
fn scalars() -> impl Strategy<Value = Model> + Clone {
    let others = vec![json!(null), json!(true), json!(false), json!(0.5), json!("x".repeat(2100))];
    prop_oneof![
        (-1..3).prop_map(Model::from),
        names().prop_map(Model::from),
        prop::sample::select(others)
    ]
}

fn models() -> impl Strategy<Value = Model> {
    scalars().prop_recursive(4, 60, 5, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Model::from),
            prop::collection::vec((names(), inner), 0..6).prop_map(Model::from_iter),
        ]
    })
}

fn paths(picks: BoxedStrategy<Pick>) -> impl Strategy<Value = Naive> + Clone {
    prop::collection::vec((prop::bool::weighted(0.4), prop::collection::vec(picks, 1..3)), 0..3)
}

fn picks() -> BoxedStrategy<Pick> {
    let bound = || prop::option::of(-7..7i64);
    let slices = (bound(), bound(), prop::sample::select(&[1, 2, -1, -3][..]));
    let plain = prop_oneof![
        names().prop_map(Pick::Name),
        (-7..7i64).prop_map(Pick::Index),
        slices.prop_map(|(start, end, step)| Pick::Slice(start, end, step)),
        Just(Pick::All),
    ];
    let picks = plain.prop_recursive(2, 8, 2, |inner| {
        let query = (prop::sample::select(&["@", "@", "$"][..]), paths(inner));
        let query = query.prop_map(|(start, path)| Term::Query(start, path));
        let term = prop_oneof![query.clone(), scalars().prop_map(Term::Literal)];
        let operator = prop::sample::select(&["==", "!=", "<", "<=", ">", ">="][..]);
        let compare = (term.clone(), operator, term).prop_map(|(a, by, b)| Test::Compare(a, by, b));
        let test = prop_oneof![query.prop_map(Test::Exists), compare].boxed();
        let join = (test.clone(), prop::sample::select(&["&&", "||"][..]), test.clone());
        let join = join.prop_map(|(a, by, b)| Test::Join(a.into(), by, b.into()));
        let not = test.clone().prop_map(|test| Test::Not(test.into()));
        prop_oneof![test, join, not].prop_map(Pick::Filter)
    });
    picks.boxed()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(48),
        ..ProptestConfig::default()
    })]

    #[test]
    fn matches_are_those_of_a_naive_evaluator(model in models(), path in paths(picks())) {
        let (text, document) = (format!("${}", spell(&path)), packed(&model.to_string()));
        let (root, budget) = (document.value(), &mut Budget::new(usize::MAX));
        let parsed = Path::parse(text.as_bytes(), budget).expect("a valid path");
        let expected: Vec<_> = naive(&path, &model, &model).iter().map(|it| it.to_string()).collect();
        let located = parsed.locate(root, budget).expect("no limit");
        let found: Vec<_> = located.iter().map(|(_, value)| value.as_str()).collect();
        prop_assert_eq!(&found, &expected, "{}", text);
        for (location, value) in &located {
            let at = root.at(location).expect("a location of the document");
            prop_assert!(std::ptr::eq(at.as_str(), value.as_str()));
        }
        let first = parsed.values(root, 1, budget).expect("no limit");
        prop_assert!(first.iter().map(|it| it.as_str()).eq(found.iter().copied().take(1)));
    }

    #[test]
    fn any_text_is_evaluated_or_refused(path in r#"[$@.\[\]()?*:,'"\\=~<!&| aué0-1-]{0,12}"#) {
        for path in [format!("$[?{path}]"), format!("$['{path}"), path] {
            let result = run(&packed(r#"{"a":[0,"a"]}"#), &path, UNITS);
            prop_assert!(!matches!(result, Err(PathError::OverBudget | PathError::Limit(..))));
        }
    }
}
