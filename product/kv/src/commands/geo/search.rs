//! `GEOSEARCH`, `GEORADIUS` and related commands: the members within a radius or a rectangle.
//!
//! A geo key is a sorted set whose scores encode points. `grid.rs` names the *cells*, ranges of
//! scores, that cover the shape. A search reads those ranges, and keeps each member that lies
//! within the shape: a *hit*.
//!
//! The commands that may store their hits are writes, which every replica runs from its log. All
//! replicas must store the same members, so the order of cells is fixed and sorts are stable. The
//! hits are complete before the destination changes, so an error changes nothing. As in Redis, the
//! options are checked even if the key does not exist.

use super::grid::{Point, Shape};
use super::{metres, point, write_distance, write_point};
use crate::args::{Args, ArgsIter};
use crate::commands::sorted_set::reserve_members;
use crate::execute::number::integer;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, check_geo_work, memory, reply_max};
use crate::parse::double::parse_double;
use crate::values::{SortedSet, SortedSetEdit};
use flotilla_resp::encode;

/// The command being executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    /// `GEORADIUS`, and whether `STORE` is allowed.
    Radius { may_store: bool },
    /// `GEORADIUSBYMEMBER`, and whether `STORE` is allowed.
    RadiusByMember { may_store: bool },
    /// `GEOSEARCH`
    Search,
    /// `GEOSEARCHSTORE`
    SearchStore,
}

/// The data returned for each result besides the member.
#[derive(Clone, Copy, Debug, Default)]
struct Extras {
    distance: bool,
    score: bool,
    point: bool,
}

/// The parsed arguments of a search.
#[derive(Default)]
struct SearchArgs<'a> {
    centre: Option<Point>,
    shape: Option<Shape>,
    /// The length of the unit in metres.
    metres: f64,
    extras: Extras,
    /// `COUNT`
    count: Option<usize>,
    /// `ANY`: return the first matches found.
    any: bool,
    /// Whether the farthest matches come first; `None` if no order was requested.
    is_descending: Option<bool>,
    /// The destination key.
    store: Option<&'a [u8]>,
    /// `STOREDIST`: the distances are stored as the scores.
    stores_distances: bool,
}

/// A member that matches the search.
struct Hit<'a> {
    member: &'a [u8],
    score: f64,
    point: Point,
    /// The distance from the centre: in metres, until `ordered` converts it to the client's unit.
    distance: f64,
}

impl Command {
    /// Whether the centre and the shape are options.
    fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::SearchStore)
    }

    fn may_store(self) -> bool {
        matches!(self, Self::Radius { may_store: true } | Self::RadiusByMember { may_store: true })
    }
}

impl<'a> SearchArgs<'a> {
    /// Parses all arguments. `set` is the searched key's value, in which a centre by member is
    /// looked up.
    fn parse(
        command: Command,
        args: Args<'a>,
        set: Option<SortedSet<'_>>,
    ) -> Result<Self, Failure> {
        let mut search = Self { metres: 1.0, ..Self::default() };
        let mut words = args.iter();
        // Returns the next argument after skipping some, such as the name and the key.
        let mut next = |skipped| words.nth(skipped).ok_or(Failure::Syntax);
        match command {
            Command::Radius { .. } => {
                search.centre = Some(point(next(2)?, next(0)?)?);
                search.set_radius(next(0)?, next(0)?)?;
            }
            Command::RadiusByMember { .. } => {
                let member = next(2)?;
                let radius = next(0)?;
                let unit = next(0)?;
                // As in Redis, the radius is not checked if the key does not exist.
                if let Some(set) = set {
                    search.centre = Some(point_of(set, member)?);
                    search.set_radius(radius, unit)?;
                }
            }
            Command::Search => _ = next(1)?,
            Command::SearchStore => {
                search.store = Some(next(1)?);
                // The caller has looked up the source.
                next(0)?;
            }
        }
        search.parse_options(command, words, set)?;
        search.check(command, args)?;
        Ok(search)
    }

