//! The *layout*: the rules of `together` once an operator or learning has changed them, and how far keys have followed.
//!
//! ```text
//!   hashes of the old names   ═══ moved ═══ position ┄┄┄ not yet ┄┄┄
//!   a key's name              by the new rules       by the rules before
//! ```
//!
//! So a layout gives each key exactly one inner key at any time. Each change of it has a higher version.
//!
//! Every shard keeps a copy in a hidden entry, behind its *floor*: the version at which keys have last left that shard.
//! A request whose keys were named by an older layout must not run there. The copy of shard 0 is always the newest.
//!
//! **Directories store these bytes**, so a new form needs a new first byte. Not here: moving the keys
//! (`gridkv_cluster::spanning::moving`).

use crate::Millis;
use crate::coding::{push_varint, take_sized, take_u64, take_varint};
use crate::database::{Database, KeyGroup, KeyMark, MAX_PARTS, is_marked};
use crate::hash::{KeyHash, Keyspace, LAYOUT_NAME, ShardCount, ShardId, hash_tag};
use crate::together::TogetherRules;

/// The second form is that of a layout with [`RuleSet::apart`]. Those follow behind the bytes of the first.
const FORM: u8 = 1;
const FORM_WITH_GROUPS: u8 = 2;
/// Most learned rules: a key may be compared with each.
pub const MOST_LEARNED: usize = 64;
/// Most changes of the rules that are not finished.
const MOST_MOVES: usize = 4;
/// A longer key matches no learned rule. Its mark could make it too long.
pub const LONGEST_LEARNED_KEY: usize = 1024;

/// The shard whose copy of the layout is the newest.
pub const LAYOUT_SHARD: ShardId = ShardId(0);

/// The inner key of a shard's copy.
pub fn key_of(shard: ShardId) -> Vec<u8> {
    [&LAYOUT_NAME[..], &shard.0.to_be_bytes()].concat()
}

/// Whether an inner key is that of a copy.
#[inline]
pub fn is_layout(key: &[u8]) -> bool {
    key.len() == LAYOUT_NAME.len() + 2 && key.starts_with(LAYOUT_NAME)
}

/// The floor and the version in the value of a copy.
pub fn numbers_in(mut value: &[u8]) -> Option<(u64, u64)> {
    let floor = take_u64(&mut value)?;
    value.split_off_first().filter(|form| [FORM, FORM_WITH_GROUPS].contains(form))?;
    Some((floor, take_varint(&mut value)?))
}

/// Keys that learning has put into a group: that of their database, or [one of their own](RuleSet::apart).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LearnedRule {
    /// Their database.
    pub database: Database,
    /// A prefix if it ends with a colon; otherwise a whole key.
    pub stem: Vec<u8>,
}

impl LearnedRule {
    /// Whether it names a key.
    #[inline]
    pub fn matches(&self, database: Database, key: &[u8]) -> bool {
        database == self.database
            && key.first() == self.stem.first()
            && key.starts_with(&self.stem)
            && (key.len() == self.stem.len() || self.stem.ends_with(b":"))
    }

    /// Whether both name some key.
    pub fn overlaps(&self, other: &LearnedRule) -> bool {
        self.matches(other.database, &other.stem) || other.matches(self.database, &self.stem)
    }

    /// The number of its parts, if it is a prefix that can name a group.
    pub fn parts(&self) -> Option<u8> {
        let colons = self.stem.iter().filter(|byte| **byte == b':').count();
        u8::try_from(colons).ok().filter(|parts| *parts <= MAX_PARTS && self.stem.ends_with(b":"))
    }
}

/// Why a rule was learned, or must not be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleNote {
    /// The rule.
    pub rule: LearnedRule,
    /// When it was last learned, in unix milliseconds; 0 for never.
    pub learned_at: Millis,
    /// How often it has been learned with less than two days in between.
    pub times: u64,
    /// The transactions a second that it has saved then.
    pub per_second: u64,
    /// The key that most of them have used.
    pub hot_key: Vec<u8>,
    /// Until then neither this rule nor a related one is learned.
    pub barred_until: Millis,
}

