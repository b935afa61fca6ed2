//! Parses the arguments of GEOSEARCH, GEORADIUS and their variants into one kind of query.

use trefoil_store::collection::{Direction, SortedView};

use super::area::{Area, Shape};
use super::point::Point;
use super::polygon::Polygon;
use super::{parse_point, parse_unit};
use crate::call::Call;
use crate::error::CommandError;
use crate::numbers::parse_f64;

/// The command whose arguments are parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Radius,
    RadiusReadOnly,
    Member,
    MemberReadOnly,
    Search,
    SearchStore,
}

impl Syntax {
    /// The argument that names the index to search.
    pub(super) fn source_at(self) -> usize {
        if self == Syntax::SearchStore { 2 } else { 1 }
    }
}

/// Everything about a search except its area.
#[derive(Default)]
pub(super) struct Options {
    /// The unit of distances in the result, in meters.
    pub(super) unit_m: f64,
    /// Sorts by distance; forward is nearest first.
    pub(super) order: Option<Direction>,
    pub(super) count: Option<usize>,
    /// Stops at the first `count` matches instead of finding the nearest ones.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_point: bool,
    /// The argument that names the key to store the result in.
    pub(super) destination_at: Option<usize>,
    /// Stores distances as scores instead of geohashes.
    pub(super) stores_distance: bool,
}

impl Options {
    /// The number of values that follow each member in the reply.
    pub(super) fn extras(&self) -> usize {
        [self.with_distance, self.with_hash, self.with_point].map(usize::from).iter().sum()
    }
}

struct Parser<'p, 'c, 't> {
    call: &'p Call<'c, 't>,
    syntax: Syntax,
    index: Option<SortedView<'p>>,
    member: Option<Point>,
    position: Option<Point>,
    circle: Option<Shape>,
    rectangle: Option<Shape>,
    polygon: Option<Polygon>,
    options: Options,
}

/// Parses a search of `index`. If that does not exist, the area is meaningless.
pub(super) fn parse<'p>(
    call: &'p Call<'_, '_>,
    syntax: Syntax,
    index: Option<SortedView<'p>>,
) -> Result<(Area, Options), CommandError> {
    let destination_at = (syntax == Syntax::SearchStore).then_some(1);
    let options = Options { destination_at, ..Options::default() };
    let mut parser = Parser {
        call,
        syntax,
        index,
        member: None,
        position: None,
        circle: None,
        rectangle: None,
        polygon: None,
        options,
    };
    let mut at = parser.positional()?;
    while at < call.len() {
        at += 1 + parser.option(at)?;
    }
    parser.finish()
}

