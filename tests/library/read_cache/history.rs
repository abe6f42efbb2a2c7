//! Judges whether the reads and writes of one key are linearizable. Its writes do not overlap each other, so their
//! order is known, and each read only needs a place among them.

use std::time::Instant;

/// A call, and the value that it has written or read.
#[derive(Clone, Debug)]
pub(crate) struct TimedCall<V> {
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
    pub(crate) value: V,
}

impl<V> TimedCall<V> {
    pub(crate) fn of(call: impl FnOnce() -> V) -> TimedCall<V> {
        let began = Instant::now();
        let value = call();
        TimedCall { began, value, ended: Instant::now() }
    }
}

/// What a read has seen.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Sighting {
    Number(u64),
    Absent,
    /// Some number.
    Present,
}

/// The first write must have ended before all reads. A read gets the earliest write that it may have seen: none that
/// was replaced before it began, and none before that of a read which has ended by then. That leaves most room for the
/// others, so if this fails, every order does.
pub(crate) fn judge(writes: &[TimedCall<Option<u64>>], mut reads: Vec<TimedCall<Sighting>>) -> Result<(), String> {
    reads.sort_by_key(|read| read.ended);
    // For each read so far, the latest write that it or one before it has seen.
    let mut seen: Vec<usize> = Vec::with_capacity(reads.len());
    for read in &reads {
        let earlier = reads.partition_point(|other| other.ended < read.began).checked_sub(1).map_or(0, |at| seen[at]);
        let first = earlier.max(writes.partition_point(|write| write.ended < read.began) - 1);
        let begun = writes.partition_point(|write| write.began <= read.ended);
        let fits = |at: &usize| match read.value {
            Sighting::Number(number) => writes[*at].value == Some(number),
            Sighting::Absent => writes[*at].value.is_none(),
            Sighting::Present => writes[*at].value.is_some(),
        };
        let Some(place) = (first..begun).find(fits) else {
            return Err(format!("not linearizable: {read:?} after {:?}", writes[first]));
        };
        seen.push(place.max(seen.last().copied().unwrap_or(0)));
    }
    Ok(())
}

#[test]
fn the_judge_refuses_old_reads_future_reads_and_reads_that_go_back() {
    let zero = Instant::now();
    fn call<V>(zero: Instant, (began, ended, value): (u64, u64, V)) -> TimedCall<V> {
        let at = |micros| zero + std::time::Duration::from_micros(micros);
        TimedCall { began: at(began), ended: at(ended), value }
    }
    let writes = [(0, 1, Some(1)), (10, 20, Some(2)), (30, 40, None)].map(|write| call(zero, write));
    let verdict = |reads: &[(u64, u64, Sighting)]| judge(&writes, reads.iter().map(|read| call(zero, *read)).collect());
    let (one, two) = (Sighting::Number(1), Sighting::Number(2));
    assert_eq!(
        verdict(&[(11, 14, two), (12, 25, one), (35, 36, Sighting::Present), (37, 38, Sighting::Absent)]),
        Ok(())
    );
    for reads in [&[(21, 22, one)][..], &[(5, 6, two)], &[(11, 12, two), (13, 14, one)], &[(41, 42, Sighting::Present)]]
    {
        assert!(verdict(reads).is_err(), "{reads:?}");
    }
}
