//! Hours of requests, in the shapes that the job libraries send, under simulated time.

use gridkv_engine::hash::Keyspace;
use gridkv_engine::together::TogetherRules;
use gridkv_engine::uses::UseSamples;

use super::*;

const HOUR: u64 = 3600;

/// A node that does what the learner says.
struct Rig {
    learner: Learner,
    layout: GroupLayout,
    samples: UseSamples,
    second: u64,
    chance: u64,
    /// How often the rules have changed.
    changes: u64,
    /// The bytes of the keys that begin with each prefix.
    stored: Vec<(&'static str, u64)>,
}

impl Rig {
    fn new() -> Rig {
        let (layout, (learner, samples, changes, stored)) =
            (GroupLayout::of_setting(&TogetherRules::NONE, Keyspace::default()), Default::default());
        Rig { learner, layout, samples, second: 1 << 20, chance: 1, changes, stored }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.chance = self.chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.chance >> 33) % end
    }

    /// Of a million, with a probability in inverse proportion to the rank.
    fn popular(&mut self) -> u64 {
        1e6_f64.powf(self.below(1 << 20) as f64 / f64::from(1 << 20)) as u64
    }

    fn joint(&mut self, keys: &[&str], weight: u32) {
        let keys: Vec<Vec<u8>> = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        self.samples.plain.extend(keys.iter().map(|key| UseSample { keys: vec![key.clone()], weight, waited_ms: 0 }));
        self.samples.add_joint(UseSample { keys, weight, waited_ms: 0 });
    }

    fn plain(&mut self, key: &str, weight: u32) {
        self.samples.plain.push(UseSample { keys: vec![key.into()], weight, waited_ms: 0 });
    }

    fn run(&mut self, seconds: u64, mut load: impl FnMut(&mut Rig)) {
        for _ in 0..seconds {
            load(self);
            self.second += 1;
            let (UseSamples { plain, joint, .. }, now) = (self.samples.take(true), self.second * 1000);
            let before = self.layout.rules().clone();
            for lesson in self.learner.on_window(now, UseWindow { ms: 1000, plain, joint }, &self.layout) {
                let size = |rule: &LearnedRule| {
                    let parts = self.stored.iter().filter(|(prefix, _)| prefix.as_bytes().starts_with(&rule.stem));
                    GroupSize { keys: 0, bytes: parts.map(|(_, bytes)| bytes).sum() }
                };
                let sizes = Vec::from_iter(lesson.rules.iter().map(size));
                if self.learner.fits(now, &lesson, (&sizes, GroupSize::default()), 0) {
                    learn(&mut self.layout, &lesson, now).unwrap();
                }
            }
            let unused = self.learner.unused(now, &self.layout, |_| true);
            forget(&mut self.layout, &unused, 0).unwrap();
            self.layout.advance(0, None);
            self.changes += u64::from(*self.layout.rules() != before);
        }
    }

    fn rules(&self) -> String {
        let stems = BTreeSet::from_iter(self.layout.rules().learned.iter().map(|it| String::from_utf8_lossy(&it.stem)));
        Vec::from_iter(stems).join(" ")
    }

    fn bullmq(&mut self, queue: &str, jobs: u64) {
        for job in 0..jobs {
            let keys = ["wait", "meta", "id", "events", "active", &format!("{}", self.second * 100 + job)];
            let keys = keys.map(|key| format!("{queue}:{key}"));
            self.joint(&keys.each_ref().map(String::as_str)[..], 3);
        }
    }

    fn sidekiq(&mut self, namespace: &str) {
        for _ in 0..12 {
            self.joint(&[&format!("{namespace}queues"), &format!("{namespace}queue:default")], 50);
            self.plain(&format!("{namespace}queue:default"), 50);
        }
    }

    fn cache(&mut self, prefix: &str) {
        for _ in 0..20 {
            let key = format!("{prefix}{}", self.popular());
            self.plain(&key, 5000);
        }
    }
}

