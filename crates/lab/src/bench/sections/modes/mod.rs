//! Sections that compare a lone node, two regions and a leaderless cluster with a lone Valkey.
//!
//! All `deployment`s run at once, and receive the same fixed `traffic` in turn. Only
//! `instructions` runs one at a time, and compares with a lone Trefoil.

mod applications;
mod commands;
mod deployment;
mod instructions;
mod ordered;
mod outliers;
mod shapes;
mod traffic;

pub(super) use applications::applications;
pub(super) use commands::commands;
pub(super) use instructions::instructions;
pub(super) use ordered::ordered;
pub(super) use shapes::shapes;
pub(super) use traffic::connect;

/// Spreads consecutive numbers evenly over `0..range`, in no useful order. Any `range` consecutive
/// numbers give distinct results, because the factor is a larger prime.
pub(super) fn scatter(number: u64, range: u64) -> u64 {
    number * 2_654_435_761 % range
}

/// A value of `size` bytes that differs for each number.
pub(super) fn value(number: u64, size: usize) -> String {
    let mut text = format!("v{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    text = text.repeat(size.div_ceil(text.len()));
    text.truncate(size);
    text
}

/// Appends `count` elements to the start of a command.
fn with_elements(start: &str, count: u64, element: impl Fn(u64) -> String) -> String {
    (0..count).fold(start.to_owned(), |line, at| line + " " + &element(at))
}
