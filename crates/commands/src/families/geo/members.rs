//! GEOADD, GEOPOS, GEOHASH and GEODIST: commands on named members.

use trefoil_store::collection::Placed;
use trefoil_wire::resp::Reply;

use super::point::Point;
use super::{
    BASE, KEY, LATITUDE, LONGITUDE, MEMBER, UNIT, parse_point, parse_unit, reply_distance,
    reply_point,
};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::STORES;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const GEOADD: Command<DataHandler> = Command::new(
    Spec {
        name: "geoadd",
        arity: -5,
        flags: STORES,
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Adds members to a geospatial index or moves them.",
        complexity: "O(log(N)) for each member",
        args: &[
            KEY,
            Arg::optional(
                "condition",
                "",
                ArgKind::OneOf(&[Arg::word("nx", "NX"), Arg::word("xx", "XX")]),
            ),
            Arg::optional("change", "CH", ArgKind::PureToken),
            Arg::several("data", ArgKind::Block(&[LONGITUDE, LATITUDE, MEMBER])),
        ],
        conditional: Conditional::comparing(2),
        ..BASE
    },
    geoadd,
);

fn geoadd(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    const OPTIONS: [&str; 3] = ["NX", "XX", "CH"];
    let is_option = |at| OPTIONS.iter().any(|option| call.is(at, option));
    let first = (2..call.len()).find(|&at| !is_option(at)).ok_or(CommandError::Syntax)?;
    let [only_new, only_existing, counts_moves] =
        OPTIONS.map(|option| (2..first).any(|at| call.is(at, option)));
    if !(call.len() - first).is_multiple_of(3) || (only_new && only_existing) {
        return Err(CommandError::Syntax);
    }
    let mut members = Vec::with_capacity(call.len() / 3);
    for at in (first..call.len()).step_by(3) {
        members.push((call.arg(at + 2), parse_point(call, at)?.score()));
    }
    let key = call.key(1);
    let mut index = call.txn.edit_sorted_set(&key)?;
    let mut count = 0;
    for (member, score) in members {
        let exists = || index.view().score(member).is_some();
        if (only_new && exists()) || (only_existing && !exists()) {
            continue;
        }
        count += match index.put(member, score) {
            Placed::Added => 1,
            Placed::Moved => i64::from(counts_moves),
            Placed::Unchanged => 0,
        };
    }
    call.out.integer(count);
    Ok(())
}

const LOOKUP: Spec = Spec {
    arity: -2,
    complexity: "O(1) for each member",
    args: &[KEY, Arg { optional: true, multiple: true, ..MEMBER }],
    ..BASE
};

pub(super) const GEOPOS: Command<DataHandler> = Command::new(
    Spec { name: "geopos", summary: "Returns the longitude and latitude of members.", ..LOOKUP },
    |call| {
        reply_each(call, |out, point| match point {
            Some(point) => reply_point(out, point),
            None => out.null_array(),
        })
    },
);

pub(super) const GEOHASH: Command<DataHandler> = Command::new(
    Spec { name: "geohash", summary: "Returns the geohash strings of members.", ..LOOKUP },
    |call| {
        reply_each(call, |out, point| match point {
            Some(point) => out.bulk(&point.text()),
            None => out.null(),
        })
    },
);

fn reply_each(
    call: &mut Call<'_, '_>,
    reply: fn(&mut Reply<'_>, Option<Point>),
) -> Result<(), CommandError> {
    let key = call.key(1);
    let index = call.txn.sorted_set(&key)?;
    call.out.array(call.args.len() - 2);
    for member in call.args.skip(2) {
        reply(&mut call.out, index.and_then(|index| index.score(member)).map(Point::from_score));
    }
    Ok(())
}

pub(super) const GEODIST: Command<DataHandler> = Command::new(
    Spec {
        name: "geodist",
        arity: -4,
        summary: "Returns the distance between two members.",
        args: &[
            KEY,
            Arg { name: "member1", ..MEMBER },
            Arg { name: "member2", ..MEMBER },
            Arg { optional: true, ..UNIT },
        ],
        ..BASE
    },
    geodist,
);

fn geodist(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let unit_m = match call.len() {
        4 => 1.0,
        5 => parse_unit(call, 4)?,
        _ => return Err(CommandError::Syntax),
    };
    let (key, members) = (call.key(1), [call.arg(2), call.arg(3)]);
    let index = call.txn.sorted_set(&key)?;
    match members.map(|member| index?.score(member).map(Point::from_score)) {
        [Some(from), Some(to)] => reply_distance(&mut call.out, from.distance_m(to) / unit_m),
        _ => call.out.null(),
    }
    Ok(())
}
