//! GEOSEARCH and its older forms: the members in a circle, a box or a polygon, as a reply or as a new sorted set.

use std::ops::Range;

use super::earth::{GeoArea, GeoPoint};
use super::{metres_of, point, write_distance, write_position};
use crate::collection::CollectionKind::SortedSet;
use crate::collection::{Collection, CollectionView, Element};
use crate::command::elements::{integer, parts_of};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::long::{self, ResultRoom, WorkMeter};
use crate::command::number::{parse_double, parse_i64};
use crate::command::ranking::ElementRanking;
use crate::command::{CommandContext, one_line};
use crate::reply::Reply;
use crate::types::sorted_set::is;
use GeoForm::{AroundMember, AroundPoint, Search};

/// How a command names its area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GeoForm {
    AroundPoint,
    AroundMember,
    /// With options.
    Search,
}

#[derive(Debug, Default)]
struct GeoQuery {
    centre: GeoPoint,
    /// What has named the centre; [`Search`] stands for a polygon.
    origin: Option<GeoForm>,
    area: Option<GeoArea>,
    unit_m: f64,
    is_descending: Option<bool>,
    count: Option<usize>,
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_position: bool,
    /// The place of the key for the result among the arguments.
    target: Option<usize>,
    stores_distance: bool,
}

impl GeoQuery {
    fn parse(
        args: &[&[u8]],
        form: GeoForm,
        may_store: bool,
        set: Option<CollectionView<'_>>,
    ) -> Result<GeoQuery, CommandFailure> {
        let mut query =
            GeoQuery { unit_m: 1.0, target: (form == Search && may_store).then_some(1), ..GeoQuery::default() };
        let mut at = 2 + match form {
            AroundPoint => query.at_point(args[2], args[3])? + query.in_circle(args[4], args[5])?,
            AroundMember if set.is_none() => 3,
            AroundMember => query.at_member(set, args[2])? + query.in_circle(args[3], args[4])?,
            Search => usize::from(may_store),
        };
        while let [word, values @ ..] = &args[at..] {
            at += 1;
            match values {
                _ if is(word, "withdist") => query.with_distance = true,
                _ if is(word, "withhash") => query.with_hash = true,
                _ if is(word, "withcoord") => query.with_position = true,
                _ if is(word, "any") => query.takes_any = true,
                _ if is(word, "asc") || is(word, "desc") => query.is_descending = Some(is(word, "desc")),
                [count, ..] if is(word, "count") => match integer(count)? {
                    count @ 1.. => (query.count, at) = (Some(count as usize), at + 1),
                    _ => return Err(CommandFailure::Text("ERR COUNT must be > 0")),
                },
                _ if form == Search && may_store && is(word, "storedist") => query.stores_distance = true,
                _ if form == Search => at += query.place(word, values, set)?,
                [_, ..] if may_store && (is(word, "store") || is(word, "storedist")) => {
                    (query.target, query.stores_distance, at) = (Some(at), is(word, "storedist"), at + 1);
                }
                _ => return Err(CommandFailure::SYNTAX),
            }
        }
        let lacks = |options| format!("ERR exactly one of {options} can be specified for {}", one_line(args[0]));
        Err(CommandFailure::Message(match form {
            _ if query.target.is_some() && query.details() > 0 => {
                let what = if form == Search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
                format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
            }
            Search if query.origin.is_none() => lacks("FROMMEMBER or FROMLONLAT"),
            Search if query.area.is_none() => lacks("BYRADIUS, BYBOX and BYPOLYGON"),
            _ if query.takes_any && query.count.is_none() => "ERR the ANY argument requires COUNT argument".into(),
            _ => return Ok(query),
        }))
    }

    /// Reads an option about the centre or the area. Returns the number of its values, as do the functions it calls.
    fn place(
        &mut self,
        word: &[u8],
        values: &[&[u8]],
        set: Option<CollectionView<'_>>,
    ) -> Result<usize, CommandFailure> {
        match (values, self.origin, &self.area) {
            ([name, ..], None | Some(AroundMember), _) if is(word, "frommember") => self.at_member(set, name),
            ([x, y, ..], None | Some(AroundPoint), _) if is(word, "fromlonlat") => self.at_point(x, y),
            ([size, unit, ..], _, None | Some(GeoArea::Circle(_))) if is(word, "byradius") => {
                self.in_circle(size, unit)
            }
            ([x, y, unit, ..], _, None | Some(GeoArea::Box(..))) if is(word, "bybox") => self.in_box(x, y, unit),
            ([count, _, ..], None, None) if is(word, "bypolygon") => self.in_polygon(count, &values[1..]),
            _ => Err(CommandFailure::SYNTAX),
        }
    }

