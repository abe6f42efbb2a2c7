//! Reads which primary of a Redis Cluster has which hash slots. Pure.

use gridkv_engine::hash::SLOTS;

use crate::server::ServerReply;

/// A server without cluster mode has all slots.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SlotLayout {
    /// The addresses of the primaries, in the order of their first slots.
    pub(super) primaries: Vec<String>,
    /// The first slot of each range, in order, and the number of its primary. Neighbours have different primaries.
    ranges: Vec<(u16, usize)>,
}

impl SlotLayout {
    pub(super) fn of_one(address: &str) -> SlotLayout {
        SlotLayout { primaries: vec![address.to_owned()], ranges: vec![(0, 0)] }
    }

    /// Reads the reply of the node `asked` to `CLUSTER SLOTS`. `None` unless each slot has one primary.
    pub(super) fn read(reply: &ServerReply, asked: &str) -> Option<SlotLayout> {
        let range = |row: &ServerReply| {
            let [first, last, primary, ..] = row.items()? else { return None };
            Some((first.number::<u16>()?, last.number::<u16>()?, address_of(primary, asked)?))
        };
        let mut rows = reply.items()?.iter().map(range).collect::<Option<Vec<_>>>()?;
        rows.sort();
        let (mut layout, mut next) = (SlotLayout { primaries: Vec::new(), ranges: Vec::new() }, 0);
        for (first, last, address) in rows {
            next = last.checked_add(1).filter(|_| first == next)?;
            let primary = layout.primaries.iter().position(|known| *known == address).unwrap_or_else(|| {
                layout.primaries.push(address);
                layout.primaries.len() - 1
            });
            if layout.ranges.last().is_none_or(|range| range.1 != primary) {
                layout.ranges.push((first, primary));
            }
        }
        (next == SLOTS).then_some(layout)
    }

    pub(super) fn primary_of(&self, key: &[u8]) -> usize {
        let slot = gridkv::slot_of(key);
        self.ranges[self.ranges.partition_point(|range| range.0 <= slot) - 1].1
    }

    /// One of the slots of a primary.
    pub(super) fn slot_of(&self, primary: usize) -> u16 {
        self.ranges.iter().find(|range| range.1 == primary).expect("a primary has a range").0
    }
}

/// A node without a host is on that of the node that was asked.
fn address_of(node: &ServerReply, asked: &str) -> Option<String> {
    let [host, port, ..] = node.items()? else { return None };
    let port: u16 = port.number()?;
    Some(match host.parse::<String>().filter(|host| !host.is_empty()) {
        Some(host) if host.contains(':') => format!("[{host}]:{port}"),
        Some(host) => format!("{host}:{port}"),
        None => format!("{}:{port}", asked.rsplit_once(':').map_or("localhost", |(host, _)| host)),
    })
}

/// Whether a node's reply to `CLUSTER NODES` shows a slot on its way from or to that node.
pub(super) fn is_migrating(nodes: &[u8]) -> bool {
    String::from_utf8_lossy(nodes).split_whitespace().any(|word| word.contains("->-") || word.contains("-<-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(rows: &[(u16, u16, &str)]) -> Option<SlotLayout> {
        let rows = rows.iter().map(|(first, last, host)| format!("*3 :{first} :{last} *2 {host} :7 "));
        let reply = format!("*{} {}", rows.len(), String::from_iter(rows)).replace(' ', "\r\n");
        SlotLayout::read(&ServerReply::read(&mut reply.as_bytes()).unwrap(), "asked:1")
    }

    #[test]
    fn each_slot_needs_one_primary() {
        let whole =
            layout(&[(12_183, 16_383, "+"), (0, 9, "$-1"), (10, 12_181, "+::1"), (12_182, 12_182, "+b")]).unwrap();
        assert_eq!(whole.primaries, ["asked:7", "[::1]:7", "b:7"]);
        assert_eq!([whole.primary_of(b"foo"), whole.primary_of(b"bar"), whole.primary_of(b"")], [2, 1, 0]);
        assert_eq!(layout(&[(0, 9, "+a"), (10, 16_383, "+a")]), Some(SlotLayout::of_one("a:7")));
        for rows in [&[][..], &[(0, 9, "+a")], &[(0, 9, "+a"), (11, 16_383, "+b")], &[(0, 16_383, "+a"); 2]] {
            assert_eq!(layout(rows), None);
        }
    }
}
