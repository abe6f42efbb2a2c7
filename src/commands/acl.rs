//! `ACL`: shows and changes the users of the node, and its file of users.
//!
//! ```text
//!   ACL SETUSER ──▶ core 0: the next users, or an error ──▶ every core takes them, and checks its clients
//! ```
//!
//! Core 0 makes all changes, one after the other, so that none is lost. In a cluster that shares its users, the
//! change goes through its [catalog](super::catalog) first. A login never needs another node.

use std::path::PathBuf;
use std::sync::Arc;

use futures_channel::oneshot;
use gridkv_engine::command::{self, Categories, CommandRefusal, Spec};
use gridkv_engine::reply::Reply;

use crate::clients::Caller;
use crate::clock::random_seed;
use crate::cluster::catalog::CatalogChange;
use crate::commands::{Answered, Refused, catalog, function_file, integer, word};
use crate::config::Config;
use crate::config::settings::GIVE_SECRET;
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, on_core};
use crate::data::CoreState;
use crate::users::shared::SharedUsers;
use crate::users::{DEFAULT_USER, NodeUsers, User, file, refusals};

/// Entries shown by a plain `ACL LOG`.
const SHOWN: usize = 10;
/// Bits of a password from `ACL GENPASS`, unless another number is given, and the largest number.
const PASSWORD_BITS: i64 = 256;
const MOST_BITS: i64 = 4096;
const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. Users made with ACL SETUSER are \
                       lost when it stops; start it with the setting `aclfile` to keep them";
const SHARED_WITHOUT_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. It needs none: \
                                   the node keeps its users by itself";

/// Answers `ACL` and its subcommands.
pub(crate) async fn answer(
    core: &CoreRc,
    caller: &Caller,
    spec: &Spec,
    args: &[&[u8]],
    out: &mut dyn Reply,
) -> Answered {
    let users = core.state.borrow().users.clone();
    match spec.last_name() {
        "whoami" => out.bulk(caller.user_name().as_bytes()),
        "users" => {
            out.array(users.all().len());
            users.all().for_each(|user| out.bulk(user.seen.name.as_bytes()));
        }
        "list" => {
            out.array(users.all().len());
            users.all().for_each(|user| out.bulk(&user.describe()));
        }
        "getuser" => match users.get(args[2]) {
            Some(user) => describe(user, out),
            None => out.null(),
        },
        "setuser" => {
            let words: Vec<Vec<u8>> = args[2..].iter().map(|word| word.to_vec()).collect();
            change(core, caller, move |state| {
                let rules: Vec<&[u8]> = words[1..].iter().map(Vec::as_slice).collect();
                let most_bytes = state.settings.config.limits.maxmemory_clients / 4;
                Ok((state.users.with(&words[0], &rules, most_bytes).map_err(|error| format!("ERR {error}"))?, ()))
            })
            .await?;
            out.ok();
        }
        "deluser" => {
            let names: Vec<Vec<u8>> = args[2..].iter().map(|name| name.to_vec()).collect();
            let deleted = change(core, caller, move |state| {
                let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
                state.users.without(&names).map_err(|error| format!("ERR {error}"))
            });
            out.integer(deleted.await? as i64);
        }
        "load" => {
            let path = path(core)?;
            let (from, text) = blocking(move || (path.clone(), file::read(&path))).await?;
            let text = text.map_err(|error| format!("ERR {error}"))?;
            let is_shared = catalog::is_shared(core);
            change(core, caller, move |state| {
                let password = state.settings.config.requirepass.as_ref().map(|password| password.as_bytes());
                let loaded = match is_shared {
                    true => state.users.loaded_for_cluster(&from, &text),
                    false => state.users.loaded(&from, &text, password),
                };
                Ok((loaded.map_err(|error| format!("ERR {error}"))?, ()))
            })
            .await?;
            out.ok();
        }
        "save" => {
            let path = path(core)?;
            if let Err(error) = blocking(move || file::write(&path, &users.to_file())).await? {
                return Err(format!("ERR There was an error trying to save the ACLs: {error}").into());
            }
            out.ok();
        }
        "cat" => return categories(args, out),
        "genpass" => return password(args, out),
        "dryrun" => return dry_run(&users, args, out),
        "log" => return log(core, args, out).await,
        _ => return Err(CommandRefusal::arity(spec).text().to_owned().into()),
    }
    Ok(())
}

