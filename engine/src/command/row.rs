//! How a command is described: by one row, and the functions that it names.
//!
//! ```text
//!   136 "del" -2 "write" (1 -1 1 "RM delete") "keyspace" [">multi_shard"] {"no_values"} Split(Sum), Some(del), …; …
//!   id  name arity flags  keys                 categories  tips            properties    route       function
//! ```
//!
//! - **Keys**: first, last and step; what the command does to them, or to the first and to the others ([`KeyFlags`]);
//!   and a [`KeyLayout`] if their places depend on the arguments.
//! - **Categories**: those of the ACL that do not follow from flags and group.
//! - **Tips** for clients of a cluster, if any: `>` is the request policy and `<` the response policy. `varies` says
//!   that the reply is not deterministic, `unordered` that its order is not.
//! - **Properties**, if any: what else GridKV must know of the command ([`Property`]).
//! - **Function**: its name, and the further arguments that it gets behind the context.
//! - Behind the function: calls of the methods in this file. A command that writes must call [`Spec::writes`].
//! - Behind the `;`: group, first version of Redis, complexity, summary.
//!
//! All before the properties is as in Valkey 9.1, which `tests/valkey/descriptions.py` checks.
//!
//! Subcommands are called `container|name`. The id of the first one follows that of its container.

use super::forecast::{Forecaster, ValueEffect};
use super::replay::ReplayRule;
use super::{Categories, CommandFunction, CommandId, Flags, KeyFlags, KeyLayout, Property, Route, Spec};

pub(super) type OfArguments<T> = fn(&[&[u8]]) -> T;

macro_rules! commands {
    ($($id:literal $name:literal $arity:literal $flags:literal
       ($first:literal $last:literal $step:literal $($access:literal)* $(, $layout:ident $(($from:literal))?)?)
       $categories:literal $([$tips:literal])? $({$properties:literal})? $route:ident $(($merge:ident))?,
       $some:ident $(($run:path $(, $fixed:expr)*))?
       $(, $($method:ident $values:tt)+)?;
       $group:literal $since:literal $cost:literal $summary:literal)*) => {
        // A constant for each row: the compiler limits the steps of one.
        [$(const {
            #[allow(unused_imports, reason = "only some rows write")]
            use $crate::command::{self as all, forecast::ValueEffect::*, replay::ReplayRule::*};
            all::row::row($id, $name, $arity, $flags, ($first, $last, $step), &[$($access),*], $categories,
                          all::Route::$route $((all::Merge::$merge))?,
                          $some $((|ctx| all::failure::ReplyEnd::end($run(ctx $(, $fixed)*), ctx)))?,
                          [$group, $since, $cost, $summary])
                .with([$(all::movable::KeyLayout::$layout $(($from))?,)? all::movable::KeyLayout::Fixed][0],
                      concat!("" $(, $tips)?), concat!("" $(, $properties)?))
                $($(.$method $values)+)?
        }),*]
    };
}
pub(crate) use commands;

#[expect(clippy::too_many_arguments, reason = "one per column of the table")]
pub(crate) const fn row(
    id: i16,
    name: &'static str,
    arity: i16,
    flags: &'static str,
    places: (i16, i16, i16),
    access: &[&str],
    categories: &'static str,
    route: Route,
    run: Option<CommandFunction>,
    [group, since, complexity, summary]: [&'static str; 4],
) -> Spec {
    let flags = Flags::of(flags);
    let access = match access {
        [] => [KeyFlags::NONE; 2],
        [all] => [KeyFlags::of(all); 2],
        [first, others] => [KeyFlags::of(first), KeyFlags::of(others)],
        _ => panic!("a row has the flags of its first key, and of the others"),
    };
    let (first_key, last_key, step) = if access[0].contains(KeyFlags::NOT_KEY) { (0, 0, 0) } else { places };
    Spec {
        id: CommandId(id as u16),
        name,
        arity,
        flags,
        categories: Categories::of(categories, flags, group),
        first_key,
        last_key,
        step,
        route,
        run,
        summary,
        since,
        group,
        complexity,
        subcommands: (0, 0),
        layout: KeyLayout::Fixed,
        places,
        access,
        tips: "",
        event: None,
        effect: ValueEffect::Nothing,
        replay: ReplayRule::Unsent,
        forecaster: None,
        is_short: None,
        access_of: None,
        properties: Property::of(""),
    }
}

impl Spec {
    pub(crate) const fn with(self, layout: KeyLayout, tips: &'static str, properties: &str) -> Spec {
        Spec { layout, tips, properties: Property::of(properties), ..self }
    }

    /// Its keyspace event behind the letter of its class, unless it [announces](super::CommandContext::notify) others.
    /// With `""` a change only outdates caches.
    pub(crate) const fn writes(self, event: &'static str, effect: ValueEffect, replay: ReplayRule) -> Spec {
        assert!(matches!(event.as_bytes(), [] | [_, b':', ..]), "an event is written as in l:lpush");
        Spec { event: Some(event), effect, replay, ..self }
    }

    /// For a command without the flag `write` that servers send to their replicas all the same.
    pub(crate) const fn replayed(self, replay: ReplayRule) -> Spec {
        Spec { replay, ..self }
    }

    /// For a command whose reply, work or effect depends on its arguments.
    pub(crate) const fn costs(self, forecaster: Forecaster) -> Spec {
        Spec { forecaster: Some(forecaster), ..self }
    }

    /// When a command with [`Property::SLICED`] needs no slices.
    pub(crate) const fn short_if(self, is_short: OfArguments<bool>) -> Spec {
        Spec { is_short: Some(is_short), ..self }
    }

    /// What a command with `variable_flags` does to its key.
    pub(crate) const fn accesses(self, flags: OfArguments<KeyFlags>) -> Spec {
        Spec { access_of: Some(flags), ..self }
    }
}