/// Rules that are in force together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleSet {
    /// Those of the setting and of the operator. They win.
    pub named: TogetherRules,
    /// A hash tag wins over these.
    pub learned: Vec<LearnedRule>,
    /// Prefixes. The learned keys with one of them are a group of their own.
    pub apart: Vec<LearnedRule>,
}

impl RuleSet {
    #[inline]
    fn group_of(&self, database: Database, key: &[u8]) -> Option<KeyGroup> {
        let is_learned = || self.learned.iter().any(|rule| rule.matches(database, key)) && may_learn(key);
        let group =
            || self.apart_of(database, key).and_then(LearnedRule::parts).map_or(KeyGroup::Database, KeyGroup::Prefix);
        self.named.group_of(database, key).or_else(|| is_learned().then(group))
    }

    /// The prefix of the own group that a learned key or stem is in.
    #[inline]
    pub fn apart_of(&self, database: Database, key: &[u8]) -> Option<&LearnedRule> {
        self.apart.iter().find(|prefix| prefix.matches(database, key))
    }

    /// Whether two learned rules are in one group.
    pub fn are_together(&self, a: &LearnedRule, b: &LearnedRule) -> bool {
        a.database == b.database && self.apart_of(a.database, &a.stem) == self.apart_of(b.database, &b.stem)
    }

    /// Those of the setting and of the operator alone.
    pub fn of_named(named: TogetherRules) -> RuleSet {
        RuleSet { named, ..RuleSet::default() }
    }

    /// Whether a rule names a key.
    pub fn has(&self, database: Database, key: &[u8]) -> bool {
        self.group_of(database, key).is_some()
    }

    /// The inner key of a key.
    pub fn inner(&self, database: Database, key: &[u8]) -> Vec<u8> {
        inner_in(self.group_of(database, key), database, key)
    }

    /// Appends its bytes, without [`RuleSet::apart`].
    pub fn write(&self, to: &mut Vec<u8>) {
        push_bytes(to, self.named.placement().as_bytes());
        push_varint(to, self.learned.len() as u64);
        self.learned.iter().for_each(|rule| push_rule(to, rule));
    }

    /// Takes them from the front. They may come from another node.
    pub fn take(from: &mut &[u8]) -> Option<RuleSet> {
        let named = str::from_utf8(take_sized(from)?).ok()?.parse().ok()?;
        Some(RuleSet { learned: take_all(from, take_rule)?, ..RuleSet::of_named(named) })
    }
}

/// Whether a learned rule may place a key.
pub fn may_learn(key: &[u8]) -> bool {
    key.len() <= LONGEST_LEARNED_KEY && hash_tag(key).is_none()
}

fn inner_in(group: Option<KeyGroup>, database: Database, key: &[u8]) -> Vec<u8> {
    match group.is_some() || database != Database::FIRST || is_marked(key) {
        true => KeyMark::new(database, group).before(key),
        false => key.to_vec(),
    }
}

/// A change of the rules that keys are following.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleMove {
    /// The new rules.
    pub rules: RuleSet,
    /// They hold for the keys whose old names have lower hashes.
    pub position: KeyHash,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLayout {
    /// Rises with each change; 0 for the setting itself.
    pub version: u64,
    /// Odd while keys move. A walk over all shards that begins and ends in one even epoch has missed no key.
    pub epoch: u64,
    /// It gives the hashes for the positions. A node may get another seed with its first cluster.
    pub keyspace: Keyspace,
    /// The rules before all moves.
    pub settled: RuleSet,
    /// Only the last one goes on. The others were given up for it.
    pub moves: Vec<RuleMove>,
    /// The keys that the last change has moved so far.
    pub moved_keys: u64,
    /// No key moves before this time, in unix milliseconds.
    pub rests_until: Millis,
    /// Why the last move cannot go on; usually empty.
    pub obstacle: String,
    /// At most one for each rule.
    pub notes: Vec<RuleNote>,
}

impl GroupLayout {
    /// That of a node whose rules have never changed.
    pub fn of_setting(rules: &TogetherRules, keyspace: Keyspace) -> GroupLayout {
        let named = rules.placement().parse().expect("it was written from rules");
        GroupLayout { keyspace, settled: RuleSet::of_named(named), ..GroupLayout::default() }
    }

