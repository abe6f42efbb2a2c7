//! `CLIENT LIST`, `CLIENT INFO`, `CLIENT KILL`: the connections of all cores, seen from one of them.
//!
//! Each core returns descriptions of its connections ([`ClientView`]); lines and filters use these copies. Only
//! [`kill`] touches connections: it asks each core to close some of its own. Other nodes get the filter of
//! `CLIENT LIST CLUSTER`, of `CLIENT KILL USER` and of either with `ID`, and do the same. Where the cluster is one
//! server, they get every filter.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use gridkv_engine::Millis;
use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::{self};
use gridkv_engine::reply::Reply;
use gridkv_net::line::OneLine;

use crate::clients::{Caller, ClientView};
use crate::commands::inquiries::{Filter, Inquiry, ask_about_clients, ask_others, is_one_server, order_others, silent};
use crate::commands::{Answered, Refused, SYNTAX, catalog, view, word};
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, on_core, pause_moves};
use crate::users::NodeUsers;
use crate::users::address::ClientAddress;

impl ClientView {
    /// The line of `CLIENT LIST`, with the fields of Redis 7.2 in their order, followed by our own.
    pub(crate) fn line(&self, now: Millis) -> String {
        let seconds = |since: Millis| now.saturating_sub(since) / 1000;
        let command = self.last_command.and_then(command::by_id).map_or("NULL", |spec| spec.name);
        let mut line = format!("id={} addr={} laddr={} fd=-1 name={}", self.id, self.addr, self.laddr, self.name);
        let rest = write!(
            line,
            " age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} qbuf={} qbuf-free=0 argv-mem=0 \
             multi-mem=0 rbs=0 rbp=0 obl={} oll=0 omem=0 tot-mem={} events=r cmd={command} user={} redir={} \
             resp={} lib-name={} lib-ver={} watch={} core={} tot-cmds={} reply={}",
            seconds(self.created),
            seconds(self.last_active),
            self.flags(),
            self.database.index(),
            self.listening.subscriptions[0],
            self.listening.subscriptions[1],
            self.listening.subscriptions[2],
            self.multi,
            self.input_bytes,
            self.output_bytes,
            self.input_bytes + self.output_bytes,
            OneLine(&self.user),
            self.listening.redirect(),
            self.protocol.flag(),
            self.lib_name,
            self.lib_ver,
            self.watching,
            self.core,
            self.total_commands,
            if self.reply_off { "off" } else { "on" },
        );
        rest.expect("a String takes everything");
        line
    }

    /// Redis's flags: `x` in a transaction, `U` on a Unix socket, `e` excluded from eviction, `T` does not touch keys,
    /// `b` blocked, `N` none of these.
    fn flags(&self) -> String {
        let letters = [
            (self.multi >= 0, 'x'),
            (self.is_blocked, 'b'),
            (matches!(self.addr, ClientAddress::Unix(_)), 'U'),
            (self.no_evict, 'e'),
            (self.no_touch, 'T'),
        ];
        let letters = self.listening.flags().into_iter().chain(letters);
        let flags: String = letters.filter(|(on, _)| *on).map(|(_, letter)| letter).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }
}

