//! JSON documents in RDB: the module type `ReJSON-RL`, as RedisJSON and valkey-json save it.

use trefoil_json::Text;

use crate::rdb_format::input::Input;
use crate::rdb_format::string::{put_count, put_string};
use crate::rdb_format::{form, module};

const TYPE_NAME: &str = "ReJSON-RL";
/// The text as one string.
const VERSION: usize = 3;
/// The text, followed by the name of a search index, which is of no use here.
const VERSION_WITH_INDEX: usize = 2;

pub(super) fn claims(form: u8, input: &Input<'_>) -> bool {
    let versions = [VERSION, VERSION_WITH_INDEX].map(|version| module::id(TYPE_NAME, version));
    form == form::MODULE && input.clone().count().is_some_and(|id| versions.contains(&id))
}

pub(super) fn read(input: &mut Input<'_>) -> Option<Text> {
    input.count()?;
    let text = (input.count()? == module::STRING).then(|| input.string())??;
    module::skip_fields(input)?;
    Text::parse(&text).ok()
}

pub(super) fn write(out: &mut Vec<u8>, text: &str) {
    out.push(form::MODULE);
    put_count(out, module::id(TYPE_NAME, VERSION));
    put_count(out, module::STRING);
    put_string(out, text.as_bytes());
    put_count(out, module::END);
}