    fn at_point(&mut self, longitude: &[u8], latitude: &[u8]) -> Result<usize, CommandFailure> {
        (self.centre, self.origin) = (point(longitude, latitude)?, Some(AroundPoint));
        Ok(2)
    }

    fn at_member(&mut self, set: Option<CollectionView<'_>>, name: &[u8]) -> Result<usize, CommandFailure> {
        if let Some(set) = set {
            let shown = &name[..name.len().min(1024)];
            let missing = || CommandFailure::Message(format!("ERR member {} does not exist", one_line(shown)));
            self.centre = GeoPoint::of_score(set.get(name).ok_or_else(missing)?.score());
        }
        self.origin = Some(AroundMember);
        Ok(1)
    }

    fn in_circle(&mut self, radius: &[u8], unit: &[u8]) -> Result<usize, CommandFailure> {
        let radius = parse_double(radius).ok_or(CommandFailure::Text("ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(CommandFailure::Text("ERR radius cannot be negative"));
        }
        self.unit_m = metres_of(unit)?;
        self.area = Some(GeoArea::Circle(radius * self.unit_m));
        Ok(2)
    }

    fn in_box(&mut self, width: &[u8], height: &[u8], unit: &[u8]) -> Result<usize, CommandFailure> {
        let width = parse_double(width).ok_or(CommandFailure::Text("ERR need numeric width"))?;
        let height = parse_double(height).ok_or(CommandFailure::Text("ERR need numeric height"))?;
        if width.min(height) < 0.0 {
            return Err(CommandFailure::Text("ERR height or width cannot be negative"));
        }
        self.unit_m = metres_of(unit)?;
        self.area = Some(GeoArea::Box(width * self.unit_m / 2.0, height * self.unit_m / 2.0));
        Ok(3)
    }

    fn in_polygon(&mut self, count: &[u8], values: &[&[u8]]) -> Result<usize, CommandFailure> {
        let count = parse_i64(count).ok_or(CommandFailure::Text("ERR invalid number of vertices"))?;
        let pairs = values.as_chunks().0.get(..count as usize).filter(|_| count >= 3);
        let pairs = pairs.ok_or(CommandFailure::Text("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let corners = pairs.iter().map(|[x, y]| point(x, y)).collect::<Result<Vec<_>, _>>()?;
        (self.centre, self.origin) = (GeoPoint::amid(&corners), Some(Search));
        self.area = Some(GeoArea::Polygon(corners));
        Ok(1 + 2 * pairs.len())
    }

    fn details(&self) -> usize {
        usize::from(self.with_distance) + usize::from(self.with_hash) + usize::from(self.with_position)
    }

    fn distance(&self, member: Element<'_>) -> f64 {
        self.centre.metres_to(GeoPoint::of_score(member.score())) / self.unit_m
    }

    /// The ranks of the result, in its order, among those of some cells.
    async fn find(
        &self,
        set: CollectionView<'_>,
        cells: Vec<Range<usize>>,
        room: &mut ResultRoom,
    ) -> Result<Vec<usize>, CommandFailure> {
        let Some(area) = &self.area else { return Ok(Vec::new()) };
        let is_sorted = self.is_descending.is_some() || self.count.is_some() && !self.takes_any;
        let wanted = self.count.unwrap_or(usize::MAX).min(cells.iter().map(Range::len).sum());
        let (mut found, mut meter) =
            (ElementRanking::new(wanted, self.is_descending == Some(true)), WorkMeter::default());
        for ranks in cells {
            for (member, rank) in set.range(ranks.clone()).zip(ranks) {
                if self.takes_any && found.is_full() {
                    break;
                }
                if let Some(distance) = area.distance_inside(self.centre, GeoPoint::of_score(member.score())) {
                    // The bits of numbers that are not negative ascend with them.
                    found.add(if is_sorted { distance.to_bits() } else { 0 }, rank);
                    room.hold(found.held_bytes())?;
                }
                for _ in 0..area.cost() {
                    meter.tick().await;
                }
            }
        }
        Ok(found.finish(0).await)
    }

    fn write(&self, member: Element<'_>, out: &mut dyn Reply) {
        if self.details() > 0 {
            out.array(1 + self.details());
        }
        out.bulk(member.name);
        if self.with_distance {
            write_distance(out, self.distance(member));
        }
        if self.with_hash {
            out.integer(member.score() as i64);
        }
        if self.with_position {
            write_position(out, member.score());
        }
    }
}

fn run(ctx: &mut CommandContext<'_>, form: GeoForm, may_store: bool) -> CommandResult {
    let set = ctx.store.collection(ctx.args[if form == Search && may_store { 2 } else { 1 }], SortedSet, ctx.now)?;
    let query = GeoQuery::parse(ctx.args, form, may_store, set)?;
    let set = set.map_or_else(|| Collection::new(SortedSet, 0), |set| set.freeze());
    let rank = |score| set.view().count_below(score, false);
    let cover = query.area.iter().flat_map(|area| area.cover(query.centre));
    let cells: Vec<_> = cover.map(|scores| rank(scores.start)..rank(scores.end)).collect();
    let work = cells.iter().map(Range::len).sum::<usize>() * query.area.as_ref().map_or(1, GeoArea::cost);
    let mut room = ctx.store.result_room();
    let Some(target) = query.target.map(|at| ctx.args[at]) else {
        return long::compute(ctx, work, async move {
            let ranks = query.find(set.view(), cells, &mut room).await?;
            let parts = parts_of(
                ranks.len(),
                |out, len| out.array(len),
                move |part, out| {
                    ranks[part].iter().filter_map(|rank| set.view().at(*rank)).for_each(|it| query.write(it, out));
                },
            );
            Ok(long::keeping(room, parts))
        });
    };
    let (mut draft, mut meter) = (ctx.store.new_draft(target, SortedSet), WorkMeter::default());
    long::compute_and_store(ctx, work, target, async move {
        let ranks = query.find(set.view(), cells, &mut room).await?;
        for &rank in &ranks {
            let found = set.view().at(rank).expect("the view is frozen");
            draft.put(if query.stores_distance { Element::scored(found.name, query.distance(found)) } else { found });
            room.hold(size_of_val(&ranks[..]) + draft.held_bytes())?;
            meter.tick().await;
        }
        Ok((draft, long::integer(ranks.len() as i64)))
    })
}

/// `GEOSEARCH key [FROMMEMBER … | FROMLONLAT …] BYRADIUS … | BYBOX … | BYPOLYGON … [option …]`
pub(crate) fn geosearch(ctx: &mut CommandContext<'_>) -> CommandResult {
    run(ctx, Search, false)
}

/// `GEOSEARCHSTORE target source … [STOREDIST]`
pub(crate) fn geosearchstore(ctx: &mut CommandContext<'_>) -> CommandResult {
    run(ctx, Search, true)
}

/// `GEORADIUS key longitude latitude radius unit [option …] [STORE target | STOREDIST target]`
pub(crate) fn georadius(ctx: &mut CommandContext<'_>) -> CommandResult {
    run(ctx, AroundPoint, true)
}

/// `GEORADIUS_RO key longitude latitude radius unit [option …]`
pub(crate) fn georadius_ro(ctx: &mut CommandContext<'_>) -> CommandResult {
    run(ctx, AroundPoint, false)
}

/// `GEORADIUSBYMEMBER key member radius unit [option …] [STORE target | STOREDIST target]`
pub(crate) fn georadiusbymember(ctx: &mut CommandContext<'_>) -> CommandResult {
    run(ctx, AroundMember, true)
}

/// `GEORADIUSBYMEMBER_RO key member radius unit [option …]`
pub(crate) fn georadiusbymember_ro(ctx: &mut CommandContext<'_>) -> CommandResult {
    run(ctx, AroundMember, false)
}
