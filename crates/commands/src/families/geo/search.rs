//! GEOSEARCH, GEOSEARCHSTORE and the older GEORADIUS commands.

use std::ops::{ControlFlow, Range};

use trefoil_store::collection::{Direction, Ranked, Score, ScoredMembers, SortedView};
use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

use super::area::Area;
use super::point::Point;
use super::query::{self, Options, Syntax};
use super::{BASE, KEY, LATITUDE, LONGITUDE, MEMBER, UNIT, reply_distance, reply_point};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{STORES, sorted_set};
use crate::hold::Hold;
use crate::spec::{Access, Arg, ArgKind, Command, Events, Flags, KeySpec, Spec};

const RADIUS: Arg = Arg::required("radius", ArgKind::Double);
const FROM: Arg = Arg::optional(
    "from",
    "",
    ArgKind::OneOf(&[
        Arg::with_token("member", "FROMMEMBER", ArgKind::String),
        Arg::with_token("fromlonlat", "FROMLONLAT", ArgKind::Block(&[LONGITUDE, LATITUDE])),
    ]),
);
const BOX: &[Arg] =
    &[Arg::required("width", ArgKind::Double), Arg::required("height", ArgKind::Double), UNIT];
const POLYGON: &[Arg] = &[
    Arg::required("num-vertices", ArgKind::Integer),
    Arg::several("vertices", ArgKind::Block(&[LONGITUDE, LATITUDE])),
];
const BY: Arg = Arg::required(
    "by",
    ArgKind::OneOf(&[
        Arg::with_token("circle", "BYRADIUS", ArgKind::Block(&[RADIUS, UNIT])),
        Arg::with_token("box", "BYBOX", ArgKind::Block(BOX)),
        Arg::with_token("polygon", "BYPOLYGON", ArgKind::Block(POLYGON)),
    ]),
);
const ORDER: Arg = Arg::optional(
    "order",
    "",
    ArgKind::OneOf(&[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]),
);
const COUNT: Arg = Arg::optional(
    "count-block",
    "COUNT",
    ArgKind::Block(&[
        Arg::required("count", ArgKind::Integer),
        Arg::optional("any", "ANY", ArgKind::PureToken),
    ]),
);
const COORD: Arg = Arg::optional("withcoord", "WITHCOORD", ArgKind::PureToken);
const DIST: Arg = Arg::optional("withdist", "WITHDIST", ArgKind::PureToken);
const HASH: Arg = Arg::optional("withhash", "WITHHASH", ArgKind::PureToken);
const STORE: Arg = Arg::optional(
    "store",
    "",
    ArgKind::OneOf(&[
        Arg::with_token("storekey", "STORE", ArgKind::Key(1)),
        Arg::with_token("storedistkey", "STOREDIST", ArgKind::Key(2)),
    ]),
);

const SEARCHES: Spec =
    Spec { complexity: "O(N+log(M)) for N members near the area and M in the index", ..BASE };
const MAY_STORE: Spec = Spec {
    flags: STORES.with(Flags::MOVABLE_KEYS),
    events: Some(|_| Events { change: "georadiusstore", removal: "" }),
    ..SEARCHES
};

pub(super) const GEOSEARCH: Command<DataHandler> = Command::new(
    Spec {
        name: "geosearch",
        arity: -7,
        since: "6.2.0",
        summary: "Returns the members inside a circle, a box or a polygon.",
        args: &[KEY, FROM, BY, ORDER, COUNT, COORD, DIST, HASH],
        ..SEARCHES
    },
    |call| search(call, Syntax::Search),
);

pub(super) const GEOSEARCHSTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "geosearchstore",
        event: "geosearchstore",
        arity: -8,
        flags: STORES,
        keys: &[KeySpec::one(1, Access::Overwrite), KeySpec::one(2, Access::Read)],
        since: "6.2.0",
        summary: "Stores the members inside a circle, a box or a polygon in another key.",
        args: &[
            Arg::required("destination", ArgKind::Key(0)),
            Arg::required("source", ArgKind::Key(1)),
            FROM,
            BY,
            ORDER,
            COUNT,
            Arg::optional("storedist", "STOREDIST", ArgKind::PureToken),
        ],
        ..SEARCHES
    },
    |call| search(call, Syntax::SearchStore),
);

pub(super) const GEORADIUS: Command<DataHandler> = Command::new(
    Spec {
        name: "georadius",
        arity: -6,
        keys: &radius_keys::<6>(),
        summary: "Returns or stores the members within a distance of a position.",
        args: &[KEY, LONGITUDE, LATITUDE, RADIUS, UNIT, COORD, DIST, HASH, COUNT, ORDER, STORE],
        ..MAY_STORE
    },
    |call| search(call, Syntax::Radius),
);

pub(super) const GEORADIUS_RO: Command<DataHandler> = Command::new(
    Spec {
        name: "georadius_ro",
        arity: -6,
        since: "3.2.10",
        summary: "Returns the members within a distance of a position.",
        args: &[KEY, LONGITUDE, LATITUDE, RADIUS, UNIT, COORD, DIST, HASH, COUNT, ORDER],
        ..SEARCHES
    },
    |call| search(call, Syntax::RadiusReadOnly),
);

