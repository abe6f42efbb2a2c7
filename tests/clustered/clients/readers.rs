//! Readers of streams, whose attempts come a moment after the writes that wake them.

use super::{everywhere, exchange, send, until_info};
use crate::support::Node;
use crate::support::dialogue::{check, flat};

#[test]
fn a_waiting_reader_gets_the_entry_that_woke_it() {
    let writes = [
        "XADD @ 5 f v; DEL @",
        "XADD @ 5 f v; XDEL @ 5",
        "XADD @ 5 f v; XADD @ MAXLEN 1 6 f w",
        "XADD @ 5 f v; SET @ text",
        "XADD @ 5 f v; FLUSHALL",
        "MULTI; XADD @ 5 f v; INCR a; INCR b; EXEC; DEL @",
        "EVAL redis.call('XADD','@',5,'f','v') 2 a b; XTRIM @ MAXLEN 0",
        "MULTI; XADD @ 4 f hidden; DEL @; EXEC; XADD @ 5 f v; PEXPIRE @ 0",
    ];
    everywhere(|nodes| {
        let (writer, mut readers) = (&mut nodes[0].connect(), Vec::from_iter(nodes.iter().map(Node::connect)));
        for (nth, write) in writes.iter().cycle().take(2 * writes.len()).enumerate() {
            readers.iter_mut().for_each(|reader| send(reader, &format!("XREAD BLOCK 0 STREAMS quiet s{nth} $ $")));
            nodes.iter().for_each(|node| until_info(node, "blocked_clients:1"));
            exchange(writer, &write.replace('@', &format!("s{nth}")));
            readers
                .iter_mut()
                .for_each(|reader| assert_eq!(flat(&reader.receive()), format!("s{nth} 5-0 f v"), "{write}"));
        }
        // A reader that comes later gets nothing that was removed before.
        send(&mut readers[0], "XREAD BLOCK 0 STREAMS s15 0");
        until_info(&nodes[0], "blocked_clients:1");
        check(writer, "XADD s15 9 f new => 9-0");
        assert_eq!(flat(&readers[0].receive()), "s15 9-0 f new");
    });
}

#[test]
fn one_consumer_of_a_group_gets_the_last_entry_of_a_deleted_stream() {
    everywhere(|nodes| {
        let (node, writer) = (&nodes[nodes.len() - 1], &mut nodes[0].connect());
        let mut consumers = [node.connect(), node.connect()];
        for (nth, removal) in ["DEL @", "SET @ text", "XGROUP DESTROY @ g"].iter().cycle().take(9).enumerate() {
            check(writer, &format!("XGROUP CREATE s{nth} g $ MKSTREAM => OK"));
            consumers.iter_mut().for_each(|it| send(it, &format!("XREADGROUP GROUP g me BLOCK 0 STREAMS s{nth} >")));
            until_info(node, "blocked_clients:2");
            exchange(writer, &format!("XADD @ 5 f v; {removal}").replace('@', &format!("s{nth}")));
            let mut got = consumers.each_mut().map(|consumer| flat(&consumer.receive()));
            got.sort();
            let error = if removal.starts_with("SET") { "WRONGTYPE" } else { "NOGROUP" };
            assert!(got[0].starts_with(error) && got[1] == format!("s{nth} 5-0 f v"), "{got:?}");
        }
    });
}

#[test]
fn waiting_consumers_get_entries_that_are_removed_at_once_and_have_them_pending() {
    everywhere(|nodes| {
        let (node, writer) = (&nodes[nodes.len() - 1], &mut nodes[0].connect());
        let mut consumers = [node.connect(), node.connect()];
        for (nth, removal) in ["XDEL @ 5 6", "XTRIM @ MAXLEN 0"].iter().cycle().take(8).enumerate() {
            let named = |lines: &str| lines.replace('@', &format!("s{nth}"));
            check(writer, &named("XGROUP CREATE @ g $ MKSTREAM => OK"));
            for (count, consumer) in (1..).zip(&mut consumers) {
                send(consumer, &named("XREADGROUP GROUP g me BLOCK 0 STREAMS @ >"));
                until_info(node, &format!("blocked_clients:{count}"));
            }
            for (id, consumer) in (5..).zip(&mut consumers) {
                exchange(writer, &named(&format!("XADD @ {id} f v; {removal}")));
                assert_eq!(flat(&consumer.receive()), named(&format!("@ {id}-0 f v")));
            }
            check(writer, &named("XPENDING @ g => 2 5-0 6-0 me 2"));
        }
    });
}

#[test]
fn a_group_delivers_an_entry_once_though_its_stream_is_renamed() {
    everywhere(|nodes| {
        let (consumer, writer) = (&mut nodes[0].connect(), &mut nodes[0].connect());
        for nth in 0..12 {
            let new = if nth % 3 == 0 { format!("{{s{nth}}}new") } else { format!("{nth}new") };
            check(writer, &format!("XGROUP CREATE s{nth} g $ MKSTREAM => OK"));
            send(consumer, &format!("XREADGROUP GROUP g first BLOCK 0 STREAMS s{nth} >"));
            until_info(&nodes[0], "blocked_clients:1");
            let again = format!("; XGROUP CREATE s{nth} g 0 MKSTREAM; XADD s{nth} 6 f w").repeat(nth % 2);
            exchange(writer, &format!("XADD s{nth} 5 f v; RENAME s{nth} {new}{again}"));
            send(writer, &format!("XREADGROUP GROUP g second STREAMS {new} >"));
            let got = [flat(&consumer.receive()), flat(&writer.receive())];
            assert_eq!(got.iter().filter(|reply| reply.ends_with("5-0 f v")).count(), 1, "{got:?}");
        }
    });
}

#[test]
fn a_group_delivers_nothing_if_one_of_its_streams_is_wrong() {
    everywhere(|nodes| {
        let client = &mut nodes[0].connect();
        for (nth, options) in ["COUNT 1", "BLOCK 0"].iter().cycle().take(12).enumerate() {
            let script = "XGROUP CREATE a@ g 0 MKSTREAM => OK
                 XADD a@ 1 f v => 1-0
                 READ a@ @b > > => NOGROUP No such key '@b' or consumer group 'g' in XREADGROUP with GROUP option
                 SET @c text => OK
                 READ a@ @c > > =~ WRONGTYPE
                 XGROUP CREATE @b g 0 MKSTREAM => OK
                 READ a@ @b > x =~ Invalid stream ID
                 READ a@ @b > > => a@ 1-0 f v";
            check(
                client,
                &script
                    .replace("READ ", &format!("XREADGROUP GROUP g me {options} STREAMS "))
                    .replace('@', &nth.to_string()),
            );
        }
    });
}