    pub(crate) fn group_of(&self, database: Database, key: &[u8]) -> Option<KeyGroup> {
        self.moves.iter().fold(self.settled.group_of(database, key), |group, step| {
            let after = step.rules.group_of(database, key);
            let has_moved = after != group && self.keyspace.locate(&inner_in(group, database, key)) < step.position;
            if has_moved { after } else { group }
        })
    }

    /// The rules when all keys have moved.
    pub fn rules(&self) -> &RuleSet {
        self.moves.last().map_or(&self.settled, |step| &step.rules)
    }

    /// Whether keys are moving.
    pub fn is_moving(&self) -> bool {
        self.epoch % 2 == 1
    }

    /// Whether keys are moving, or are about to.
    pub fn is_changing(&self) -> bool {
        self.is_moving() || !self.moves.is_empty()
    }

    /// The inner key that an entry will get, if that is another one.
    pub fn target_of(&self, inner: &[u8]) -> Option<Vec<u8>> {
        let (database, key) = Database::of(inner);
        let group = self.rules().group_of(database, key);
        (group != KeyGroup::of(inner)).then(|| inner_in(group, database, key))
    }

    /// Begins a move to other rules, from wherever the keys are.
    ///
    /// # Errors
    /// The text for the operator.
    pub fn change_to(&mut self, mut rules: RuleSet) -> Result<(), &'static str> {
        rules.apart.retain(|prefix| rules.learned.iter().any(|rule| rule.overlaps(prefix)));
        if rules == *self.rules() {
            return Ok(());
        }
        self.moves.pop_if(|last| last.position == KeyHash::MIN);
        if self.moves.len() == MOST_MOVES {
            return Err("keys are still following four earlier changes of the rules: wait until they have moved");
        }
        if rules != self.settled || !self.moves.is_empty() {
            self.moves.push(RuleMove { rules, position: KeyHash::MIN });
        }
        if !self.obstacle.is_empty() {
            self.rests_until = 0;
        }
        (self.moved_keys, self.obstacle) = Default::default();
        Ok(())
    }

    /// Notes that keys have moved up to a position, or all.
    pub fn advance(&mut self, keys: usize, next: Option<KeyHash>) {
        (self.epoch, self.moved_keys) = (self.epoch | 1, self.moved_keys + keys as u64);
        self.obstacle.clear();
        match (self.moves.last_mut(), next) {
            (Some(last), Some(next)) => last.position = next,
            _ => self.settled = self.moves.drain(..).next_back().map_or(self.settled.clone(), |last| last.rules),
        }
    }

    /// Notes that no key is on its way.
    pub fn rest(&mut self) {
        self.epoch += self.epoch % 2;
    }

    /// Its bytes, without a floor.
    pub fn to_bytes(&self) -> Vec<u8> {
        let (mut bytes, Keyspace { seed, shards, by_slots }) = (vec![FORM], self.keyspace);
        let numbers =
            [self.version, self.epoch, seed, shards.get().into(), by_slots.into(), self.moved_keys, self.rests_until];
        numbers.into_iter().for_each(|number| push_varint(&mut bytes, number));
        push_bytes(&mut bytes, self.obstacle.as_bytes());
        self.settled.write(&mut bytes);
        push_varint(&mut bytes, self.moves.len() as u64);
        for RuleMove { rules, position } in &self.moves {
            rules.write(&mut bytes);
            push_varint(&mut bytes, position.0);
        }
        push_varint(&mut bytes, self.notes.len() as u64);
        for RuleNote { rule, learned_at, times, per_second, hot_key, barred_until } in &self.notes {
            push_rule(&mut bytes, rule);
            [learned_at, times, per_second, barred_until].into_iter().for_each(|it| push_varint(&mut bytes, *it));
            push_bytes(&mut bytes, hot_key);
        }
        let sets = || [&self.settled].into_iter().chain(self.moves.iter().map(|step| &step.rules));
        if sets().any(|set| !set.apart.is_empty()) {
            bytes[0] = FORM_WITH_GROUPS;
            for set in sets() {
                push_varint(&mut bytes, set.apart.len() as u64);
                set.apart.iter().for_each(|prefix| push_rule(&mut bytes, prefix));
            }
        }
        bytes
    }

    /// `None` if the bytes are malformed.
    pub fn read(bytes: &[u8]) -> Option<GroupLayout> {
        let (form, from) = &mut bytes.split_first().filter(|(form, _)| [FORM, FORM_WITH_GROUPS].contains(form))?;
        let [version, epoch, seed, shards, by_slots, moved_keys, rests_until] = take_varints(from)?;
        let keyspace = Keyspace { seed, shards: ShardCount::new(shards.try_into().ok()?)?, by_slots: by_slots != 0 };
        let (obstacle, mut settled) = (String::from_utf8(take_sized(from)?.to_vec()).ok()?, RuleSet::take(from)?);
        let step =
            |from: &mut &[u8]| Some(RuleMove { rules: RuleSet::take(from)?, position: KeyHash(take_varint(from)?) });
        let note = |from: &mut &[u8]| {
            let (rule, [learned_at, times, per_second, barred_until]) = (take_rule(from)?, take_varints(from)?);
            Some(RuleNote { rule, learned_at, times, per_second, hot_key: take_sized(from)?.to_vec(), barred_until })
        };
        let (mut moves, notes) = (take_all(from, step)?, take_all(from, note)?);
        if **form == FORM_WITH_GROUPS {
            for set in [&mut settled].into_iter().chain(moves.iter_mut().map(|step| &mut step.rules)) {
                set.apart = take_all(from, |from| take_rule(from).filter(|prefix| prefix.parts().is_some()))?;
            }
        }
        Some(GroupLayout { version, epoch, keyspace, settled, moves, moved_keys, rests_until, obstacle, notes })
    }
}

