//! Decodes a serialized value in any supported form.

use trefoil_store::collection::{Field, Ranked, Score};

use super::{Fields, Members, Value, form, intset, listpack, marked_hash, ziplist, zipmap};
use crate::numbers::parse_f64;
use crate::rdb_format::input::Input;
use crate::types;
use crate::words::Words;

/// A decoder for a packed encoding, such as a ziplist or a listpack.
type Unpack = fn(&[u8], &mut Words) -> Option<()>;

/// The container tags that precede each node of a list in [`form::LIST_LISTPACKS`].
const PLAIN: usize = 1;
const PACKED: usize = 2;

/// Decodes a value that fills all of `body`. Returns `None` if it is malformed or unsupported.
pub(super) fn value<'p>(input: &mut Input<'p>) -> Option<Value<'p>> {
    let form = input.byte()?;
    let value = of_form(form, input)?;
    (input.is_empty() && is_sound(&value)).then_some(value)
}

pub(super) fn of_form<'p>(form: u8, input: &mut Input<'p>) -> Option<Value<'p>> {
    Some(match form {
        form::STRING => Value::String(input.string()?),
        form::LIST => Value::List(strings(input)?),
        form::LIST_ZIPLIST => Value::List(packed(input, ziplist::read)?),
        form::LIST_ZIPLISTS => Value::List(ziplists(input)?),
        form::LIST_LISTPACKS => Value::List(listpacks(input)?),
        form::SET => Value::Set(strings(input)?),
        form::SET_INTSET => Value::Set(intset::read(&input.string()?)?),
        form::SET_LISTPACK => Value::Set(packed(input, listpack::read)?),
        form::SORTED_SET => Value::SortedSet(members(input, binary_score)?),
        form::SORTED_SET_TEXT => Value::SortedSet(members(input, text_score)?),
        form::SORTED_SET_ZIPLIST => Value::SortedSet(scored(&packed(input, ziplist::read)?)?),
        form::SORTED_SET_LISTPACK => Value::SortedSet(scored(&packed(input, listpack::read)?)?),
        _ => match types::claimant(form, input) {
            Some(spec) => Value::Other(spec.read_rdb(form, input)?),
            None => marked_hash::value_of(hash_of_form(form, input)?),
        },
    })
}

fn hash_of_form(form: u8, input: &mut Input<'_>) -> Option<Fields> {
    match form {
        form::HASH => fields(input, |_| Some(None), |_| Some(None)),
        form::HASH_ZIPMAP => pairs(&zipmap::read(&input.string()?)?),
        form::HASH_ZIPLIST => pairs(&packed(input, ziplist::read)?),
        form::HASH_LISTPACK => pairs(&packed(input, listpack::read)?),
        form::HASH_DEADLINES => {
            // -1 means that the field does not expire.
            let deadline = |input: &mut Input<'_>| Some(u64::try_from(input.integer(8)?).ok());
            fields(input, |_| Some(None), deadline)
        }
        form::HASH_LIFETIMES => {
            let first = u64::from_le_bytes(input.array()?);
            let deadline = |input: &mut Input<'_>| match input.count()? {
                0 => Some(None),
                after => first.checked_add(after as u64 - 1).map(Some),
            };
            fields(input, deadline, |_| Some(None))
        }
        form::HASH_LISTPACK_DEADLINES => {
            input.array::<8>()?;
            expiring(&packed(input, listpack::read)?)
        }
        _ => None,
    }
}

fn strings(input: &mut Input<'_>) -> Option<Words> {
    let mut words = Words::default();
    for _ in 0..input.count()? {
        words.push(&input.string()?);
    }
    Some(words)
}

fn packed(input: &mut Input<'_>, unpack: Unpack) -> Option<Words> {
    let mut words = Words::default();
    unpack(&input.string()?, &mut words)?;
    Some(words)
}

fn ziplists(input: &mut Input<'_>) -> Option<Words> {
    let mut words = Words::default();
    for _ in 0..input.count()? {
        ziplist::read(&input.string()?, &mut words)?;
    }
    Some(words)
}

fn listpacks(input: &mut Input<'_>) -> Option<Words> {
    let mut words = Words::default();
    for _ in 0..input.count()? {
        match input.count()? {
            PLAIN => words.push(&input.string()?),
            PACKED => listpack::read(&input.string()?, &mut words)?,
            _ => return None,
        }
    }
    Some(words)
}

/// Reads hash fields whose deadlines either precede the name or follow the value.
fn fields(
    input: &mut Input<'_>,
    before: impl Fn(&mut Input<'_>) -> Option<Option<u64>>,
    after_value: impl Fn(&mut Input<'_>) -> Option<Option<u64>>,
) -> Option<Fields> {
    let mut fields = Fields::default();
    for _ in 0..input.count()? {
        let deadline = before(input)?;
        let (name, value) = (input.string()?, input.string()?);
        let deadline = deadline.or(after_value(input)?);
        fields.push(Field { name: &name, value: &value, deadline });
    }
    Some(fields)
}

fn pairs(words: &Words) -> Option<Fields> {
    let mut fields = Fields::default();
    words.groups()?.for_each(|[name, value]| fields.push(Field { name, value, deadline: None }));
    Some(fields)
}

fn expiring(words: &Words) -> Option<Fields> {
    let mut fields = Fields::default();
    for [name, value, deadline] in words.groups()? {
        let deadline = crate::numbers::parse_u64(deadline)?;
        fields.push(Field { name, value, deadline: Some(deadline).filter(|&at| at > 0) });
    }
    Some(fields)
}

fn members(input: &mut Input<'_>, score: fn(&mut Input<'_>) -> Option<f64>) -> Option<Members> {
    let mut members = Members::default();
    for _ in 0..input.count()? {
        let member = input.string()?;
        members.push(Ranked { score: Score::new(score(input)?)?, member: &member });
    }
    Some(members)
}

fn binary_score(input: &mut Input<'_>) -> Option<f64> {
    input.array().map(f64::from_le_bytes)
}

fn text_score(input: &mut Input<'_>) -> Option<f64> {
    match input.byte()? {
        253 => None,
        254 => Some(f64::INFINITY),
        255 => Some(f64::NEG_INFINITY),
        len => parse_f64(input.take(len.into())?),
    }
}

fn scored(words: &Words) -> Option<Members> {
    let mut members = Members::default();
    for [member, score] in words.groups()? {
        members.push(Ranked { score: Score::new(parse_f64(score)?)?, member });
    }
    Some(members)
}

/// Checks that a collection is not empty, that its members or field names are unique, and that its
/// deadlines fit in an `i64`.
pub(super) fn is_sound(value: &Value<'_>) -> bool {
    match value {
        Value::String(_) | Value::Other(_) => true,
        Value::List(values) => !values.is_empty(),
        Value::Set(members) => are_different(members.iter()),
        Value::Hash(fields) => {
            let is_moment = |deadline: u64| i64::try_from(deadline).is_ok();
            fields.iter().all(|field| field.deadline.is_none_or(is_moment))
                && are_different(fields.iter().map(|field| field.name))
        }
        Value::SortedSet(members) => are_different(members.iter().map(|ranked| ranked.member)),
    }
}

fn are_different<'v>(names: impl Iterator<Item = &'v [u8]>) -> bool {
    let mut names: Vec<&[u8]> = names.collect();
    names.sort_unstable();
    !names.is_empty() && names.is_sorted_by(|one, next| one < next)
}
