//! `FUNCTION`: loads, lists and removes libraries.
//!
//! Not here: calling a function (`atomic`), and the file and the other nodes (`keeping`).

pub(crate) mod keeping;

use gridkv_engine::command::{Spec, glob};
use gridkv_engine::rdb::{DumpPayload, dump_libraries};
use gridkv_engine::reply::Reply;

use super::{Answered, Refused, scripts, unix_us, word};
use crate::clients::Caller;
use crate::clock::random_seed;
use crate::cores::CoreRc;
use crate::data::atomic::libraries::{FunctionCatalog, LibraryRecords, LoadPolicy, StoredLibrary};
use crate::data::atomic::repeats::PortOrder;
use crate::data::atomic::script;

/// Most bytes of code in a payload.
const MOST_RESTORED: usize = 1 << 20;

pub(super) async fn answer(
    core: &CoreRc,
    caller: &Caller,
    spec: &Spec,
    args: &[&[u8]],
    out: &mut dyn Reply,
) -> Answered {
    let known = &core.topology.scripts.functions;
    match (spec.last_name(), &args[2..]) {
        ("load", [options @ .., code]) => {
            if let Some(unknown) = options.iter().find(|option| !word(option, "replace")) {
                return Err(format!("ERR Unknown option given: {}", shown(unknown)).into());
            }
            let (name, library) = compiled(core, code)?;
            let policy = if options.is_empty() { LoadPolicy::Append } else { LoadPolicy::Replace };
            let libraries = vec![(name.clone(), library)];
            change(core, caller, libraries, move |catalog, all| catalog.plan_load(all.to_vec(), policy, unix_us()))
                .await?;
            out.bulk(name.as_bytes());
        }
        ("delete", [name]) => {
            let name = String::from_utf8_lossy(name).into_owned();
            let deleted = vec![(name, StoredLibrary::default())];
            change(core, caller, deleted, |catalog, all| catalog.plan_delete(&all[0].0, unix_us())).await?;
            out.ok();
        }
        ("flush", [mode]) if !word(mode, "sync") && !word(mode, "async") => {
            return Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".into());
        }
        ("flush", [] | [_]) => restore(core, caller, Vec::new(), b"flush").await.map(|()| out.ok())?,
        ("restore", [payload, policy @ ..]) if policy.len() <= 1 => {
            let payload = DumpPayload::open(payload).ok_or("ERR DUMP payload version or checksum are wrong")?;
            let codes =
                payload.libraries(MOST_RESTORED).ok_or("ERR given type is not a function, or has over 1 MiB")?;
            restore(core, caller, codes, policy.first().unwrap_or(&&b"append"[..])).await?;
            out.ok();
        }
        ("dump", _) => out.bulk(&dump_libraries(known.load().libraries().map(|(_, library)| library.code.as_bytes()))),
        ("list", options) => list(&known.load(), options, out)?,
        ("kill", _) => scripts::answer(core, spec, args, out).await?,
        ("stats", _) => stats(&known.load(), out),
        _ => {
            let name = shown(args[1]);
            return Err(format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try FUNCTION HELP."
            )
            .into());
        }
    }
    Ok(())
}

/// Gives names their `wanted` libraries, unless a cluster client [has just done that](crate::data::atomic::repeats)
/// through another port.
async fn change(
    core: &CoreRc,
    caller: &Caller,
    wanted: Vec<(String, StoredLibrary)>,
    plan: impl Fn(&FunctionCatalog, &[(String, StoredLibrary)]) -> Result<LibraryRecords, String> + Send + 'static,
) -> Answered {
    let order = PortOrder { number: random_seed(), core: caller.is_at_core.then_some(core.id.0) };
    let has_ports =
        caller.is_at_core || core.topology.flushes.is_shared() && core.state.borrow().settings.config.shows_cluster();
    let topology = core.topology.clone();
    keeping::change(core, caller, move |catalog| {
        let claims = |stamp| has_ports && topology.function_orders.claim(order, stamp, unix_us());
        match plan(catalog, &wanted) {
            Err(_) if catalog.stamp_of(&wanted).is_some_and(claims) => Ok(LibraryRecords::default()),
            planned => planned.inspect(|change| _ = change.stamp_of(&wanted).map(claims)),
        }
    })
    .await
}

fn shown(arg: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&arg[..arg.len().min(128)])
}

/// Runs the body of a library. Returns the library with its name.
fn compiled(core: &CoreRc, code: &[u8]) -> Result<(String, StoredLibrary), Refused> {
    let (name, functions) = script::list_library(code, &core.state.borrow())?;
    let code =
        str::from_utf8(code).map_err(|_| "ERR a library must be UTF-8: write other bytes as escapes, like \\255")?;
    Ok((name, StoredLibrary::new(code.to_owned(), functions)))
}

async fn restore(core: &CoreRc, caller: &Caller, codes: Vec<Vec<u8>>, policy: &[u8]) -> Answered {
    let policy = match policy.to_ascii_lowercase().as_slice() {
        b"append" => LoadPolicy::Append,
        b"replace" => LoadPolicy::Replace,
        b"flush" => LoadPolicy::Flush,
        _ => return Err("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.".into()),
    };
    let mut libraries = Vec::new();
    for code in codes {
        libraries.push(compiled(core, &code)?);
        futures_lite::future::yield_now().await;
    }
    // Here Redis names a library without quotes.
    let unquoted = |why: String| why.replace('\'', "");
    change(core, caller, libraries, move |catalog, all| {
        catalog.plan_load(all.to_vec(), policy, unix_us()).map_err(unquoted)
    })
    .await
}

fn list(catalog: &FunctionCatalog, options: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let (mut options, mut has_code, mut pattern) = (options.iter(), false, None);
    while let Some(option) = options.next() {
        match () {
            () if !has_code && word(option, "withcode") => has_code = true,
            () if pattern.is_none() && word(option, "libraryname") => {
                pattern = Some(options.next().ok_or("ERR library name argument was not given")?.to_ascii_lowercase());
            }
            () => return Err(format!("ERR Unknown argument {}", shown(option)).into()),
        }
    }
    let pattern = pattern.as_deref().unwrap_or(b"*");
    let pattern = glob::check(pattern).map(|()| glob::GlobPattern::new(pattern))?;
    let libraries = catalog.libraries().filter(|(name, _)| pattern.matches(name.to_ascii_lowercase().as_bytes()));
    out.array(libraries.clone().count());
    for (name, library) in libraries {
        out.map(3 + usize::from(has_code));
        texts(&["library_name", name, "engine", "LUA", "functions"], out);
        out.array(library.functions.len());
        for function in &library.functions {
            out.map(3);
            texts(&["name", &function.name, "description"], out);
            match &function.description {
                Some(text) => out.bulk(text.as_bytes()),
                None => out.null(),
            }
            out.bulk(b"flags");
            out.set(function.flags.len());
            function.flags.iter().for_each(|flag| out.simple(flag));
        }
        if has_code {
            texts(&["library_code", &library.code], out);
        }
    }
    Ok(())
}

fn stats(catalog: &FunctionCatalog, out: &mut dyn Reply) {
    let (libraries, functions) = catalog.counts();
    out.map(2);
    out.bulk(b"running_script");
    out.null();
    out.bulk(b"engines");
    out.map(1);
    out.bulk(b"LUA");
    out.map(2);
    for (name, count) in [("libraries_count", libraries), ("functions_count", functions)] {
        out.bulk(name.as_bytes());
        out.integer(count as i64);
    }
}

fn texts(texts: &[&str], out: &mut dyn Reply) {
    texts.iter().for_each(|text| out.bulk(text.as_bytes()));
}
