//! Equality and order of values.

use std::cmp::Ordering;

use crate::{Budget, Kind, Number, OverBudget, Value};

/// How an integer compares with a float.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Numbers {
    /// `1` equals `1.0`.
    ByValue,
    /// They always differ.
    ByType,
}

/// Whether two values are equal. The order of members does not matter.
///
/// # Errors
/// The budget has run out.
pub fn is_equal<'a, 'b>(
    one: impl Value<'a>,
    other: impl Value<'b>,
    numbers: Numbers,
    budget: &mut Budget,
) -> Result<bool, OverBudget> {
    budget.spend(1)?;
    if one.kind() != other.kind() {
        return Ok(false);
    }
    match one.kind() {
        Kind::Array => {
            budget.look_into(one)?;
            budget.look_into(other)?;
            let mut others = other.items();
            for item in one.items() {
                match others.next() {
                    Some(other) if is_equal(item, other, numbers, budget)? => {}
                    _ => return Ok(false),
                }
            }
            Ok(others.next().is_none())
        }
        Kind::Object => {
            budget.scan(one.size() + other.size())?;
            let mut count = 0;
            for (name, member) in one.members() {
                budget.look_into(other)?;
                budget.scan(name.escaped().len())?;
                match other.member(&name) {
                    Some(other) if is_equal(member, other, numbers, budget)? => count += 1,
                    _ => return Ok(false),
                }
            }
            Ok(other.members().nth(count).is_none())
        }
        Kind::Number if numbers == Numbers::ByType => Ok(one.number() == other.number()),
        Kind::Number => Ok(order(one, other, budget)? == Some(Ordering::Equal)),
        _ => {
            budget.scan(one.size().max(other.size()))?;
            Ok(one.text() == other.text())
        }
    }
}

/// The order of two scalars of the same type. Other values have none.
pub(crate) fn order<'a, 'b>(
    one: impl Value<'a>,
    other: impl Value<'b>,
    budget: &mut Budget,
) -> Result<Option<Ordering>, OverBudget> {
    if one.kind() != other.kind() || one.kind().is_container() {
        return Ok(None);
    }
    budget.scan(one.size() + other.size())?;
    Ok(match (one.number(), other.number()) {
        (Some(Number::Integer(one)), Some(Number::Integer(other))) => Some(one.cmp(&other)),
        (Some(one), Some(other)) => one.to_float().partial_cmp(&other.to_float()),
        _ => Some(one.string().cmp(&other.string()).then(one.boolean().cmp(&other.boolean()))),
    })
}
