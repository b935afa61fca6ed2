//! Any bytes as JSON: the canonical text, read with and without an index or formatted, is the value
//! that serde_json reads.

#![cfg_attr(fuzzing, no_main)]

use serde_json::Value as Model;
use trefoil_fuzz::fuzz_target;
use trefoil_json::{Kind, Name, Packed, Span, Style, Text, Value};

/// The containers that serde_json lets a value nest.
const DEPTH: usize = 127;

fn read(value: Span<'_>) -> Model {
    match value.kind() {
        Kind::Array => (0..value.child_count()).flat_map(|at| value.item(at)).map(read).collect(),
        Kind::Object => {
            let names = value.members().map(|(name, _)| name.plain().into_owned());
            let member = |name: &str| value.member(&Name::new(name)).expect("a listed member");
            let object: serde_json::Map<_, _> =
                names.map(|name| (name.clone(), read(member(&name)))).collect();
            assert_eq!(object.len(), value.child_count(), "a name is repeated");
            object.into()
        }
        Kind::String => value.string().into(),
        _ => serde_json::from_str(value.as_str()).expect("a scalar"),
    }
}

fn check(bytes: &[u8]) {
    let (text, model) = (Text::parse_within(bytes, DEPTH), serde_json::from_slice::<Model>(bytes));
    assert_eq!(text.is_ok(), model.is_ok());
    let (Ok(text), Ok(model)) = (text, model) else { return };
    assert_eq!(read(text.value()), model);
    assert_eq!(read(Packed::new(text.as_str()).value()), model);
    let mut sorted = model;
    sorted.sort_all_objects();
    let sorted = Text::parse(sorted.to_string().as_bytes()).expect("valid JSON");
    assert_eq!(sorted.unordered_digest(), text.unordered_digest());
    let (style, mut styled) = (Style { indent: b"\t", newline: b"\n", space: b" " }, Vec::new());
    style.write(text.as_str(), |piece| styled.extend_from_slice(piece));
    assert_eq!(styled.len(), style.len_of(text.as_str()));
    assert_eq!(Text::parse(&styled), Ok(text));
}

fuzz_target!(|bytes: &[u8]| check(bytes));