impl Filter {
    fn means(&self, view: &ClientView, now: Millis) -> bool {
        let same = |wanted: &Option<String>, addr: &ClientAddress| {
            wanted.as_ref().is_none_or(|wanted| *wanted == addr.to_string())
        };
        !self.none
            && self.is_subscribed.is_none_or(|wanted| wanted == view.listening.to.is_subscribed)
            && self.not != Some(view.id)
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&view.id))
            && same(&self.addr, &view.addr)
            && same(&self.laddr, &view.laddr)
            && self.user.as_ref().is_none_or(|user| *user == view.user)
            && self.max_age.is_none_or(|age| now.saturating_sub(view.created) / 1000 >= age)
    }

    /// Parses `CLIENT LIST [TYPE type] [ID id …]`.
    fn of_list(args: &[&[u8]]) -> Result<Filter, Refused> {
        let mut filter = Filter::default();
        let mut rest = args;
        while let [option, value, more @ ..] = rest {
            if word(option, "type") {
                filter.of_type(value)?;
                rest = more;
            } else if word(option, "id") {
                // No client has the number 0.
                let id = |text: &&[u8]| parse_i64(text).map(|id| u64::try_from(id).unwrap_or(0));
                let ids = rest[1..].iter().map(|text| id(text).ok_or("ERR Invalid client ID".into()));
                filter.ids = Some(ids.collect::<Result<_, Refused>>()?);
                rest = &[];
            } else {
                return Err(SYNTAX.into());
            }
        }
        if rest.is_empty() { Ok(filter) } else { Err(SYNTAX.into()) }
    }

    /// Parses `CLIENT KILL option value …` from client `me`.
    fn of_kill(args: &[&[u8]], me: u64, users: &NodeUsers) -> Result<Filter, Refused> {
        let mut filter = Filter { not: Some(me), ..Filter::default() };
        let (pairs, odd) = args.as_chunks::<2>();
        if !odd.is_empty() {
            return Err(SYNTAX.into());
        }
        for [option, value] in pairs {
            let text = || Some(String::from_utf8_lossy(value).into_owned());
            if word(option, "id") {
                let id = u64::try_from(parse_i64(value).ok_or(SYNTAX)?)
                    .ok()
                    .filter(|id| *id > 0)
                    .ok_or("ERR client-id should be greater than 0")?;
                filter.ids = Some(BTreeSet::from([id]));
            } else if word(option, "type") {
                filter.of_type(value)?;
            } else if word(option, "addr") {
                filter.addr = text();
            } else if word(option, "laddr") {
                filter.laddr = text();
            } else if word(option, "user") {
                if users.get(value).is_none() {
                    return Err(format!("ERR No such user '{}'", String::from_utf8_lossy(value)).into());
                }
                filter.user = text();
            } else if word(option, "maxage") {
                let age = parse_i64(value).ok_or("ERR maxage is not an integer or out of range")?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                filter.max_age = Some(age.ok_or("ERR maxage should be greater than 0")?);
            } else if word(option, "skipme") && (word(value, "yes") || word(value, "no")) {
                filter.not = word(value, "yes").then_some(me);
            } else {
                return Err(SYNTAX.into());
            }
        }
        Ok(filter)
    }

    fn of_type(&mut self, name: &[u8]) -> Result<(), Refused> {
        let ours = word(name, "normal") || word(name, "pubsub");
        let others = ["master", "replica", "slave"];
        if !ours && !others.iter().any(|other| word(name, other)) {
            return Err(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(name)).into());
        }
        self.none |= !ours;
        self.is_subscribed = Some(word(name, "pubsub"));
        Ok(())
    }
}

/// `CLIENT LIST [CLUSTER] …`. With that word each line ends with the address of its node, and a node that does not
/// answer has a line that says so.
pub(crate) async fn list(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let covers_cluster = !caller.is_at_sentinel && args.get(2).is_some_and(|first| word(first, "cluster"));
    let user = caller.is_at_sentinel.then(|| caller.user_name().to_owned());
    let filter = Filter { user, ..Filter::of_list(&args[2 + usize::from(covers_cluster)..])? };
    let mut text = lines(core, &filter, |view| under_way(view, caller, args)).await;
    if covers_cluster && let Some(view) = on_core(core, 0, view::seen).await.flatten() {
        let own = view.map.member(view.me).cloned().map(|member| (member, std::mem::take(&mut text)));
        let answers = ask_others::<String>(core, Inquiry::ListClients(filter)).await;
        for (member, lines) in own.iter().chain(&answers) {
            text.extend(lines.lines().map(|line| format!("{line} node={}\n", member.about.client)));
        }
        text.extend(silent(&view, &answers).iter().map(|node| format!("node={node} error=no-answer\n")));
    } else if let Some(ids) =
        filter.ids.clone().filter(|ids| !caller.is_at_sentinel && ids.len() > text.lines().count())
    {
        text.extend(ask_about_clients::<String>(core, ids, Inquiry::ListClients(filter)).await?);
    } else if filter.ids.is_none() && is_one_server(core, caller) {
        let (lists, unheard) = order_others::<String>(core, Inquiry::ListClients(filter)).await;
        if let Some(node) = unheard.first() {
            return Err(
                format!("TRYAGAIN the node {node} does not answer; CLIENT LIST CLUSTER shows the others").into()
            );
        }
        text.extend(lists);
    }
    out.verbatim(&text);
    Ok(())
}

/// The lines of the selected connections of this node, each after `complete` has seen it.
pub(super) async fn lines(core: &CoreRc, filter: &Filter, complete: impl Fn(&mut ClientView)) -> String {
    let _paused = pause_moves(core).await;
    let now = core.state.borrow().now;
    let mut views: Vec<ClientView> = each_core(core, views).await.into_iter().flatten().collect();
    views.retain(|view| filter.means(view, now));
    views.sort_by_key(|view| view.id);
    let blocked = each_core(core, super::blocked::clients).await;
    let mut text = String::new();
    for view in &mut views {
        view.is_blocked = blocked.iter().any(|ids| ids.contains(&view.id));
        complete(view);
        text += &view.line(now);
        text.push('\n');
    }
    text
}