    fn set_radius(&mut self, radius: &[u8], unit: &[u8]) -> Result<(), Failure> {
        let radius = parse_double(radius).ok_or(Failure::Text(b"ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(Failure::Text(b"ERR radius cannot be negative"));
        }
        self.metres = metres(unit)?;
        self.shape = Some(Shape::Circle(radius));
        Ok(())
    }

    fn set_rectangle(&mut self, width: &[u8], height: &[u8], unit: &[u8]) -> Result<(), Failure> {
        let width = parse_double(width).ok_or(Failure::Text(b"ERR need numeric width"))?;
        let height = parse_double(height).ok_or(Failure::Text(b"ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(Failure::Text(b"ERR height or width cannot be negative"));
        }
        self.metres = metres(unit)?;
        self.shape = Some(Shape::Rectangle(width, height));
        Ok(())
    }

    fn parse_options(
        &mut self,
        command: Command,
        mut words: ArgsIter<'a>,
        set: Option<SortedSet<'_>>,
    ) -> Result<(), Failure> {
        // Centre and shape may be repeated, but not given in two different ways.
        let mut is_member = false;
        let mut is_point = false;
        while let Some(word) = words.next() {
            let left = words.len();
            let mut next = || words.next().ok_or(Failure::Syntax);
            match word.to_ascii_lowercase().as_slice() {
                b"withdist" => self.extras.distance = true,
                b"withhash" => self.extras.score = true,
                b"withcoord" => self.extras.point = true,
                b"any" => self.any = true,
                b"asc" => self.is_descending = Some(false),
                b"desc" => self.is_descending = Some(true),
                b"count" if left >= 1 => {
                    let count = integer(next()?)?;
                    if count <= 0 {
                        return Err(Failure::Text(b"ERR COUNT must be > 0"));
                    }
                    self.count = Some(count as usize);
                }
                b"store" if left >= 1 && command.may_store() => {
                    self.store = Some(next()?);
                    self.stores_distances = false;
                }
                b"storedist" if left >= 1 && command.may_store() => {
                    self.store = Some(next()?);
                    self.stores_distances = true;
                }
                b"storedist" if command == Command::SearchStore => self.stores_distances = true,
                b"frommember" if left >= 1 && command.is_search() && !is_point => {
                    let member = next()?;
                    // Without a key there are no hits, so any centre will do.
                    let nowhere = Point::default();
                    self.centre = Some(set.map_or(Ok(nowhere), |set| point_of(set, member))?);
                    is_member = true;
                }
                b"fromlonlat" if left >= 2 && command.is_search() && !is_member => {
                    self.centre = Some(point(next()?, next()?)?);
                    is_point = true;
                }
                b"byradius"
                    if left >= 2
                        && command.is_search()
                        && !matches!(self.shape, Some(Shape::Rectangle(..))) =>
                {
                    self.set_radius(next()?, next()?)?;
                }
                b"bybox"
                    if left >= 3
                        && command.is_search()
                        && !matches!(self.shape, Some(Shape::Circle(_))) =>
                {
                    self.set_rectangle(next()?, next()?, next()?)?;
                }
                _ => return Err(Failure::Syntax),
            }
        }
        Ok(())
    }

    /// Rejects incompatible options, and a search without a centre or a shape.
    fn check(&self, command: Command, args: Args<'_>) -> Result<(), Failure> {
        if self.store.is_some() && (self.extras.distance || self.extras.score || self.extras.point)
        {
            return Err(Failure::Text(if command == Command::SearchStore {
                b"ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD \
                  options"
            } else {
                b"ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and \
                  WITHCOORD options"
            }));
        }
        let missing = |what: &str| {
            let text = format!("ERR exactly one of {what} can be specified for ");
            let name = args.name().unwrap_or_default();
            Err(Failure::Rejected([text.as_bytes(), name].concat()))
        };
        if command.is_search() && self.centre.is_none() {
            return missing("FROMMEMBER or FROMLONLAT");
        }
        if command.is_search() && self.shape.is_none() {
            return missing("BYRADIUS and BYBOX");
        }
        if self.any && self.count.is_none() {
            return Err(Failure::Text(b"ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    /// The hits in a set, in the order and number that the options ask for.
    fn find<'b>(&self, set: Option<SortedSet<'b>>) -> Result<Vec<Hit<'b>>, Failure> {
        let (Some(set), Some(centre), Some(shape)) = (set, self.centre, self.shape) else {
            return Ok(Vec::new());
        };
        let mut hits = Vec::new();
        let mut examined = 0;
        // Without `ANY`, a later cell may have a nearer hit.
        let enough = if self.any { self.count.unwrap_or(usize::MAX) } else { usize::MAX };
        for cell in shape.cells(self.metres, centre) {
            let (first, behind) = cell.scores();
            let positions = set.position(first, b"")..set.position(behind, b"");
            for (score, member) in set.entries(positions.start).take(positions.len()) {
                examined += 1;
                check_geo_work(examined)?;
                let point = Point::of_score(score);
                if let Some(distance) = shape.distance_inside(self.metres, centre, point) {
                    memory::push(&mut hits, Hit { member, score, point, distance })?;
                }
                if hits.len() >= enough {
                    return Ok(self.ordered(hits));
                }
            }
        }
        Ok(self.ordered(hits))
    }

    /// Sorts the hits, truncates them to the count, and converts their distances to the client's
    /// unit. A count without an order or `ANY` means the nearest hits.
    fn ordered<'b>(&self, mut hits: Vec<Hit<'b>>) -> Vec<Hit<'b>> {
        let wants_nearest = self.is_descending.is_none() && self.count.is_some() && !self.any;
        let is_descending = if wants_nearest { Some(false) } else { self.is_descending };
        match is_descending {
            Some(false) => hits.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Some(true) => hits.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
            None => {}
        }
        hits.truncate(self.count.unwrap_or(usize::MAX));
        for hit in &mut hits {
            hit.distance /= self.metres;
        }
        hits
    }

    /// Replies with the hits: bare members, or arrays if any extras were asked for.
    fn write(&self, hits: &[Hit<'_>], out: &mut Vec<u8>) -> Result<(), Failure> {
        let start = out.len();
        encode::array_header(out, hits.len());
        let extras = [self.extras.distance, self.extras.score, self.extras.point];
        let extras = extras.into_iter().filter(|&is_shown| is_shown).count();
        for hit in hits {
            if extras > 0 {
                encode::array_header(out, 1 + extras);
            }
            encode::bulk(out, hit.member);
            if self.extras.distance {
                write_distance(hit.distance, out);
            }
            if self.extras.score {
                encode::integer(out, hit.score as i64);
            }
            if self.extras.point {
                write_point(hit.point, out);
            }
            if out.len() - start > reply_max() {
                return Err(Failure::ReplyTooLong);
            }
        }
        Ok(())
    }
}

/// The point of a member; fails if the member does not exist.
fn point_of(set: SortedSet<'_>, member: &[u8]) -> Result<Point, Failure> {
    let score = set.score(member);
    let score = score.ok_or(Failure::Text(b"ERR could not decode requested zset member"))?;
    Ok(Point::of_score(score))
}

/// `GEOSEARCH key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius unit | BYBOX
/// width height unit> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`
pub(crate) fn geosearch(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Command::Search, out)
}

/// `GEORADIUS_RO key longitude latitude radius unit [...]`
pub(crate) fn georadius_ro(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Command::Radius { may_store: false }, out)
}

/// `GEORADIUSBYMEMBER_RO key member radius unit [...]`
pub(crate) fn georadiusbymember_ro(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Command::RadiusByMember { may_store: false }, out)
}

