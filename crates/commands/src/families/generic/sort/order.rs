//! Sorts elements by numeric or string weights.

use std::borrow::Cow;
use std::cmp::Ordering;

use trefoil_store::collection::Score;
use trefoil_store::txn::Txn;

use super::options::Options;
use super::pattern::Pattern;
use crate::error::CommandError;
use crate::numbers::parse_f64;
use crate::words::Words;

const NO_NUMBER: CommandError =
    CommandError::Other("ERR One or more scores can't be converted into double");

/// Sorts the elements as the options specify, and applies LIMIT.
pub(super) fn in_order<'e>(
    txn: &mut Txn<'_>,
    elements: &'e Words,
    is_set: bool,
    options: &Options<'_>,
) -> Result<Vec<&'e [u8]>, CommandError> {
    let mut sorted: Vec<&[u8]> = elements.iter().collect();
    // A set has no defined order, so it is sorted lexicographically for a stored list or a script.
    let needs_order = options.store.is_some() || options.is_in_script;
    let orders_set = options.is_unsorted && is_set && needs_order;
    let by = if orders_set { None } else { options.by };
    if options.is_unsorted && !orders_set {
        if options.is_descending && !is_set {
            sorted.reverse();
        }
    } else if options.is_alpha || orders_set {
        sort_by(
            &mut sorted,
            options,
            |element| Ok(weight(txn, by, element)),
            |_, _| Ordering::Equal,
        )?;
    } else {
        let number = |element| match weight(txn, by, element) {
            Some(weight) => number(&weight).ok_or(NO_NUMBER),
            None => Ok(Score::ZERO),
        };
        sort_by(&mut sorted, options, number, Ord::cmp)?;
    }
    let (start, count) = options.limit;
    Ok(sorted.into_iter().skip(start).take(count).collect())
}

fn weight<'e>(
    txn: &mut Txn<'_>,
    by: Option<Pattern<'_>>,
    element: &'e [u8],
) -> Option<Cow<'e, [u8]>> {
    by.unwrap_or(Pattern::Itself).look_up(txn, element)
}

/// Sorts by the weights that `weigh` returns, and breaks ties by comparing the elements with `tie`.
fn sort_by<'e, W: Ord>(
    elements: &mut [&'e [u8]],
    options: &Options<'_>,
    mut weigh: impl FnMut(&'e [u8]) -> Result<W, CommandError>,
    tie: impl Fn(&&'e [u8], &&'e [u8]) -> Ordering,
) -> Result<(), CommandError> {
    let weigh = |element: &&'e [u8]| weigh(element).map(|weight| (weight, *element));
    let mut weighed = elements.iter().map(weigh).collect::<Result<Vec<_>, _>>()?;
    weighed.sort_by(|(weight, element), (other_weight, other)| {
        let order = weight.cmp(other_weight).then_with(|| tie(element, other));
        if options.is_descending { order.reverse() } else { order }
    });
    for (place, (_, element)) in elements.iter_mut().zip(weighed) {
        *place = element;
    }
    Ok(())
}

/// Parses a numeric weight. A number that overflows a double is rejected, but `inf` is accepted.
fn number(weight: &[u8]) -> Option<Score> {
    let number = parse_f64(weight)?;
    let is_too_large =
        number.is_infinite() && weight.last().is_some_and(|byte| !byte.is_ascii_alphabetic());
    if is_too_large { None } else { Score::new(number) }
}
