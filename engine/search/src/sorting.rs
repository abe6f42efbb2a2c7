//! A stable sort that pauses at a meter. It merges short sorted runs, and needs room for a second copy of the list.

use std::cmp::Ordering;

use crate::SearchMeter;

/// The items that are sorted without a pause; fewer, if they reach so many units.
const FIRST_RUN: usize = 16;
const FIRST_RUN_UNITS: usize = 1024;
/// What a comparison and a move cost, in the units of the meter.
const UNITS_PER_STEP: usize = 3;

/// Sorts `items`, whose comparison is cheap. Equal items keep their order.
pub async fn sort_with_pauses<T>(items: &mut Vec<T>, meter: &mut SearchMeter, compare: impl Fn(&T, &T) -> Ordering) {
    sort_long_items(items, meter, |_| 0, compare).await;
}

/// As [`sort_with_pauses`], where a comparison of an item reads up to `bytes(item)` bytes.
pub async fn sort_long_items<T>(
    items: &mut Vec<T>,
    meter: &mut SearchMeter,
    bytes: impl Fn(&T) -> usize,
    compare: impl Fn(&T, &T) -> Ordering,
) {
    let units = |item: &T| UNITS_PER_STEP + bytes(item) / 128;
    let mut runs = Vec::with_capacity(items.len().div_ceil(FIRST_RUN));
    let mut unsorted = std::mem::take(items).into_iter();
    while unsorted.len() > 0 {
        let (mut run, mut run_units) = (Vec::with_capacity(FIRST_RUN.min(unsorted.len())), 0);
        while run.len() < FIRST_RUN
            && run_units < FIRST_RUN_UNITS
            && let Some(item) = unsorted.next()
        {
            run_units += units(&item);
            run.push(item);
        }
        run.sort_by(&compare);
        meter.spend(4 * run_units).await;
        runs.push(run);
    }
    drop(unsorted);
    while runs.len() > 1 {
        let mut shorter = std::mem::take(&mut runs).into_iter();
        while let Some(left) = shorter.next() {
            let right = shorter.next().unwrap_or_default();
            let mut merged = Vec::with_capacity(left.len() + right.len());
            let (mut left, mut right) = (left.into_iter(), right.into_iter());
            loop {
                let is_right = match (left.as_slice().first(), right.as_slice().first()) {
                    (Some(left), Some(right)) => compare(right, left).is_lt(),
                    (left, _) => left.is_none(),
                };
                let Some(item) = (if is_right { right.next() } else { left.next() }) else { break };
                meter.spend(units(&item)).await;
                merged.push(item);
            }
            runs.push(merged);
        }
    }
    *items = runs.pop().unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;
    use crate::without_pause;

    fn shuffled(length: usize) -> Vec<(usize, usize)> {
        (0..length).map(|place| (place * 7919 % 101, place)).collect()
    }

    #[test]
    fn the_order_is_that_of_a_stable_sort() {
        for length in (0..70).chain([1000]) {
            let (mut items, mut expected) = (shuffled(length), shuffled(length));
            expected.sort_by_key(|item| item.0);
            without_pause(sort_with_pauses(&mut items, &mut SearchMeter::default(), |a, b| a.0.cmp(&b.0)));
            assert_eq!(items, expected);
        }
    }

    #[test]
    fn a_pause_follows_each_comparison_of_long_items() {
        let (mut items, mut meter, comparisons) = (shuffled(40), SearchMeter::default(), Cell::new(0));
        let compare = |a: &(usize, usize), b: &(usize, usize)| {
            comparisons.set(comparisons.get() + 1);
            a.cmp(b)
        };
        let mut sort = Box::pin(sort_long_items(&mut items, &mut meter, |_| 1 << 20, compare));
        while sort.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            assert!(comparisons.take() <= 1);
        }
        drop(sort);
        assert!(items.len() == 40 && items.is_sorted());
    }

    #[test]
    fn few_comparisons_lie_between_two_pauses() {
        let (mut items, mut meter, comparisons) = (shuffled(10_000), SearchMeter::default(), Cell::new(0));
        let mut sort = pin!(sort_with_pauses(&mut items, &mut meter, |a, b| {
            comparisons.set(comparisons.get() + 1);
            a.cmp(b)
        }));
        while sort.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            assert!(comparisons.take() < 3000);
        }
        assert!(comparisons.get() < 3000);
    }
}
