//! Promises that a fault checks while it lasts, each of them many times in a run.
//!
//! Not here: those that are judged from the record afterwards ([`super::promises`]).

use super::verdict::Verdict;

/// How often one promise was checked and broken.
#[derive(Clone, Debug)]
struct FindingCount {
    name: &'static str,
    checks: u64,
    broken: u64,
    /// What was seen when it was first broken; otherwise at the last check.
    example: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Findings(Vec<FindingCount>);

impl Findings {
    /// Records one check. Returns `is_kept`.
    pub(super) fn check(&mut self, name: &'static str, is_kept: bool, seen: String) -> bool {
        let at = self.0.iter().position(|count| count.name == name).unwrap_or_else(|| {
            self.0.push(FindingCount { name, checks: 0, broken: 0, example: String::new() });
            self.0.len() - 1
        });
        let count = &mut self.0[at];
        if count.broken == 0 {
            count.example = seen;
        }
        count.checks += 1;
        count.broken += u64::from(!is_kept);
        is_kept
    }

    pub(super) fn judge(&self, verdict: &mut Verdict) {
        for FindingCount { name, checks, broken, example } in &self.0 {
            let which = if *broken == 0 { "last" } else { "first failure" };
            verdict.check(name, *broken == 0, format!("{} of {checks} times; {which}: {example}", checks - broken));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failure_breaks_a_promise_and_is_the_one_that_is_shown() {
        let (mut findings, mut verdict) = (Findings::default(), Verdict::default());
        for (name, is_kept, seen) in [("a", true, "1"), ("b", true, "2"), ("a", false, "3"), ("a", true, "4")] {
            findings.check(name, is_kept, seen.to_owned());
        }
        findings.judge(&mut verdict);
        let expected = [("a", false, "2 of 3 times; first failure: 3"), ("b", true, "1 of 1 times; last: 2")];
        assert_eq!(verdict.promises, expected.map(|(name, is_kept, figure)| (name, is_kept, figure.to_owned())));
    }
}