/// `CLIENT INFO`.
pub(crate) async fn info(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let now = core.state.borrow().now;
    let mut line = String::new();
    if let Some(mut view) = views(core).into_iter().find(|view| view.id == caller.client.id) {
        under_way(&mut view, caller, args);
        line = view.line(now);
        line.push('\n');
    }
    out.verbatim(&line);
    Ok(())
}

/// `CLIENT KILL`, in its old form (an address; `OK` or an error) and its new one (filters; the number of closed
/// clients).
pub(crate) async fn kill(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let old_form = args.len() == 3;
    let filter = match args {
        [_, _, addr] => Filter { addr: Some(String::from_utf8_lossy(addr).into_owned()), ..Filter::default() },
        _ => Filter::of_kill(&args[2..], caller.client.id, &core.state.borrow().users)?,
    };
    let (mut killed, mut unheard) = (0, Vec::new());
    if filter.user.is_some() && filter.ids.is_none() {
        let answers = ask_others::<i64>(core, Inquiry::KillClients(Filter { not: None, ..filter.clone() })).await;
        killed = answers.iter().map(|(_, count)| count).sum();
        unheard.extend(on_core(core, 0, view::seen).await.flatten().iter().flat_map(|view| silent(view, &answers)));
    }
    // Clients of two machines may have one address, such as 127.0.0.1:50000.
    let is_here = filter.addr.is_some() && !lines(core, &filter, |_| {}).await.is_empty();
    if filter.user.is_none() && filter.ids.is_none() && !is_here && is_one_server(core, caller) {
        let counts;
        (counts, unheard) = order_others::<i64>(core, Inquiry::KillClients(filter.clone())).await;
        killed = counts.iter().sum();
    }
    killed += kill_here(core, &filter).await;
    if let Some(ids) = filter.ids.clone().filter(|_| killed == 0) {
        killed = ask_about_clients::<i64>(core, ids, Inquiry::KillClients(filter)).await?.iter().sum();
    }
    if !unheard.is_empty() {
        let nodes = Vec::from_iter(unheard.iter().map(ToString::to_string)).join(", ");
        let text =
            format!("{killed} connections were closed, but these nodes do not answer and may have more: {nodes}");
        // Programs for a cluster that keeps users by node expect a number.
        if catalog::is_shared(core) {
            return Err(format!("UNKNOWN {text}").into());
        }
        tracing::warn!("CLIENT KILL: {text}");
    }
    match (old_form, killed) {
        (true, 0) => return Err("ERR No such client".into()),
        (true, _) => out.ok(),
        (false, _) => out.integer(killed),
    }
    Ok(())
}

/// Closes the selected connections of this node, and returns their number.
pub(super) async fn kill_here(core: &CoreRc, filter: &Filter) -> i64 {
    let _paused = pause_moves(core).await;
    let now = core.state.borrow().now;
    // Close the caller's own connection last, so that the others are closed in any case.
    let own_core = core.id.index();
    let mut killed = 0;
    for to in (0..core.topology.cores()).filter(|&to| to != own_core).chain([own_core]) {
        let filter = filter.clone();
        killed += on_core(core, to, move |core| close(core, &filter, now)).await.unwrap_or(0);
    }
    killed
}

/// Closes the selected connections of this core.
fn close(core: &CoreRc, filter: &Filter, now: Millis) -> i64 {
    let meant: BTreeSet<u64> = views(core).iter().filter(|view| filter.means(view, now)).map(|view| view.id).collect();
    let mut connections = core.connections.borrow_mut();
    let Some(connections) = &mut *connections else { return 0 };
    let killed = connections.kill(|client| meant.contains(&client.id));
    core.kick();
    killed as i64
}

pub(super) fn views(core: &CoreRc) -> Vec<ClientView> {
    let mut views = core.connections.borrow().as_ref().map_or(Vec::new(), |all| all.views(core.id.index()));
    views.iter_mut().for_each(|view| view.listening.complete(&core.state.borrow().messages));
    views
}

