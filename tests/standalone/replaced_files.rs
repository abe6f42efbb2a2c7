//! Files that the program replaces keep their owner, mode and links, and every new name reaches the disk.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::resp::Reply;
use crate::support::{Node, Scratch, free_address, node_binary, node_command};

const NOBODY: u32 = 65534;
const USERS: &str = "user default on nopass ~* +@all\n";

/// A folder that every user can reach, and that is removed at the end of the test.
struct Folder(Scratch);

impl Folder {
    fn new(name: &str) -> Folder {
        Folder(Scratch::public(name))
    }

    fn path(&self, name: &str) -> String {
        self.0.at(name)
    }

    fn count(&self) -> usize {
        fs::read_dir(&self.0).unwrap().count()
    }
}

fn succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn secret(order: &str, path: &str) {
    succeeds(&mut node_command(&["secret", order, path]));
}

fn rights(path: &str) -> (u32, u32, u32) {
    let about = fs::metadata(path).unwrap();
    (about.uid(), about.gid(), about.mode() & 0o777)
}

/// Gives a file to another user, if this one may.
fn give_away(path: &str) -> bool {
    rustix::process::geteuid().is_root() && chown(path, Some(NOBODY), Some(NOBODY)).is_ok()
}

#[test]
fn a_secret_keeps_its_owner_its_mode_and_all_its_names() {
    let folder = Folder::new("secret");
    let [real, near, far, hard] = ["real", "near", "far", "hard"].map(|name| folder.path(name));
    symlink("real", &near).unwrap();
    symlink(&near, &far).unwrap();
    secret("init", &far);
    fs::set_permissions(&real, Permissions::from_mode(0o640)).unwrap();
    give_away(&real);
    let has_label = rustix::fs::setxattr(&real, "user.label", b"ours", rustix::fs::XattrFlags::empty()).is_ok();
    let (before, first) = (rights(&real), fs::read(&real).unwrap());
    secret("next", &far);
    assert!(Path::new(&far).is_symlink() && Path::new(&near).is_symlink());
    assert!(fs::read(&real).unwrap() != first && rights(&real) == before);
    assert_eq!(rustix::fs::getxattr(&real, "user.label", &mut [0; 4]).is_ok(), has_label);

    fs::hard_link(&real, &hard).unwrap();
    // The last step makes the file shorter.
    for _ in 0..2 {
        secret("next", &real);
        assert_eq!(fs::read(&real).unwrap(), fs::read(&hard).unwrap());
    }
    secret("ca", &hard);
    assert_eq!((rights(&real), folder.count()), (before, 4));
}

#[test]
#[ignore = "needs root"]
fn a_user_who_may_write_a_secret_of_another_does_not_become_its_owner() {
    let folder = Folder::new("shared");
    let (path, program) = (folder.path("secret"), folder.path("gridkv-node"));
    secret("init", &path);
    assert!(give_away(&path), "this user cannot give a file away");
    fs::set_permissions(&path, Permissions::from_mode(0o660)).unwrap();
    fs::set_permissions(&folder.0, Permissions::from_mode(0o777)).unwrap();
    fs::hard_link(node_binary(), &program).or_else(|_| fs::copy(node_binary(), &program).map(drop)).unwrap();
    let first = fs::read(&path).unwrap();
    succeeds(Command::new(&program).args(["secret", "next", &path]).uid(NOBODY - 1).gid(NOBODY));
    assert!(fs::read(&path).unwrap() != first);
    assert_eq!((rights(&path), folder.count()), ((NOBODY, NOBODY, 0o660), 2));
}

#[test]
fn saved_users_go_to_the_file_behind_a_link() {
    let folder = Folder::new("users");
    let (real, link) = (folder.path("real.acl"), folder.path("link.acl"));
    fs::write(&real, USERS).unwrap();
    give_away(&real);
    symlink("real.acl", &link).unwrap();
    let before = rights(&real);
    let node = Node::start(&["--cores", "1", "--aclfile", &link]);
    let mut client = node.connect();
    assert_eq!(client.call(&["ACL", "SETUSER", "ann"]), Reply::ok());
    assert_eq!(client.call(&["ACL", "SAVE"]), Reply::ok());
    assert!(Path::new(&link).is_symlink() && fs::read_to_string(&real).unwrap().contains("user ann"));
    assert_eq!((rights(&real), folder.count()), (before, 2));
}

