//! Converts any RESP reply to JSON, for `--json` output.

use serde_json::{Map, Number, Value as Json};
use trefoil_status::record::text;
use trefoil_wire::resp::client::Value;

/// Converts a reply. Maps become objects, and invalid UTF-8 becomes replacement characters.
pub(super) fn json(reply: &Value) -> Json {
    match reply {
        Value::Null => Json::Null,
        Value::Integer(number) => Json::from(*number),
        Value::Boolean(flag) => Json::from(*flag),
        Value::Double(number) => Number::from_f64(*number).map_or(Json::Null, Json::Number),
        Value::Array(all) | Value::Set(all) | Value::Push(all) => all.iter().map(json).collect(),
        Value::Map(pairs) => {
            let named = |(name, value): &(Value, Value)| Some((text(name)?, json(value)));
            Json::Object(pairs.iter().filter_map(named).collect::<Map<_, _>>())
        }
        other => other.as_bytes().map_or(Json::Null, |bytes| String::from_utf8_lossy(bytes).into()),
    }
}

/// Pretty-prints JSON, with a final newline.
pub(super) fn lines(json: &Json) -> String {
    format!("{json:#}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_stay_maps() {
        let row = Value::Map(vec![
            (Value::bulk("id"), Value::bulk("3-5-6")),
            (Value::bulk("keys"), Value::Null),
            (Value::bulk("records"), Value::Integer(2)),
        ]);
        let text = json(&Value::Array(vec![row])).to_string();
        assert_eq!(text, r#"[{"id":"3-5-6","keys":null,"records":2}]"#);
    }
}