/// As in Redis, the caller's own line shows this command and its bytes.
fn under_way(view: &mut ClientView, caller: &Caller, args: &[&[u8]]) {
    if view.id == caller.client.id {
        let digits = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + 1;
        let header = 1 + digits(args.len()) + 2;
        let parts: usize = args.iter().map(|arg| 1 + digits(arg.len()) + 2 + arg.len() + 2).sum();
        view.input_bytes += header + parts;
        view.last_command = command::resolve(args).ok().map(|spec| spec.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gridkv_engine::database::Database;
    use gridkv_net::resp::Protocol;

    fn view(id: u64) -> ClientView {
        ClientView {
            id,
            addr: ClientAddress::Tcp(([127, 0, 0, 1], 50_000 + id as u16).into()),
            laddr: ClientAddress::Tcp(([127, 0, 0, 1], 7379).into()),
            name: String::new(),
            user: "default".to_owned(),
            created: 1_000,
            last_active: 9_000,
            core: 1,
            multi: -1,
            watching: 0,
            listening: Default::default(),
            input_bytes: 0,
            output_bytes: 0,
            last_command: command::lookup(b"get").map(|spec| spec.id),
            protocol: Protocol::Resp2,
            lib_name: "redis-py".to_owned(),
            lib_ver: "5.0".to_owned(),
            is_blocked: false,
            no_evict: false,
            no_touch: false,
            reply_off: false,
            total_commands: 3,
            database: Database::FIRST,
        }
    }

    fn me() -> Caller {
        Caller::trusted(crate::users::address::ClientLabel { id: 3, ..crate::users::address::APPLICATION.clone() }, 0)
    }

    #[test]
    fn a_line_reads_as_redis_writes_it() {
        assert_eq!(
            view(3).line(11_500),
            "id=3 addr=127.0.0.1:50003 laddr=127.0.0.1:7379 fd=-1 name= age=10 idle=2 flags=N db=0 sub=0 psub=0 ssub=0 \
             multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 \
             events=r cmd=get user=default redir=-1 resp=2 lib-name=redis-py lib-ver=5.0 watch=0 core=1 tot-cmds=3 \
             reply=on"
        );
        let busy = ClientView { multi: 2, no_evict: true, name: "worker".into(), ..view(4) };
        let line = busy.line(0);
        assert!(line.contains(" flags=xe ") && line.contains(" multi=2 ") && line.contains(" name=worker "), "{line}");
    }

    #[test]
    fn the_caller_is_shown_with_the_command_it_asks_with() {
        let mut own = view(3);
        under_way(&mut own, &me(), &[b"client", b"list"]);
        assert_eq!(own.input_bytes, b"*2\r\n$6\r\nclient\r\n$4\r\nlist\r\n".len());
        assert!(own.line(0).contains(" cmd=client|list "));
        let mut other = view(4);
        under_way(&mut other, &me(), &[b"client", b"list"]);
        assert_eq!(other.input_bytes, 0);
    }

    fn meant(filter: &Filter) -> Vec<u64> {
        (1..=5).filter(|id| filter.means(&view(*id), 11_000)).collect()
    }

    #[test]
    fn filters_of_kill_must_all_hold() {
        let kill = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            Filter::of_kill(&args, 3, &NodeUsers::new(None))
                .map(|filter| meant(&filter))
                .map_err(|error| error.to_string())
        };
        assert_eq!(kill("SKIPME yes"), Ok(vec![1, 2, 4, 5]));
        assert_eq!(kill("skipme no"), Ok(vec![1, 2, 3, 4, 5]));
        assert_eq!(kill("id 4"), Ok(vec![4]));
        assert_eq!(kill("id 3"), Ok(vec![]), "the caller is spared unless it says otherwise");
        assert_eq!(kill("addr 127.0.0.1:50002 type normal user default"), Ok(vec![2]));
        assert_eq!(kill("addr 127.0.0.1:50002 id 4"), Ok(vec![]));
        assert_eq!(kill("laddr 127.0.0.1:7379 maxage 10"), Ok(vec![1, 2, 4, 5]));
        assert_eq!(kill("maxage 11"), Ok(vec![]));
        assert_eq!(kill("type pubsub"), Ok(vec![]));
        for (line, error) in [
            ("id 10 wrong", "ERR syntax error"),
            ("id str", "ERR syntax error"),
            ("id 0", "ERR client-id should be greater than 0"),
            ("type wrong", "ERR Unknown client type 'wrong'"),
            ("user wrong", "ERR No such user 'wrong'"),
            ("skipme maybe", "ERR syntax error"),
        ] {
            assert_eq!(kill(line), Err(error.to_owned()), "{line}");
        }
    }

    #[test]
    fn lists_are_filtered_by_id_and_type() {
        let list = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').filter(|word| !word.is_empty()).map(str::as_bytes).collect();
            Filter::of_list(&args).map(|filter| meant(&filter)).map_err(|error| error.to_string())
        };
        assert_eq!(list(""), Ok(vec![1, 2, 3, 4, 5]));
        assert_eq!(list("id 3 5 9"), Ok(vec![3, 5]));
        assert_eq!(list("TYPE normal ID 1"), Ok(vec![1]));
        assert_eq!(list("type replica"), Ok(vec![]));
        assert_eq!(list("id"), Err("ERR syntax error".to_owned()));
        assert_eq!(list("id x"), Err("ERR Invalid client ID".to_owned()));
        assert_eq!(list("some thing"), Err("ERR syntax error".to_owned()));
    }
}