/// Changes the users on all cores: core 0 calculates, the others follow. Returns when no core uses the old ones.
async fn change<T: Send + 'static>(
    core: &CoreRc,
    caller: &Caller,
    next: impl Fn(&CoreState) -> Result<(NodeUsers, T), String> + Send + 'static,
) -> Result<T, Refused> {
    if catalog::is_shared(core) {
        let plan = move |core: &CoreRc, all: &CatalogChange| {
            let state = core.state.borrow();
            let (users, value) = next(&state)?;
            Ok((CatalogChange { users: shared_change(&state, &users, all)?, ..CatalogChange::default() }, value))
        };
        return catalog::change(core, caller, plan).await;
    }
    let made = on_core(core, 0, move |core| {
        let state = &mut *core.state.borrow_mut();
        let (users, value) = next(state)?;
        check_openness(&state.settings.config, &state.users, &users)?;
        let default = |users: &NodeUsers| users.get(DEFAULT_USER.as_bytes()).map(User::digest);
        let changes_default = default(&state.users) != default(&users);
        state.users = Arc::new(users);
        Ok::<_, String>((state.users.clone(), changes_default, value))
    });
    let (users, changes_default, value) = made.await.ok_or("ERR the node is stopping")??;
    catalog::applying::give_users(core, users).await;
    catalog::files::keep_restored(core, changes_default).await?;
    Ok(value)
}

/// The change of the cluster's catalog that gives core 0 these users.
pub(super) fn shared_change(state: &CoreState, users: &NodeUsers, all: &CatalogChange) -> Result<SharedUsers, String> {
    check_openness(&state.settings.config, &state.users, users)?;
    users.shared_since(Some(&state.users), &all.users, random_seed())
}

/// Refuses users with whom everybody could log in as `default` from other machines, and those around whom the peer port
/// would lead. With `insecure` that may be wanted, and is logged.
fn check_openness(config: &Config, before: &NodeUsers, after: &NodeUsers) -> Result<(), String> {
    let (found, cure) = if before.need_login() && !after.need_login() {
        (config.find_open_port(false), "give the user 'default' a password, or turn it off")
    } else if !before.keep_strangers_out() && after.keep_strangers_out() {
        (config.find_way_around(true), GIVE_SECRET)
    } else {
        return Ok(());
    };
    config.tolerate(found).map_err(|open| format!("ERR {}: {cure}", open.problem))
}

/// Gives `default` the password that `CONFIG SET requirepass` has set.
pub(crate) async fn follow_requirepass(core: &CoreRc, caller: &Caller) -> Result<(), Refused> {
    change(core, caller, |state| {
        let password = state.settings.config.requirepass.as_ref().map(|password| password.as_bytes());
        Ok((state.users.with_password(password), ()))
    })
    .await
}

fn path(core: &CoreRc) -> Result<PathBuf, Refused> {
    let is_kept = catalog::is_shared(core) || !core.clustered && function_file::dir_of(core).is_some();
    let why = if is_kept { SHARED_WITHOUT_FILE } else { NO_FILE };
    core.state.borrow().settings.config.aclfile.clone().ok_or(why.into())
}

/// Runs `work` on a thread, because it waits for a disk.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Refused> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("gridkv-aclfile".to_owned());
    thread.spawn(move || drop(done.send(work()))).map_err(|error| format!("ERR no thread can be started: {error}"))?;
    result.await.map_err(|_| "ERR the file of users could not be handled; the log has the reason".into())
}

/// Redis's error for too many arguments.
fn misused(args: &[&[u8]]) -> Refused {
    let name = String::from_utf8_lossy(args[1]);
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP.").into()
}

