//! Represents a value that Redis has no type for as a hash of its elements.
//!
//! One more field names the type. Redis stores such a hash unchanged, so the value survives a
//! migration there and back.

use trefoil_store::collection::Field;
use trefoil_store::types::{Elements, Registered};

use super::{Fields, Value};

const MARKER: &[u8] = b"\xfftrefoil:type";

pub(super) fn of_elements(elements: &dyn Elements) -> Fields {
    let mut fields = Fields::default();
    let value = elements.data_type().name().as_bytes();
    fields.push(Field { name: MARKER, value, deadline: None });
    elements.for_each(|name, value| fields.push(Field { name, value, deadline: None }));
    fields
}

/// The value that the fields stand for. They stay a hash unless they are marked and valid.
pub(super) fn value_of(fields: Fields) -> Value<'static> {
    to_elements(&fields).map_or(Value::Hash(fields), Value::Other)
}

fn to_elements(fields: &Fields) -> Option<Box<dyn Elements>> {
    let name = fields.iter().find(|field| field.name == MARKER)?.value;
    let data_type = *Registered::ALL.iter().find(|it| it.name().as_bytes() == name)?;
    let mut elements = data_type.create();
    for field in fields.iter().filter(|field| field.name != MARKER) {
        if field.deadline.is_some() || !data_type.is_element(field.name, field.value) {
            return None;
        }
        elements.put_element(field.name, field.value);
    }
    crate::types::spec_of(data_type).accepts_as_hash(&*elements).then_some(elements)
}