impl Parser<'_, '_, '_> {
    /// Reads the arguments at fixed positions and returns the index of the first option.
    fn positional(&mut self) -> Result<usize, CommandError> {
        match self.syntax {
            Syntax::Radius | Syntax::RadiusReadOnly => {
                self.position = Some(parse_point(self.call, 2)?);
                self.read_circle(4)?;
                Ok(6)
            }
            Syntax::Member | Syntax::MemberReadOnly => {
                self.read_member(2)?;
                match self.index {
                    Some(_) => self.read_circle(3)?,
                    // Redis does not check the radius if the key is missing.
                    None => self.circle = Some(Shape::Circle { radius_m: 0.0 }),
                }
                Ok(5)
            }
            Syntax::Search | Syntax::SearchStore => Ok(self.syntax.source_at() + 1),
        }
    }

    /// Reads one option and returns the number of its values.
    fn option(&mut self, at: usize) -> Result<usize, CommandError> {
        let (call, options) = (self.call, &mut self.options);
        match () {
            () if call.is(at, "WITHDIST") => options.with_distance = true,
            () if call.is(at, "WITHHASH") => options.with_hash = true,
            () if call.is(at, "WITHCOORD") => options.with_point = true,
            () if call.is(at, "ANY") => options.takes_any = true,
            () if call.is(at, "ASC") => options.order = Some(Direction::Forward),
            () if call.is(at, "DESC") => options.order = Some(Direction::Backward),
            () if call.is(at, "STOREDIST") && self.syntax == Syntax::SearchStore => {
                options.stores_distance = true;
            }
            () => return self.option_with_values(at),
        }
        Ok(0)
    }

    fn option_with_values(&mut self, at: usize) -> Result<usize, CommandError> {
        let call = self.call;
        let is = |word, values: usize| call.is(at, word) && at + values < call.len();
        match self.syntax {
            _ if is("COUNT", 1) => {
                let count = usize::try_from(call.integer(at + 1)?).ok().filter(|&count| count > 0);
                self.options.count =
                    Some(count.ok_or(CommandError::Other("ERR COUNT must be > 0"))?);
                Ok(1)
            }
            Syntax::Radius | Syntax::Member if is("STORE", 1) || is("STOREDIST", 1) => {
                self.options.destination_at = Some(at + 1);
                self.options.stores_distance = call.is(at, "STOREDIST");
                Ok(1)
            }
            Syntax::Search | Syntax::SearchStore => match () {
                () if is("BYPOLYGON", 2) && !self.has_center_or_size() => self.read_polygon(at + 1),
                () if self.polygon.is_some() => Err(CommandError::Syntax),
                () if is("FROMMEMBER", 1) && self.position.is_none() => {
                    self.read_member(at + 1).map(|()| 1)
                }
                () if is("FROMLONLAT", 2) && self.member.is_none() => {
                    self.position = Some(parse_point(call, at + 1)?);
                    Ok(2)
                }
                () if is("BYRADIUS", 2) && self.rectangle.is_none() => {
                    self.read_circle(at + 1).map(|()| 2)
                }
                () if is("BYBOX", 3) && self.circle.is_none() => self.read_box(at + 1).map(|()| 3),
                () => Err(CommandError::Syntax),
            },
            _ => Err(CommandError::Syntax),
        }
    }

    fn read_member(&mut self, at: usize) -> Result<(), CommandError> {
        const UNKNOWN: CommandError =
            CommandError::Other("ERR could not decode requested zset member");
        self.member = Some(match self.index {
            Some(index) => Point::from_score(index.score(self.call.arg(at)).ok_or(UNKNOWN)?),
            None => Point::default(),
        });
        Ok(())
    }

    fn read_circle(&mut self, at: usize) -> Result<(), CommandError> {
        let radius = self.length(at, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(CommandError::Other("ERR radius cannot be negative"));
        }
        self.options.unit_m = parse_unit(self.call, at + 1)?;
        self.circle = Some(Shape::Circle { radius_m: radius * self.options.unit_m });
        Ok(())
    }

    fn read_box(&mut self, at: usize) -> Result<(), CommandError> {
        let width = self.length(at, "ERR need numeric width")?;
        let height = self.length(at + 1, "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(CommandError::Other("ERR height or width cannot be negative"));
        }
        let unit_m = parse_unit(self.call, at + 2)?;
        self.options.unit_m = unit_m;
        self.rectangle = Some(Shape::Box { width_m: width * unit_m, height_m: height * unit_m });
        Ok(())
    }

    fn has_center_or_size(&self) -> bool {
        self.member.or(self.position).is_some() || self.circle.is_some() || self.rectangle.is_some()
    }

    /// Returns the number of values that it has read.
    fn read_polygon(&mut self, at: usize) -> Result<usize, CommandError> {
        const TOO_FEW: CommandError =
            CommandError::Other("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
        let count = self.call.integer(at).ok().and_then(|count| i32::try_from(count).ok());
        let count = count.ok_or(CommandError::Other("ERR invalid number of vertices"))?;
        let possible = 3..=(self.call.len() - at - 1) / 2;
        let count =
            usize::try_from(count).ok().filter(|it| possible.contains(it)).ok_or(TOO_FEW)?;
        let vertices = (0..count).map(|vertex| parse_point(self.call, at + 1 + 2 * vertex));
        self.polygon = Some(Polygon { vertices: vertices.collect::<Result<_, _>>()? });
        self.options.unit_m = 1.0;
        Ok(1 + 2 * count)
    }

    fn length(&self, at: usize, error: &'static str) -> Result<f64, CommandError> {
        parse_f64(self.call.arg(at)).ok_or(CommandError::Other(error))
    }

    fn finish(self) -> Result<(Area, Options), CommandError> {
        let mut options = self.options;
        if options.destination_at.is_some() && options.extras() > 0 {
            let subject = match self.syntax {
                Syntax::SearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return Err(CommandError::Detailed(format!(
                "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let missing = |choices| {
            let name = String::from_utf8_lossy(self.call.arg(0));
            CommandError::Detailed(format!(
                "ERR exactly one of {choices} can be specified for {name}"
            ))
        };
        let center = self.polygon.as_ref().map(Polygon::center).or(self.member).or(self.position);
        let center = center.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
        let shape = self.polygon.map(Shape::Polygon).or(self.circle).or(self.rectangle);
        let shape = shape.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
        if options.takes_any && options.count.is_none() {
            return Err(CommandError::Other("ERR the ANY argument requires COUNT argument"));
        }
        if options.count.is_some() && !options.takes_any {
            options.order.get_or_insert(Direction::Forward);
        }
        Ok((Area { center, shape }, options))
    }
}
