//! The shell commands of the pages for users work, in the order in which a reader meets them.
//!
//! Each fenced block of these pages is run, unless its language is in [`OTHER_LANGUAGES`] or the line before it is
//! `<!-- not run: reason -->`. The commands are changed only to stay on this machine:
//!
//! | in the page | here |
//! |---|---|
//! | a host and a port, also a default one | 127.0.0.1 and a free port; a command with any other address is not run |
//! | a machine | a temporary directory, which also holds its absolute paths |
//! | a command that starts a node | runs beside the later ones; it first stops a node that has its address |
//! | the same with `--expect-nodes` | runs on the machine of each seed |
//!
//! A loopback port needs no password, so `--print-config` also checks each node's flags as the page has them.
//!
//! Not here: the programs in other languages, which `tests/manual/` runs.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply};
use crate::support::{Node, Scratch, free_peer_address, node_binary, root};

const OTHER_LANGUAGES: [&str; 8] = ["go", "java", "js", "python", "rust", "text", "toml", "yaml"];
/// The pages whose examples need the node that the README starts.
const ON_ONE_NODE: [&str; 9] =
    ["TYPES", "TRANSACTIONS", "SCRIPTS", "MESSAGES", "BLOCKING", "CACHE", "STORAGE", "TOGETHER", "USERS"];
/// The pages whose examples need the cluster that CLUSTER starts.
const ON_THE_CLUSTER: [&str; 5] = ["CLUSTER", "TROUBLESHOOTING", "MONITORING", "OPERATIONS", "CONSISTENCY"];
/// The pages whose examples start all that they need.
const ON_THEIR_OWN: [&str; 3] = ["BACKUPS", "DURABILITY", "MOVING"];
/// The programs that a page finds, besides `gridkv-node`. The addresses of the first two are checked.
const PROGRAMS: [&str; 15] = [
    "redis-cli",
    "curl",
    "base64",
    "cat",
    "cp",
    "grep",
    "head",
    "od",
    "sed",
    "sleep",
    "sort",
    "tail",
    "touch",
    "tr",
    "uniq",
];
/// The settings with which a node names itself, and their default ports.
const OWN_ADDRESSES: [(&str, u16); 3] = [("listen", 7379), ("peer-listen", 7380), ("http", 9379)];
/// Other flags and variables that take an address.
const OTHER_ADDRESSES: [&str; 5] = ["advertise", "advertise-client", "into", "node", "seed"];
/// The machine at which the reader types.
const HERE: &str = "127.0.0.1";

/// The commands of a page that are run, without comments and each on one line.
fn commands(page: &str) -> Vec<String> {
    let (mut found, mut before) = (Vec::new(), "");
    let mut lines = page.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if let Some(language) = line.strip_prefix("```") {
            let block: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
            let reason = before.strip_prefix("<!-- not run: ").and_then(|rest| rest.strip_suffix(" -->"));
            if reason.is_none_or(|reason| reason.trim().is_empty()) && !OTHER_LANGUAGES.contains(&language) {
                let block = block.join("\n").replace("\\\n", "");
                let code = block.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
                found.extend(code.map(|line| line.split_once("  # ").map_or(line, |it| it.0).trim().to_owned()));
            }
        }
        before = line;
    }
    found
}

/// The addresses of a page's examples, and the local ones that stand for them.
#[derive(Default)]
struct Addresses(BTreeMap<(String, u16), SocketAddr>);

impl Addresses {
    fn of(&mut self, host: &str, port: u16) -> SocketAddr {
        *self.0.entry((host.to_owned(), port)).or_insert_with(free_peer_address)
    }

    /// The same for `host:port`.
    fn of_text(&mut self, text: &str) -> Result<SocketAddr, String> {
        let parts = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = parts.ok_or_else(|| format!("{text:?} is not host:port"))?;
        Ok(self.of(host, port))
    }

