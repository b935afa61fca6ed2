//! Skips values that Trefoil cannot store, and describes them for the operator.

use crate::rdb_format::input::Input;
use crate::rdb_format::module;

/// Skips a module's id and fields.
pub(super) fn module(input: &mut Input<'_>) -> Option<String> {
    let name = module::name_of(input.count()?);
    module::skip_fields(input).map(|()| format!("module data ({name})"))
}

/// Skips a count, an optional cursor, and for each element an index, a tag and a string or number.
pub(super) fn array(input: &mut Input<'_>) -> Option<String> {
    let (elements, has_cursor) = (input.count()?, input.count()? != 0);
    input.skip_counts(has_cursor.into())?;
    for _ in 0..elements {
        input.skip_counts(1)?;
        match input.count()? {
            0 | 3 => _ = input.string()?,
            1 | 2 => _ = input.take(8)?,
            _ => return None,
        }
    }
    Some("an array".into())
}