fn push_bytes(to: &mut Vec<u8>, bytes: &[u8]) {
    push_varint(to, bytes.len() as u64);
    to.extend_from_slice(bytes);
}

fn push_rule(to: &mut Vec<u8>, rule: &LearnedRule) {
    to.push(rule.database.index() as u8);
    push_bytes(to, &rule.stem);
}

fn take_rule(from: &mut &[u8]) -> Option<LearnedRule> {
    Some(LearnedRule { database: Database::any(*from.split_off_first()?)?, stem: take_sized(from)?.to_vec() })
}

fn take_varints<const N: usize>(from: &mut &[u8]) -> Option<[u64; N]> {
    (0..N).map(|_| take_varint(from)).collect::<Option<Vec<_>>>()?.try_into().ok()
}

fn take_all<T>(from: &mut &[u8], take: impl Fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..take_varint(from)?).map(|_| take(from)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYSPACE: Keyspace = Keyspace { seed: 7, shards: ShardCount::DEFAULT, by_slots: true };

    fn rules(named: &str, learned: &[&str]) -> RuleSet {
        let learned =
            learned.iter().map(|stem| LearnedRule { database: Database::FIRST, stem: stem.as_bytes().into() });
        RuleSet { learned: learned.collect(), ..RuleSet::of_named(named.parse().unwrap()) }
    }

    fn name(layout: &GroupLayout, key: &str) -> Vec<u8> {
        TogetherRules::NONE.with_layout(layout.clone()).inner(Database::FIRST, key.as_bytes()).into_owned()
    }

    #[test]
    fn a_named_rule_and_a_hash_tag_win_over_a_learned_one() {
        let all = rules("a:b:", &["a:", "whole"]);
        let groups = ["a:b:1", "a:c", "a:{t}", "whole", "whole:1", "wholer"]
            .map(|key| all.group_of(Database::FIRST, key.as_bytes()));
        assert_eq!(
            groups,
            [Some(KeyGroup::Prefix(2)), Some(KeyGroup::Database), None, Some(KeyGroup::Database), None, None]
        );
        assert!(!all.has(Database::new(1).unwrap(), b"a:c"));
    }

    /// Each step renames exactly the keys whose present names lie between two positions, also after changes that were
    /// given up halfway.
    #[test]
    fn keys_follow_the_position_through_several_changes() {
        let mut layout = GroupLayout::of_setting(&"b:".parse().unwrap(), KEYSPACE);
        let keys: Vec<String> = (0..300).map(|n| format!("{}:{}:{n}", ["a", "b", "c"][n % 3], n % 7)).collect();
        let mut names: Vec<_> = keys.iter().map(|key| name(&layout, key)).collect();
        for (to, steps) in [(rules("a:*: b:", &[]), 3), (rules("", &["c:", "a:1:"]), 5), (rules("db:0", &[]), 8)] {
            layout.change_to(to).unwrap();
            for step in 1..=steps {
                let (from, next) =
                    (layout.moves.last().unwrap().position, (step < 8).then_some(KeyHash((step % 8) << 61)));
                for name in &mut names {
                    let hash = KEYSPACE.locate(name);
                    if let Some(target) =
                        layout.target_of(name).filter(|_| from <= hash && next.is_none_or(|next| hash < next))
                    {
                        *name = target;
                    }
                }
                layout.advance(0, next);
                assert_eq!(Vec::from_iter(keys.iter().map(|key| name(&layout, key))), names);
                assert_eq!(GroupLayout::read(&layout.to_bytes()).as_ref(), Some(&layout));
            }
        }
        assert!(layout.moves.is_empty() && names.iter().all(|name| layout.target_of(name).is_none()));
    }

    #[test]
    fn a_change_that_has_moved_nothing_is_replaced() {
        let mut layout = GroupLayout::of_setting(&TogetherRules::NONE, KEYSPACE);
        layout.change_to(rules("a:", &[])).unwrap();
        layout.change_to(RuleSet::default()).unwrap();
        assert_eq!(layout.moves, []);
    }

    /// Directories store these bytes.
    #[test]
    fn the_stored_form_never_changes() {
        let mut layout = GroupLayout { version: 300, ..GroupLayout::of_setting(&"a:".parse().unwrap(), KEYSPACE) };
        layout.change_to(rules("", &["q"])).unwrap();
        layout.advance(2, Some(KeyHash(9)));
        let rule = layout.rules().learned[0].clone();
        layout.notes.push(RuleNote {
            rule,
            learned_at: 3,
            times: 4,
            per_second: 5,
            hot_key: b"h".into(),
            barred_until: 6,
        });
        let stored =
            b"\x01\xac\x02\x01\x07\x80\x02\x01\x02\0\0\x02a:\0\x01\0\x01\0\x01q\x09\x01\0\x01q\x03\x04\x05\x06\x01h";
        assert_eq!(layout.to_bytes(), stored);
        assert_eq!(numbers_in(&[&8u64.to_le_bytes(), &stored[..]].concat()), Some((8, 300)));
        (0..stored.len()).for_each(|len| assert_eq!(GroupLayout::read(&stored[..len]), None));
    }

    /// Directories store these bytes, too.
    #[test]
    fn learned_keys_with_a_prefix_of_their_own_are_a_group_in_the_second_form() {
        let mut layout = GroupLayout::of_setting(&TogetherRules::NONE, KEYSPACE);
        let apart = rules("", &["q:b:", "unused:"]).learned;
        layout.change_to(RuleSet { apart, ..rules("", &["q:a:", "q:b:x"]) }).unwrap();
        layout.advance(0, None);
        let stored = b"\x02\0\x01\x07\x80\x02\x01\0\0\0\0\x02\0\x04q:a:\0\x05q:b:x\0\0\x01\0\x04q:b:";
        assert_eq!((layout.to_bytes(), GroupLayout::read(stored).as_ref()), (stored.to_vec(), Some(&layout)));
        (0..stored.len()).for_each(|len| assert_eq!(GroupLayout::read(&stored[..len]), None));
        let groups = ["q:a:x", "q:b:x", "q:b:y"].map(|key| KeyGroup::of(&name(&layout, key)));
        assert_eq!(groups, [Some(KeyGroup::Database), Some(KeyGroup::Prefix(2)), None]);
    }
}
