//! Turns the edits of a list, which name ranks, into commands. Pure.
//!
//! Redis inserts and removes inner items only by value. So such an item is first replaced by a *mark*, a random text
//! that no list has. No mark outlasts its transaction.

use gridkv_engine::collection::CollectionEdit;

use super::commands::KeyCommands;

/// A list on the target, with the edits of one transaction.
#[derive(Default)]
pub(super) struct TargetList<'a> {
    len: usize,
    /// The inserts and cuts so far.
    history: Vec<CollectionEdit<'a>>,
    /// Marks that wait for one `LREM`, and the numbers of items before the first and before the last of them.
    marks: usize,
    marked: (usize, usize),
}

impl<'a> TargetList<'a> {
    pub(super) fn of_length(len: usize) -> Self {
        TargetList { len, ..TargetList::default() }
    }

    /// `None` if an edit does not fit this list.
    pub(super) fn apply(&mut self, mut edits: &[CollectionEdit<'a>], mark: &str, out: &mut KeyCommands) -> Option<()> {
        use CollectionEdit::{Cut, Insert, Put};
        while let Some(edit) = edits.split_off_first() {
            match (*edit, edits.first().copied()) {
                (Cut(rank, 1), Some(Insert(same, item))) if rank == same && rank < self.len => {
                    self.remove_marks(mark, out);
                    out.push("LSET", &[&rank, &item.name]);
                    self.history.extend([*edit, *edits.split_off_first()?]);
                }
                (Cut(rank, count), _) => self.cut(rank, count.min(self.len.checked_sub(rank)?), mark, out),
                (Put(item) | Insert(_, item), _) => {
                    let rank = if let Insert(rank, _) = *edit { rank } else { self.len };
                    self.remove_marks(mark, out);
                    match self.len.checked_sub(rank)? {
                        0 => out.gather("RPUSH", &[&item.name]),
                        _ if rank == 0 => out.gather("LPUSH", &[&item.name]),
                        _ => {
                            out.push("LSET", &[&rank, &mark]);
                            out.push("LINSERT", &[&"BEFORE", &mark, &item.name]);
                            self.restore(rank, out);
                        }
                    }
                    self.history.push(Insert(rank, item));
                    self.len += 1;
                }
                _ => return None,
            }
        }
        self.remove_marks(mark, out);
        Some(())
    }

    fn cut(&mut self, rank: usize, count: usize, mark: &str, out: &mut KeyCommands) {
        if count == 0 {
            return;
        }
        let (end, (first, last)) = (rank + count, self.marked);
        if rank == 0 || end == self.len || rank < last && end > first {
            self.remove_marks(mark, out);
        }
        if rank == 0 {
            out.push("LTRIM", &[&count, &"-1"]);
        } else if end == self.len {
            out.push("LTRIM", &[&"0", &(rank - 1)]);
        } else {
            let shift;
            (shift, self.marked) = match self.marks {
                0 => (0, (rank, rank)),
                marks if rank >= last => (marks, (first, rank)),
                _ => (0, (rank, last - count)),
            };
            (rank..end).for_each(|rank| out.push("LSET", &[&(rank + shift), &mark]));
            self.marks += count;
        }
        self.history.push(CollectionEdit::Cut(rank, count));
        self.len -= count;
    }

    fn remove_marks(&mut self, mark: &str, out: &mut KeyCommands) {
        let count = std::mem::take(&mut self.marks) as i64;
        if count > 0 {
            // From the nearer end.
            out.push("LREM", &[&if self.marked.0 > self.len / 2 { -count } else { count }, &mark]);
        }
    }

    /// Writes the item that has had a rank to the next rank, where its mark is now.
    fn restore(&self, rank: usize, out: &mut KeyCommands) {
        let mut earlier = rank;
        for edit in self.history.iter().rev() {
            match *edit {
                CollectionEdit::Insert(at, item) if at == earlier => {
                    return out.push("LSET", &[&(rank + 1), &item.name]);
                }
                CollectionEdit::Insert(at, _) if at < earlier => earlier -= 1,
                CollectionEdit::Cut(at, count) if at <= earlier => earlier += count,
                _ => {}
            }
        }
        out.set_to_old_item(rank + 1, earlier);
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::collection::Element;

    use super::*;
    use crate::server::DatabaseKey;

    fn run(list: &mut Vec<String>, line: &str) {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        let number = |at: usize| words[at].parse::<usize>().unwrap();
        match &*words[0] {
            "RPUSH" => list.extend_from_slice(&words[2..]),
            "LPUSH" => words[2..].iter().for_each(|item| list.insert(0, item.clone())),
            "LSET" => list[number(2)] = words[3].clone(),
            "LINSERT" => list.insert(list.iter().position(|it| *it == words[3]).unwrap(), words[4].clone()),
            "LREM" => {
                assert_eq!(list.extract_if(.., |it| *it == words[3]).count().to_string(), words[2].replace('-', ""))
            }
            "LTRIM" if words[3] == "-1" => drop(list.drain(..number(2))),
            _ => list.truncate(number(3) + 1),
        }
    }

    #[test]
    fn the_commands_do_what_any_edits_do() {
        let (items, mut seed) = (Vec::from_iter((0..40).map(|it| (it % 23).to_string())), 1u64);
        let mut below = |limit: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % limit
        };
        for _ in 0..2000 {
            let mut target = items[..below(30)].to_vec();
            let (mut source, mut edits) = (target.clone(), Vec::new());
            for item in &items[28..] {
                let (rank, count) = (below(source.len() + 1), below(3));
                source.splice(rank..source.len().min(rank + count), (count == 0).then(|| item.clone()));
                edits.push(match count {
                    0 => CollectionEdit::Insert(rank, Element::plain(item.as_bytes())),
                    _ => CollectionEdit::Cut(rank, count),
                });
            }
            let mut out = KeyCommands::new(&DatabaseKey { database: 0, name: b"k".to_vec() });
            TargetList::of_length(target.len()).apply(&edits, "mark", &mut out).unwrap();
            let ranks =
                Vec::from_iter(out.questions().map(|it| it.line()["LINDEX k ".len()..].parse::<usize>().unwrap()));
            let commands = out.finish(&mut ranks.iter().map(|rank| Some(items[*rank].as_bytes())));
            commands.iter().for_each(|command| run(&mut target, &command.line()));
            assert_eq!(target, source, "{edits:?}");
        }
    }
}