#[test]
fn few_transactions_are_learned_if_they_wait_for_long() {
    for (waited_ms, rules) in [(1, ""), (200, "jobs urgent")] {
        let mut rig = Rig::new();
        rig.run(2, |rig| {
            (0..4).for_each(|_| rig.joint(&["urgent", "jobs"], 1));
            rig.samples.joint.iter_mut().for_each(|sample| sample.waited_ms = waited_ms);
        });
        assert_eq!(rig.rules(), rules);
    }
}

#[test]
fn each_library_is_learned_in_two_seconds() {
    let rq = |rig: &mut Rig| {
        for job in 0..10 {
            let job = format!("rq:job:{}-{job}", rig.second);
            rig.joint(&["rq:queues", &job, "rq:queue:default"], 5);
            rig.joint(&["rq:worker:w1", &job, "rq:wip:default"], 5);
            rig.joint(&["rq:worker:w1", &job, "rq:finished:default", &job.replace("job", "results")], 5);
            (0..8).for_each(|_| rig.plain(&job, 5));
        }
    };
    let celery = |rig: &mut Rig| {
        for job in 0..20 {
            rig.joint(&["unacked", "unacked_index"], 10);
            rig.plain("celery", 10);
            rig.plain(&format!("celery-task-meta-{job}"), 10);
        }
    };
    type RigLoad<'a> = &'a dyn Fn(&mut Rig);
    let loads: [(RigLoad<'_>, _); 4] = [
        (&|rig| rig.bullmq("bull:mail", 20), "bull:mail:"),
        (&rq, "rq:finished: rq:job: rq:queue: rq:queues rq:results: rq:wip: rq:worker:"),
        (&celery, "unacked unacked_index"),
        (&|rig| rig.sidekiq(""), "queue: queues"),
    ];
    for (load, rules) in loads {
        let mut rig = Rig::new();
        rig.run(2, load);
        assert_eq!(rig.rules(), rules);
        rig.run(30, load);
        assert_eq!(rig.changes, 1, "{rules}");
    }
}

#[test]
fn a_cache_beside_a_queue_stays_spread_for_an_hour() {
    let mut rig = Rig::new();
    rig.run(HOUR, |rig| {
        rig.sidekiq("app:");
        rig.cache("app:cache:");
    });
    assert_eq!((rig.rules().as_str(), rig.changes), ("app:queue: app:queues", 1));
}

#[test]
fn a_cache_that_only_other_nodes_read_stays_spread() {
    let mut rig = Rig::new();
    rig.run(5, |rig| rig.sidekiq("app:"));
    assert!(rig.changes == 1 && !rig.layout.rules().has(Database::FIRST, b"app:cache:1"), "{}", rig.rules());
}

#[test]
fn a_cache_whose_writes_count_in_one_key_stays_spread() {
    let mut rig = Rig::new();
    rig.run(60, |rig| {
        for _ in 0..20 {
            let key = format!("page:{}", rig.below(1 << 20));
            rig.joint(&[&key, "writes"], 10);
        }
        rig.cache("page:");
    });
    assert_eq!(rig.rules(), "");
}

#[test]
fn a_million_users_with_transfers_between_them_stay_spread_for_an_hour() {
    for is_skewed in [false, true] {
        let mut rig = Rig::new();
        rig.run(HOUR, |rig| {
            for _ in 0..64 {
                let mut user =
                    || format!("user:{}:balance", if is_skewed { rig.popular() } else { rig.below(1_000_000) });
                let (from, to) = (user(), user());
                rig.joint(&[&from, &to], 61);
            }
        });
        assert_eq!(rig.changes, 0, "{}", rig.rules());
    }
}

#[test]
fn many_queues_are_learned_one_by_one() {
    let mut rig = Rig::new();
    rig.run(4, |rig| (0..20).for_each(|queue| rig.bullmq(&format!("bull:q{queue}"), 10)));
    assert_eq!(rig.layout.rules().learned.len(), 20, "{}", rig.rules());
}

#[test]
fn queues_have_groups_of_their_own_until_transactions_use_them_together() {
    for queues in [2, 3, 8] {
        let mut rig = Rig::new();
        let load = |rig: &mut Rig| (0..queues).for_each(|queue| rig.bullmq(&format!("bull:q{queue}"), 10));
        let groups = |rig: &Rig| {
            let names = (0..queues).map(|queue| format!("bull:q{queue}:wait"));
            BTreeSet::from_iter(names.map(|key| rig.layout.rules().apart_of(Database::FIRST, key.as_bytes()))).len()
        };
        rig.run(30, load);
        assert_eq!((groups(&rig), rig.changes), (queues, 1), "{}", rig.rules());
        let is_own = |note: &RuleNote| note.hot_key.starts_with(&note.rule.stem) && note.per_second == 30;
        assert!(rig.layout.notes.iter().all(is_own), "{:?}", rig.layout.notes);
        rig.run(30, |rig| {
            load(rig);
            (0..4).for_each(|_| rig.joint(&["bull:q0:wait", "bull:q1:wait"], 1));
        });
        let rules = rig.layout.rules();
        assert!(rules.are_together(&rules.learned[0], &rules.learned[1]) && rig.changes == 2, "{rules:?}");
        assert!(groups(&rig) >= queues - 2, "{rules:?}");
        rig.run(HOUR / 2, |_| {});
        assert_eq!(*rig.layout.rules(), RuleSet::default());
    }
}

#[test]
fn a_rule_ends_ten_minutes_after_its_use_and_a_recurring_job_soon_keeps_it() {
    let mut rig = Rig::new();
    rig.run(10, |rig| rig.bullmq("bull:q", 10));
    rig.run(599, |_| {});
    assert_eq!(rig.rules(), "bull:q:");
    rig.run(2, |_| {});
    assert_eq!(rig.rules(), "");
    for _ in 0..12 {
        rig.run(10, |rig| rig.bullmq("bull:q", 10));
        rig.run(HOUR / 2 - 10, |_| {});
    }
    assert_eq!((rig.rules().as_str(), rig.changes), ("bull:q:", 5));
}

#[test]
fn a_rule_ends_when_its_keys_have_become_a_cache() {
    let mut rig = Rig::new();
    rig.run(10, |rig| rig.bullmq("bull:q", 10));
    rig.run(HOUR, |rig| {
        rig.bullmq("bull:q", 10);
        rig.cache("bull:q:");
    });
    assert_eq!((rig.rules().as_str(), rig.changes), ("", 2));
}

#[test]
fn keys_that_exceed_a_group_stay_spread() {
    let mut rig = Rig { stored: vec![("bull:q:", 2 << 30)], ..Rig::new() };
    rig.run(HOUR, |rig| rig.bullmq("bull:q", 10));
    assert_eq!(rig.changes, 0, "{}", rig.rules());
}

/// A backlog grows by a hundredth of the limit each minute. Its node has two thirds of its limit besides.
#[test]
fn a_group_leaves_a_node_before_it_fills_it_and_does_not_come_back() {
    let (mut rig, limit, mut most) = (Rig::new(), 3000_u64, 0);
    for minute in 0..60 {
        rig.run(60, |rig| rig.bullmq("bull:q", 10));
        let (rules, bytes) = (rig.layout.rules().learned.clone(), 30 * minute);
        let (used, spread) = (2000 + if rules.is_empty() { bytes / 5 } else { bytes }, 2000.0 / limit as f64);
        if crowds_its_node(GroupSize { keys: 1, bytes }, (used, limit), &[spread; 4]) {
            forget(&mut rig.layout, &rules, rig.second * 1000 + BARRED_FOR).unwrap();
        }
        most = used.max(most);
    }
    assert!(most < limit * 9 / 10 && rig.rules().is_empty(), "{most}");
    let backlog = GroupSize { keys: 1, bytes: 1000 };
    assert!(!crowds_its_node(backlog, (2900, limit), &[0.9]) && !crowds_its_node(backlog, (2900, limit), &[]));
}