/// `ACL GETUSER`.
fn describe(user: &User, out: &mut dyn Reply) {
    const FIELDS: [&str; 3] = ["commands", "keys", "channels"];
    out.map(6);
    out.bulk(b"flags");
    out.set(user.flags().count());
    user.flags().for_each(|flag| out.bulk(flag.as_bytes()));
    out.bulk(b"passwords");
    out.array(user.hashes().len());
    user.hashes().for_each(|hash| out.bulk(hash.as_bytes()));
    let mut selectors = user.seen.rights.parts();
    let own = selectors.next().expect("a user has own rules");
    let write = |parts: &[Vec<u8>; 3], out: &mut dyn Reply| {
        for (field, part) in FIELDS.iter().zip(parts) {
            out.bulk(field.as_bytes());
            out.bulk(part);
        }
    };
    write(&own, out);
    out.bulk(b"selectors");
    out.array(selectors.len());
    for parts in selectors {
        out.map(FIELDS.len());
        write(&parts, out);
    }
}

/// `ACL CAT [category]`.
fn categories(args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let names: Vec<&str> = match args {
        [_, _] => Categories::all_names().to_vec(),
        [_, _, category] => {
            let wanted = String::from_utf8_lossy(&category[..category.len().min(128)]);
            let Some(wanted) = Categories::all_names().iter().find(|name| word(category, name)) else {
                return Err(format!("ERR Unknown category '{wanted}'").into());
            };
            let rows = command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands()));
            rows.filter(|spec| spec.categories.contains(wanted)).map(|spec| spec.name).collect()
        }
        _ => return Err(misused(args)),
    };
    out.array(names.len());
    names.iter().for_each(|name| out.bulk(name.as_bytes()));
    Ok(())
}

/// `ACL GENPASS [bits]`.
fn password(args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let bits = match args {
        [_, _] => PASSWORD_BITS,
        [_, _, bits] => integer(bits)?,
        _ => return Err(misused(args)),
    };
    if !(1..=MOST_BITS).contains(&bits) {
        let text =
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to";
        return Err(format!("{text} {MOST_BITS}").into());
    }
    let digits = (bits as usize).div_ceil(4);
    let mut random = vec![0; digits.div_ceil(2)];
    getrandom::fill(&mut random).map_err(|error| format!("ERR the system gives no random numbers: {error}"))?;
    out.bulk(&data_encoding::HEXLOWER.encode(&random).as_bytes()[..digits]);
    Ok(())
}

/// `ACL DRYRUN user command …`.
fn dry_run(users: &NodeUsers, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let text = |word: &[u8]| String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned();
    let Some(user) = users.get(args[2]) else { return Err(format!("ERR User '{}' not found", text(args[2])).into()) };
    let line = &args[3..];
    let found = command::lookup(line[0]);
    let found = match (found, line) {
        (Some(spec), [_, sub, ..]) if spec.is_container() => spec.subcommand(sub),
        _ => found,
    };
    let Some(spec) = found else { return Err(format!("ERR Command '{}' not found", text(line[0])).into()) };
    if !spec.accepts(line.len()) {
        return Err(CommandRefusal::arity(spec).text().to_owned().into());
    }
    use command::rights::RightsDenial::{Command, Key};
    let name = &user.seen.name;
    match user.seen.rights.check(spec, line) {
        Ok(()) => out.ok(),
        Err(Command) => {
            out.bulk(format!("User {name} has no permissions to run the '{}' command", spec.name).as_bytes());
        }
        Err(Key(at)) => {
            let begin = format!("User {name} has no permissions to access the '");
            let end = if spec.group == "pubsub" { "' channel" } else { "' key" };
            out.bulk(&[begin.as_bytes(), line[at], end.as_bytes()].concat());
        }
    }
    Ok(())
}

/// `ACL LOG [count | RESET]`.
async fn log(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let count = match args {
        [_, _] => SHOWN,
        [_, _, reset] if word(reset, "reset") => {
            each_core(core, |core| core.state.borrow_mut().logs.refusals.clear()).await;
            out.ok();
            return Ok(());
        }
        [_, _, count] => usize::try_from(integer(count)?).unwrap_or(0),
        _ => return Err(misused(args)),
    };
    let most = count.min(core.state.borrow().settings.config.acllog_len);
    // Entries of several cores may become one, so each gives all that it has.
    let found = each_core(core, |core| core.state.borrow().logs.refusals.newest(usize::MAX)).await;
    let (found, now) = (refusals::merge(found, most), core.state.borrow().now);
    out.array(found.len());
    found.iter().for_each(|entry| entry.write(now, out));
    Ok(())
}