fn list(call: &ReadCall<'_>, command: Command, out: &mut Vec<u8>) -> Result<(), Failure> {
    let set = call.sorted_set(call.arg(1))?;
    let search = SearchArgs::parse(command, call.args, set)?;
    search.write(&search.find(set)?, out)
}

/// `GEOSEARCHSTORE destination source` and the options of GEOSEARCH, or `STOREDIST`
pub(crate) fn geosearchstore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    store(call, Command::SearchStore, out)
}

/// `GEORADIUS key longitude latitude radius unit [...] [STORE key | STOREDIST key]`
pub(crate) fn georadius(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    store(call, Command::Radius { may_store: true }, out)
}

/// `GEORADIUSBYMEMBER key member radius unit [...] [STORE key | STOREDIST key]`
pub(crate) fn georadiusbymember(
    call: &mut WriteCall<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    store(call, Command::RadiusByMember { may_store: true }, out)
}

/// Stores the results if a destination was given, and otherwise appends them to the reply.
fn store(call: &mut WriteCall<'_>, command: Command, out: &mut Vec<u8>) -> Result<(), Failure> {
    let source = call.arg(if command == Command::SearchStore { 2 } else { 1 });
    let set = call.sorted_set(source)?;
    let search = SearchArgs::parse(command, call.args, set)?;
    let mut hits = search.find(set)?;
    let Some(destination) = search.store else { return search.write(&hits, out) };
    if search.stores_distances {
        for hit in &mut hits {
            hit.score = hit.distance;
        }
    }
    reserve_members(hits.iter().map(|hit| hit.member))?;
    let hasher = call.state.keyspace.hasher();
    let hashed = hits.iter().map(|hit| (hasher.hash(hit.member), hit.score, hit.member));
    let made = SortedSetEdit::from_members(hasher, &mut hashed.collect::<Vec<_>>());
    encode::integer(out, made.view().len() as i64);
    call.store(destination, made);
    Ok(())
}