    /// The value of a setting: `none`, or addresses with commas between them.
    fn of_setting(&mut self, value: &str) -> Result<String, String> {
        let local = |one| if one == "none" { Ok(value.to_owned()) } else { self.of_text(one).map(|it| it.to_string()) };
        Ok(value.split(',').map(local).collect::<Result<Vec<_>, _>>()?.join(","))
    }

    /// The command with local addresses and paths, or why it may reach something else.
    fn localise(&mut self, command: &str) -> Result<String, String> {
        let takes_address = |word: &str| {
            let name = word.strip_prefix("--").or(word.strip_prefix("GRIDKV_")).unwrap_or_default();
            let name = name.to_ascii_lowercase().replace('_', "-");
            OTHER_ADDRESSES.contains(&name.as_str()) || OWN_ADDRESSES.iter().any(|own| own.0 == name)
        };
        let is_ip = |text: &str| text.parse::<Ipv4Addr>().is_ok();
        let command = command.replace("; ", " ; ");
        let words: Vec<&str> = command.split_whitespace().collect();
        let (mut rest, mut local) = (&words[..], Vec::new());
        while let [word, after @ ..] = rest {
            let mut for_cli = |host: &str, port: &str| {
                self.of_text(&format!("{host}:{port}")).map(|it| format!("-h {} -p {}", it.ip(), it.port()))
            };
            let (text, used) = match (*word, after) {
                ("-h", [host, "-p", port, ..]) | ("-p", [port, "-h", host, ..]) => (for_cli(host, port)?, 4),
                ("-h", [host, ..]) => (for_cli(host, "6379")?, 2),
                ("-p", [port, ..]) => (for_cli(HERE, port)?, 2),
                (_, [host, port, ..]) if word.eq_ignore_ascii_case("REPLICAOF") && *host != "NO" => {
                    let primary = self.of_text(&format!("{host}:{port}"))?;
                    (format!("{word} {} {}", primary.ip(), primary.port()), 3)
                }
                ("curl", _) if !after.iter().find(|it| !it.starts_with('-')).is_some_and(|it| it.contains("://")) => {
                    return Err("curl needs a whole URL".to_owned());
                }
                (_, [value, ..]) if takes_address(word) => (format!("{word} {}", self.of_setting(value)?), 2),
                _ => match (word.split_once('='), word.split_once("://")) {
                    (Some((name, value)), _) if takes_address(name) => {
                        (format!("{name}={}", self.of_setting(value)?), 1)
                    }
                    (_, Some((scheme, url))) => {
                        let (address, path) = url.split_once('/').unwrap_or((url, ""));
                        (format!("{scheme}://{}/{path}", self.of_text(address)?), 1)
                    }
                    _ if word.split(|c: char| c != '.' && !c.is_ascii_digit()).any(is_ip) => {
                        (self.of_text(word)?.to_string(), 1)
                    }
                    _ if word.starts_with('/') && !word.starts_with("/dev/") => (format!(".{word}"), 1),
                    _ => ((*word).to_owned(), 1),
                },
            };
            local.push(text);
            rest = &rest[used..];
        }
        Ok(local.join(" "))
    }
}

/// The hosts in the values of a flag.
fn hosts<'a>(command: &'a str, flag: &str) -> Vec<&'a str> {
    let words: Vec<&str> = command.split_whitespace().collect();
    let addresses = words.windows(2).filter(|pair| pair[0] == flag).flat_map(|pair| pair[1].split(','));
    addresses.filter_map(|address| Some(address.rsplit_once(':')?.0)).collect()
}

/// Somebody who types the commands of a page into one shell.
struct Reader {
    folder: Scratch,
    addresses: Addresses,
    /// The running nodes, by their machines.
    nodes: BTreeMap<String, Node>,
}