pub(super) const GEORADIUSBYMEMBER: Command<DataHandler> = Command::new(
    Spec {
        name: "georadiusbymember",
        arity: -5,
        keys: &radius_keys::<5>(),
        summary: "Returns or stores the members within a distance of a member.",
        args: &[KEY, MEMBER, RADIUS, UNIT, COORD, DIST, HASH, COUNT, ORDER, STORE],
        ..MAY_STORE
    },
    |call| search(call, Syntax::Member),
);

pub(super) const GEORADIUSBYMEMBER_RO: Command<DataHandler> = Command::new(
    Spec {
        name: "georadiusbymember_ro",
        arity: -5,
        since: "3.2.10",
        summary: "Returns the members within a distance of a member.",
        args: &[KEY, MEMBER, RADIUS, UNIT, COORD, DIST, HASH, COUNT, ORDER],
        ..SEARCHES
    },
    |call| search(call, Syntax::MemberReadOnly),
);

/// The keys of a GEORADIUS command whose options start at `OPTIONS_AT`.
const fn radius_keys<const OPTIONS_AT: i8>() -> [KeySpec; 3] {
    const ACCESS: Access = Access::OptionalOverwrite;
    [
        KeySpec::one(1, Access::Read),
        KeySpec::after_keyword("STORE", OPTIONS_AT, ACCESS, |args| {
            destination(args, OPTIONS_AT as usize, b"STORE")
        }),
        KeySpec::after_keyword("STOREDIST", OPTIONS_AT, ACCESS, |args| {
            destination(args, OPTIONS_AT as usize, b"STOREDIST")
        }),
    ]
}

/// Finds the destination key if it follows `keyword`. The last STORE or STOREDIST wins, and a key
/// may be named like either.
fn destination(args: Args<'_>, mut at: usize, keyword: &[u8]) -> Range<usize> {
    let mut found = 0..0;
    while at + 1 < args.len() {
        let option = args.get(at);
        at += 1;
        if option.eq_ignore_ascii_case(b"STORE") || option.eq_ignore_ascii_case(b"STOREDIST") {
            found = at..at + usize::from(option.eq_ignore_ascii_case(keyword));
            at += 1;
        }
    }
    found
}

struct Match<'t> {
    ranked: Ranked<'t>,
    /// From the center, in the unit of the query.
    distance: f64,
}

fn search(call: &mut Call<'_, '_>, syntax: Syntax) -> Result<(), CommandError> {
    let source = call.key(syntax.source_at());
    let kept = call.txn.keep(&source)?;
    let index = kept.as_ref().map(|kept| kept.sorted(call.txn).ok_or(CommandError::WrongType));
    let index = index.transpose()?;
    let (area, options) = query::parse(call, syntax, index)?;
    let mut matches =
        index.map_or(Ok(Vec::new()), |index| find(index, &area, &options, call.hold))?;
    match options.order {
        Some(Direction::Forward) => matches.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(Direction::Backward) => matches.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        None => {}
    }
    matches.truncate(options.count.unwrap_or(usize::MAX));
    let Some(destination_at) = options.destination_at else {
        call.out.array(matches.len());
        matches.iter().for_each(|found| reply_match(&mut call.out, found, &options));
        return Ok(());
    };
    call.hold.writes(matches.len() as u64)?;
    let mut budget = call.txn.budget();
    let fitting = matches.iter().take_while(|it| budget.add_element(it.ranked.member.len()));
    let mut members = ScoredMembers::default();
    for Match { ranked, distance } in fitting {
        let distance = Score::new(*distance).filter(|_| options.stores_distance);
        members.push(Ranked { score: distance.unwrap_or(ranked.score), ..*ranked });
    }
    let destination = call.key(destination_at);
    sorted_set::keep(call.txn, &destination, &members, budget)?;
    call.out.integer(members.len() as i64);
    Ok(())
}

/// Returns the members inside an area, in the order of their scores.
fn find<'t>(
    index: SortedView<'t>,
    area: &Area,
    options: &Options,
    hold: Hold,
) -> Result<Vec<Match<'t>>, CommandError> {
    let rank = |hash: u64| index.count_while(|ranked| ranked.score.value() < hash as f64);
    let candidates: Vec<Range<u64>> =
        area.score_ranges().into_iter().map(|range| rank(range.start)..rank(range.end)).collect();
    let points: u64 = candidates.iter().map(|ranks| ranks.end - ranks.start).sum();
    hold.reads(points.saturating_mul(area.reads_per_point()))?;
    let enough = options.count.filter(|_| options.takes_any).unwrap_or(usize::MAX);
    let mut matches = Vec::new();
    for mut ranks in candidates.into_iter().filter(|ranks| !ranks.is_empty()) {
        index.walk(Direction::Forward, ranks.start, |ranked| {
            if ranks.next().is_none() || matches.len() == enough {
                return ControlFlow::Break(());
            }
            let meters = area.distance_m(Point::from_score(ranked.score));
            matches
                .extend(meters.map(|meters| Match { ranked, distance: meters / options.unit_m }));
            ControlFlow::Continue(())
        });
    }
    Ok(matches)
}

fn reply_match(out: &mut Reply<'_>, Match { ranked, distance }: &Match<'_>, options: &Options) {
    if options.extras() > 0 {
        out.array(1 + options.extras());
    }
    out.bulk(ranked.member);
    if options.with_distance {
        reply_distance(out, *distance);
    }
    if options.with_hash {
        out.integer(ranked.score.value() as i64);
    }
    if options.with_point {
        reply_point(out, Point::from_score(ranked.score));
    }
}