/// Checks a trace of system calls: each new name in `folder` is followed by a sync of its directory. Returns how many
/// there are.
fn synced_names(trace: &str, folder: &Folder) -> usize {
    let trace = fs::read_to_string(trace).unwrap();
    let lines: Vec<&str> = trace.lines().filter(|line| !line.contains("= -1")).collect();
    let mut count = 0;
    for (at, line) in lines.iter().enumerate() {
        let Some(name) = line.rsplit('"').nth(1).map(Path::new).filter(|name| name.starts_with(&folder.0)) else {
            continue;
        };
        let directory = format!("<{}>", name.parent().unwrap().display());
        let syncs = |later: &&str| later.contains("sync(") && later.contains(&directory);
        assert!(lines[at..].iter().any(syncs), "never synced: {line}");
        count += 1;
    }
    count
}

#[test]
#[ignore = "needs strace"]
fn every_new_name_is_synced_with_its_directory() {
    let folder = Folder::new("synced");
    let [trace, users, dir, key] = ["trace", "users.acl", "a/b/node", "secret"].map(|name| folder.path(name));
    let traced = |arguments: &[&str]| {
        let mut command = Command::new("strace");
        command.args(["-f", "-y", "-o", &trace, "-e", "trace=/^(f(data)?sync|rename|mkdir|link)"]);
        command.arg(node_binary()).args(arguments).env_remove("GRIDKV_NODE");
        command
    };
    fs::write(&users, USERS).unwrap();
    let (resp, http) = (free_address(), free_address());
    let mut command = traced(&["--listen", &resp.to_string(), "--http", &http.to_string(), "--peer-listen", "none"]);
    command.args(["--cores", "1", "--backend", "file", "--dir", &dir, "--aclfile", &users]);
    let mut node = Node::spawn(command);
    (node.resp, node.http) = (resp, http);
    node.until_ready();
    let mut client = node.connect();
    client.call(&["SET", "k", "v"]);
    client.call(&["CLUSTER", "GRIDKV", "BACKUP", "one"]);
    client.call(&["ACL", "SAVE"]);
    client.try_call(&["SHUTDOWN"]);
    assert!(node.wait().success());
    assert!(synced_names(&trace, &folder) >= 10);

    for order in [
        &["restore", &format!("{dir}/data/backups/one"), &folder.path("c/restored")][..],
        &["salvage", &dir, &folder.path("d/saved")],
        &["secret", "init", &key],
        &["secret", "next", &key],
    ] {
        succeeds(&mut traced(order));
        assert!(synced_names(&trace, &folder) > 0, "{order:?}");
    }
}

/// The operator has made the directory, and all users can enter it.
#[test]
fn only_the_owner_may_use_what_a_node_or_a_restore_makes() {
    let folder = Folder::new("private");
    let (dir, restored) = (folder.path("node"), folder.path("restored"));
    for made in [&dir, &restored] {
        fs::create_dir(made).unwrap();
        fs::set_permissions(made, Permissions::from_mode(0o755)).unwrap();
    }
    let node = Node::start(&["--cores", "1", "--dir", &dir, "--backend", "tiered", "--maxmemory", "2mb"]);
    let (mut client, value) = (node.connect(), ".".repeat(16_000));
    (0..200).for_each(|key| assert_eq!(client.call(&["SET", &key.to_string(), &value]), Reply::ok()));
    assert_eq!(client.call(&["SAVE"]), Reply::ok());
    succeeds(&mut node_command(&["admin", "--node", &node.resp.to_string(), "backup", "one"]));
    drop(node);
    succeeds(&mut node_command(&["restore", &format!("{dir}/data/backups/one"), &restored]));

    let (mut folders, mut kinds) = (vec![PathBuf::from(dir), restored.into()], Vec::new());
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            assert_eq!(rights(path.to_str().unwrap()).2 & 0o077, 0, "{}", path.display());
            kinds.extend(path.extension().map(ToOwned::to_owned));
            folders.extend(path.is_dir().then_some(path));
        }
    }
    assert!(["log", "snapshot", "cold"].iter().all(|kind| kinds.contains(&kind.into())), "{kinds:?}");
}