impl Reader {
    fn new(name: &str) -> Reader {
        let folder = Scratch::new(name);
        for below in ["bin", HERE] {
            fs::create_dir_all(folder.join(below)).expect("a directory in target/tmp");
        }
        fs::write(folder.join("variables"), "").expect("a file in target/tmp");
        let path = std::env::var_os("PATH").expect("a PATH");
        let find = |name| Some((name, std::env::split_paths(&path).map(|it| it.join(name)).find(|it| it.is_file())?));
        let node = ("gridkv-node", node_binary().canonicalize().expect("the node is built"));
        for (name, program) in PROGRAMS.into_iter().chain(["bash"]).filter_map(find).chain([node]) {
            symlink(program, folder.join("bin").join(name)).expect("a link in target/tmp");
        }
        Reader { folder, addresses: Addresses::default(), nodes: BTreeMap::new() }
    }

    /// Begins a script on a machine, with the variables that earlier commands have set.
    fn begin(&mut self, machine: &str, script: &str) -> Node {
        let home = self.folder.join(machine);
        // A node that is given a peer port opens it.
        let opened = OWN_ADDRESSES.into_iter().filter(|(name, _)| *name != "peer-listen" || script.contains("--seed"));
        let defaults = Vec::from_iter(opened.map(|(name, port)| {
            format!("GRIDKV_{}={}", name.to_ascii_uppercase().replace('-', "_"), self.addresses.of(machine, port))
        }));
        // Without `-e`, redis-cli ends with 0 after an error reply. A later `-p` replaces this one.
        let cli = format!("redis-cli() {{ command redis-cli -e -p {} \"$@\"; }}", self.addresses.of(HERE, 6379).port());
        let script = ["set -a", "source ../variables", &defaults.join(" "), &cli, script].join("\n");
        let mut shell = Command::new(self.folder.join("bin/bash"));
        shell.args(["--norc", "-euo", "pipefail", "-c", &script]).stdin(Stdio::null());
        shell.current_dir(&home).env_clear().env("HOME", &home).env("PATH", self.folder.join("bin"));
        shell.env("GRIDKV_NODE", self.addresses.of(HERE, 7379).to_string());
        Node::spawn(shell)
    }

    fn localise(&mut self, command: &str) -> String {
        self.addresses.localise(command).unwrap_or_else(|why| panic!("`{command}` is not run: {why}"))
    }

    /// Runs a script that must succeed, and returns what it has printed.
    fn finish(&mut self, command: &str, script: &str) -> String {
        let mut shell = self.begin(HERE, script);
        let status = shell.wait();
        assert!(status.success(), "`{command}` fails with {status}: {}", shell.output());
        shell.output()
    }

    /// Starts a node on each machine that the command is for, and waits until they are ready.
    fn start(&mut self, command: &str) {
        let without_defaults = "unset GRIDKV_LISTEN GRIDKV_PEER_LISTEN GRIDKV_HTTP";
        self.finish(command, &format!("{without_defaults}\n{} --print-config", command.replace(" /", " ./")));
        let named = hosts(command, "--listen").first().copied().unwrap_or(HERE);
        let machines = if command.contains("--expect-nodes") { hosts(command, "--seed") } else { vec![named] };
        for &machine in &machines {
            if let Some(mut former) = self.nodes.remove(machine) {
                former.signal(libc::SIGINT);
                assert!(former.wait().success(), "the node before `{command}` stops");
            }
            self.copy_files_to(machine);
            let own = |command: String, (name, _): &(&str, u16)| {
                command.replace(&format!("--{name} {named}:"), &format!("--{name} {machine}:"))
            };
            let local = self.localise(&OWN_ADDRESSES.iter().fold(command.to_owned(), own));
            let mut node = self.begin(machine, &format!("exec {local}"));
            (node.resp, node.http) = (self.addresses.of(machine, 7379), self.addresses.of(machine, 9379));
            self.nodes.insert(machine.to_owned(), node);
        }
        for machine in machines {
            self.nodes.get_mut(machine).expect("it was started").until_ready();
        }
    }

