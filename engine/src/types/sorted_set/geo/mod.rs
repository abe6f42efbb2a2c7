//! Geo commands. They work on a sorted set whose scores are positions.
//!
//! Not here: geometry (`earth.rs`) and searches (`search.rs`).

mod earth;
mod search;
#[cfg(test)]
mod tests;

use super::{MemberOptions, float, is, reply_scores};
use crate::collection::CollectionKind::SortedSet;
use crate::command::CommandContext;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::{ItemsReply, ItemsWrite};
use crate::reply::Reply;
use earth::GeoPoint;

pub(super) use search::*;

fn point(longitude: &[u8], latitude: &[u8]) -> Result<GeoPoint, CommandFailure> {
    let (x, y) = (float(longitude)?, float(latitude)?);
    let refusal = || CommandFailure::Message(format!("ERR invalid longitude,latitude pair {x:.6},{y:.6}"));
    Some(GeoPoint([x, y])).filter(|point| point.is_on_map()).ok_or_else(refusal)
}

fn metres_of(unit: &[u8]) -> Result<f64, CommandFailure> {
    let mut units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)].into_iter();
    let metres = units.find_map(|(name, metres)| is(unit, name).then_some(metres));
    metres.ok_or(CommandFailure::Text("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn write_distance(out: &mut dyn Reply, distance: f64) {
    let scaled = (distance * 1e4).round_ties_even() as u64;
    out.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}

fn write_position(out: &mut dyn Reply, score: f64) {
    out.array(2);
    for degrees in GeoPoint::of_score(score).0 {
        out.decimal(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'));
    }
}

/// `GEOADD key [NX | XX] [CH] longitude latitude member …`
pub(super) fn geoadd(ctx: &mut CommandContext<'_>) -> CommandResult {
    let mut args = &ctx.args[2..];
    let options = MemberOptions::take(&mut args, false);
    let (places, rest) = args.as_chunks::<3>();
    if places.is_empty() || !rest.is_empty() || options.only_new && options.only_known {
        return Err(CommandFailure::SYNTAX);
    }
    ItemsWrite { kind: SortedSet, args, grows: true }.each_checked(
        ctx,
        ItemsReply::Sum,
        |[x, y, _]| point(x, y).map(drop),
        move |set, [x, y, name]| Ok(options.put(set, name, point(x, y)?.score()).into()),
    )
}

/// `GEOPOS key [member …]`
pub(super) fn geopos(ctx: &mut CommandContext<'_>) -> CommandResult {
    reply_scores(ctx, |out, score| match score {
        Some(score) => write_position(out, score),
        None => out.null_array(),
    })
}

/// `GEOHASH key [member …]`
pub(super) fn geohash(ctx: &mut CommandContext<'_>) -> CommandResult {
    reply_scores(ctx, |out, score| match score {
        Some(score) => out.bulk(&GeoPoint::of_score(score).geohash()),
        None => out.null(),
    })
}

/// `GEODIST key member member [unit]`
pub(super) fn geodist(ctx: &mut CommandContext<'_>) -> CommandResult {
    let unit = match ctx.args[4..] {
        [] => 1.0,
        [unit] => metres_of(unit)?,
        _ => return Err(CommandFailure::SYNTAX),
    };
    let set = ctx.store.collection(ctx.args[1], SortedSet, ctx.now)?;
    match [2, 3].map(|at| Some(GeoPoint::of_score(set?.get(ctx.args[at])?.score()))) {
        [Some(one), Some(other)] => write_distance(ctx.out, one.metres_to(other) / unit),
        _ => ctx.out.null(),
    }
    Ok(())
}
