//! The crate's handles of collections.

use std::time::Duration;

use gridkv::collections::StreamId;
use gridkv::{Blocking, Error, GridKv};

fn node() -> Blocking {
    GridKv::builder().cores("2").unwrap().start().unwrap().blocking()
}

#[test]
fn hashes_and_sets_are_read_whole_over_many_pages() -> Result<(), Error> {
    let (db, numbers) = (node(), Vec::from_iter(0..2000));
    let (hash, set) = (db.hash("h").json::<u32>(), db.members("{s}").json::<u32>());
    assert_eq!(hash.set_many(numbers.iter().map(|n| (n.to_string(), n))).wait()?, 2000);
    assert_eq!((set.add_many(&numbers).wait()?, set.add_many(&numbers[..0]).wait()?), (2000, 0));
    for mut all in [set.iter().wait()?, hash.iter().blocking().map(|field| field.unwrap().1).collect()] {
        all.sort_unstable();
        assert_eq!(all, numbers);
    }
    assert!(hash.set("a", &1).wait()? && !hash.set_if_absent("a", &2).wait()?);
    assert_eq!((hash.incr("a", 4).wait()?, hash.get("a").wait()?, hash.get("b").wait()?), (5, Some(5), None));
    assert_eq!(["a", "b"].map(|it| hash.expire_field(it, Duration::from_secs(999)).wait()), [Ok(true), Ok(false)]);
    assert!(hash.remove("a").wait()? && !hash.contains("a").wait()?);
    assert!(set.move_to("{s}2", &7).wait()? && !set.contains(&7).wait()? && set.remove(&8).wait()?);
    assert_eq!(db.members("{s}2").pop().wait()?, Some("7".into()));
    assert!(set.expire(Duration::from_secs(999)).wait()? && set.delete().wait()? && set.is_empty().wait()?);
    Ok(())
}

#[test]
fn lists_and_sorted_sets_keep_their_order_over_pages() -> Result<(), Error> {
    let (db, numbers) = (node(), Vec::from_iter(0..1024));
    let (list, scores) = (db.list("l").json::<u32>(), db.sorted_set("z").json::<u32>());
    let scored = Vec::from_iter(numbers.iter().map(|n| (*n, f64::from(*n))));
    list.extend(&numbers).wait()?;
    scores.add_many(scored.iter().map(|(n, score)| (n, *score))).wait()?;
    for ranks in [0..0, 0..256, 3..260, 0..1024] {
        assert_eq!(list.range(ranks.clone()).wait()?, numbers[ranks.clone()]);
        assert_eq!(scores.range(ranks.clone()).wait()?, scored[ranks]);
    }
    assert_eq!(scores.range_by_score(5.0..700.0).wait()?, scored[5..700]);
    assert_eq!((scores.count(..=9.0).wait()?, scores.remove_by_score(..2.0).wait()?), (10, 2));
    scores.incr(&5, f64::INFINITY).wait()?;
    assert_eq!(scores.rev_range(..2).wait()?, [(5, f64::INFINITY), (1023, 1023.0)]);
    assert_eq!((scores.rev_rank(&5).wait()?, scores.rank(&0).wait()?), (Some(0), None));
    assert_eq!((scores.pop_min().wait()?, scores.score(&2).wait()?), (Some((2, 2.0)), None));
    list.trim(1, 4).wait()?;
    list.set(-1, &9).wait()?;
    assert_eq!((list.push_front(&8).wait()?, list.remove(&2).wait()?, list.pop_back().wait()?), (5, true, Some(9)));
    assert_eq!(std::thread::spawn(move || list.iter().wait()).join().unwrap()?, [8, 1, 3]);
    Ok(())
}

#[test]
fn a_group_delivers_each_entry_until_it_is_acknowledged() -> Result<(), Error> {
    let stream = node().stream("s").json::<u32>();
    let group = stream.group("g");
    assert!(group.create(StreamId::ZERO).wait()? && !group.create(StreamId::ZERO).wait()?);
    let ids = (0..600).map(|n| stream.add([("n", &n)]).wait()).collect::<Result<Vec<_>, _>>()?;
    let all = stream.iter().wait()?;
    assert_eq!((all.len(), all[599].id, &all[599].fields[..]), (600, ids[599], &[("n".into(), 599)][..]));
    assert_eq!(stream.range(ids[1]..ids[257]).wait()?, all[1..257]);
    assert_eq!(group.read("a", 300).wait()?, all[..300]);
    assert_eq!((group.ack(ids[..10].to_vec()).wait()?, group.pending().wait()?), (10, 290));
    assert_eq!(group.claim("b", Duration::from_secs(999), 999).wait()?, []);
    assert_eq!(group.claim("b", Duration::ZERO, 280).wait()?, all[10..290]);
    assert_eq!((group.read("a", 999).wait()?.len(), group.read("a", 1).wait()?.len()), (300, 0));
    assert_eq!(stream.trim(u64::MAX).wait()?, 0);
    assert_eq!((stream.remove(ids[0]).wait()?, stream.trim(9).wait()?, group.delete().wait()?), (true, 590, true));
    Ok(())
}

#[test]
fn mistakes_have_errors_of_their_own() {
    let db = node();
    db.list("l").push_back("no JSON").wait().unwrap();
    assert_eq!(db.get("l"), Err(Error::WrongType));
    assert_eq!(db.hash("l").iter().blocking().collect::<Vec<_>>(), [Err(Error::WrongType)]);
    assert!(matches!(db.list("l").json::<u32>().get(0).wait(), Err(Error::Json { .. })));
}