    /// Gives another machine the files that the reader has made, such as the secret.
    fn copy_files_to(&self, machine: &str) {
        fs::create_dir_all(self.folder.join(machine)).expect("a directory in target/tmp");
        let files = fs::read_dir(self.folder.join(HERE)).expect("the reader's directory").flatten();
        for file in files.filter(|file| machine != HERE && file.path().is_file()) {
            fs::copy(file.path(), self.folder.join(machine).join(file.file_name())).expect("a file in target/tmp");
        }
    }

    /// Runs the commands of a page. Returns each that has ended, with what it has printed.
    fn follow(&mut self, page: &str) -> Vec<(String, String)> {
        let mut transcript = Vec::new();
        for command in commands(page) {
            if command == "gridkv-node" || command.starts_with("gridkv-node --") {
                self.start(&command);
            } else {
                // A command that fails before `&&` does not end the shell.
                let script = self.localise(&command) + "\n[ $? = 0 ]\nexport -p > ../variables";
                let printed = self.finish(&command, &script);
                transcript.push((command, printed));
            }
        }
        transcript
    }

    /// Runs the commands of several pages of the manual.
    fn read(&mut self, names: &[&str]) -> Vec<(String, String)> {
        names.iter().flat_map(|name| self.follow(&page(&format!("docs/{name}.md")))).collect()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.nodes.clear();
    }
}

fn page(name: &str) -> String {
    fs::read_to_string(root().join(name)).expect("a page of the manual")
}

/// What the last command with these words has printed.
fn printed<'a>(transcript: &'a [(String, String)], words: &str) -> &'a str {
    let found = transcript.iter().rfind(|(command, _)| command.contains(words));
    &found.unwrap_or_else(|| panic!("the page has no command with `{words}`")).1
}

#[test]
#[ignore = "needs redis-cli"]
fn the_readme_leads_to_a_restored_backup_and_a_secured_cluster() {
    let mut reader = Reader::new("readme");
    assert_eq!(printed(&reader.follow(&page("README.md")), "SET greeting"), "OK\n");
    assert_eq!(printed(&reader.read(&["DURABILITY"]), "GET order:1"), "paid\n");
    let transcript = reader.read(&["CLUSTER"]);
    assert_eq!(printed(&transcript, "redis-cli --tls"), "hello\n");
    let status = printed(&transcript, "admin status");
    assert!(status.contains("  encrypted") && status.contains("3, 2 to write"), "{status}");
}

#[test]
#[ignore = "needs redis-cli"]
fn the_page_about_backups_leads_to_a_restored_key() {
    let transcript = Reader::new("backups").read(&["BACKUPS"]);
    assert_eq!(printed(&transcript, "GET order:1"), "paid\n");
    assert!(printed(&transcript, "import dump.rdb").contains("1 strings were imported"));
}

#[test]
#[ignore = "needs redis-server, redis-cli"]
fn moving_brings_the_keys_of_a_redis_server() {
    let old = RedisServer::start(&["--requirepass", "PASSWORD", "--repl-diskless-sync-delay", "0"]);
    let log_in = |address| {
        let mut client = Client::connect(address);
        assert_eq!(client.call(&["AUTH", "PASSWORD"]), Reply::ok());
        client
    };
    assert_eq!(log_in(old.address).call(&["SET", "greeting", "hello"]), Reply::ok());
    let mut reader = Reader::new("moving");
    reader.addresses.0.insert(("OLD".to_owned(), 6379), old.address);
    reader.follow("```sh\nexport REDISCLI_AUTH=PASSWORD\n```");
    let transcript = reader.follow(&page("docs/MOVING.md"));
    assert_eq!(printed(&transcript, "REPLICAOF NO ONE"), "OK\n");
    assert!(printed(&transcript, "import dump.rdb").contains("imported"));
    assert_eq!(log_in(reader.nodes["10.0.0.5"].resp).call(&["GET", "greeting"]).bytes(), b"hello");
}

