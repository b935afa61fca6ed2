//! Any bytes as a path of either dialect: parsing and evaluating never panic, and each match is the
//! value at its location.
//!
//! The input is a path, optionally followed by [`SEPARATOR`] and a document. The path also
//! serves as the argument of each filter function, and as a regular expression.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_json::{Budget, Packed, Path, Text, Value};

const SEPARATOR: u8 = 0xfe;
const UNITS: usize = 100_000;

/// The default document is large enough to have an index.
fn document(json: Option<&[u8]>) -> Packed {
    let given = json.and_then(|json| Text::parse(json).ok()).map(|text| Packed::new(text.as_str()));
    given.unwrap_or_else(|| {
        let long = "x".repeat(2100);
        Packed::new(&format!(
            r#"{{"a":[0,1.5,"^a",[null],{{"a":true}}],"b":["{long}",2],"\"":{{}}}}"#
        ))
    })
}

fn check(text: &[u8], document: &Packed) {
    let Ok(path) = Path::parse(text, &mut Budget::new(UNITS)) else { return };
    let root = document.value();
    let Ok(located) = path.locate(root, &mut Budget::new(UNITS)) else { return };
    assert!(located.len() <= 1 || !path.is_static());
    for (location, value) in &located {
        assert_eq!(root.at(location).map(|it| it.as_str()), Some(value.as_str()));
    }
    // The JSONPath form of a legacy path has the same matches.
    let (translated, budget) = (path.to_string(), &mut Budget::new(4 * UNITS));
    let path = Path::parse(translated.as_bytes(), budget).expect("a valid translation");
    let values = path.values(root, usize::MAX, budget).expect("less work than locating");
    assert!(values.iter().map(|it| it.as_str()).eq(located.iter().map(|(_, it)| it.as_str())));
}

fn check_functions(argument: &str, document: &Packed) {
    for function in ["length", "count", "value"] {
        check(format!("$..[?{function}({argument})>=1]").as_bytes(), document);
    }
    for function in ["match", "search"] {
        check(format!("$..[?{function}({argument})]").as_bytes(), document);
    }
    // A pattern that matches a whole string is also found in it.
    let pattern = Text::of_string(argument);
    let text = format!("$..[?match(@,{0})&&!search(@,{0})]", pattern.as_str());
    let budget = &mut Budget::new(UNITS);
    let path = Path::parse(text.as_bytes(), budget);
    if let Ok(values) = path.and_then(|path| path.values(document.value(), 1, budget)) {
        assert!(values.is_empty(), "{text}");
    }
}

fuzz_target!(|bytes: &[u8]| {
    let mut parts = bytes.splitn(2, |byte| *byte == SEPARATOR);
    let path = parts.next().unwrap_or_default();
    let document = document(parts.next());
    check(path, &document);
    if let Ok(argument) = str::from_utf8(path) {
        check_functions(argument, &document);
    }
});