#[test]
#[ignore = "needs curl, redis-cli"]
fn operations_sets_up_a_cluster_and_changes_it() {
    let transcript = Reader::new("operations").read(&ON_THE_CLUSTER);
    assert!(printed(&transcript, "/safe-to-restart").contains("safe to restart"));
    let members = printed(&transcript, "admin members");
    assert_eq!(members.lines().count(), 1 + 4, "{members}");
}

#[test]
#[ignore = "needs redis-cli"]
fn the_examples_for_one_node_give_the_replies_that_their_pages_name() {
    let mut reader = Reader::new("examples");
    reader.follow(&page("README.md"));
    let transcript = reader.read(&ON_ONE_NODE);
    for (words, reply) in [
        ("ZRANGE", "alice\n120\nbob\n95\n"),
        ("LMOVE", "report\n"),
        ("EVAL", "1\n"),
        ("BRPOP", "jobs\nhello\n"),
        ("--user shop", "OK\n"),
        ("RENAME", "OK\n"),
    ] {
        assert_eq!(printed(&transcript, words), reply, "{words}");
    }
}

#[test]
fn no_page_has_an_example_that_nothing_runs() {
    let followed = [&ON_ONE_NODE[..], &ON_THE_CLUSTER, &ON_THEIR_OWN].concat();
    for file in fs::read_dir(root().join("docs")).expect("the manual").flatten() {
        let file = file.file_name().to_string_lossy().into_owned();
        if file.strip_suffix(".md").is_some_and(|name| !followed.contains(&name)) {
            let left = commands(&page(&format!("docs/{file}")));
            assert!(left.is_empty(), "add {file} to a list of this test, or say why these are not run: {left:?}");
        }
    }
}

#[test]
fn a_block_is_run_unless_a_reason_is_given() {
    let page = "```sh\none \\\n    word   # why\n# a comment\n```\n<!-- not run: it needs Docker -->\n```sh\ntwo\n```\n\
                ```text\nthree\n```\n<!-- not run:  -->\n   ```\n   four\n   ```\n";
    assert_eq!(commands(page), ["one word", "four"]);
}

#[test]
fn no_address_of_an_example_is_left() {
    let mut addresses = Addresses::default();
    let (node, old) = (addresses.of("10.0.0.1", 7379), addresses.of("OLD", 6379).port());
    for (command, local) in [
        ("redis-cli -h OLD PING", format!("redis-cli -h 127.0.0.1 -p {old} PING")),
        ("REPLICAOF OLD 6379", format!("REPLICAOF 127.0.0.1 {old}")),
        ("--seed=10.0.0.1:7379,OLD:6379 --dir /var/x", format!("--seed={node},127.0.0.1:{old} --dir ./var/x")),
        ("GRIDKV_NODE=10.0.0.1:7379 drain 10.0.0.1:7379", format!("GRIDKV_NODE={node} drain {node}")),
        ("curl -f http://10.0.0.1:7379/readyz", format!("curl -f http://{node}/readyz")),
    ] {
        assert_eq!(addresses.localise(command), Ok(local));
    }
    for unclear in ["for n in 10.0.0.1; do", "--node $node", "-p $port", "curl -f example", "curl http://example/"] {
        assert!(addresses.localise(unclear).is_err(), "{unclear}");
    }
}

#[test]
#[should_panic(expected = "`gridkv-node secret ca missing && true` fails")]
fn a_command_that_fails_is_noticed() {
    Reader::new("fails").follow("```sh\ngridkv-node secret ca missing && true\n```");
}

#[test]
#[should_panic(expected = "other machines can reach 10.0.0.5:7379")]
fn a_node_that_would_start_only_on_loopback_is_noticed() {
    Reader::new("open").follow("```sh\ngridkv-node --listen 10.0.0.5:7379 --peer-listen none\n```");
}
