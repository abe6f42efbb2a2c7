//! The commands whose reply follows from their arguments alone. Sessions and scripts answer them alike.

use gridkv_engine::command::{Property, Spec, introspect, test_hyperloglog};
use gridkv_engine::reply::Reply;

/// Whether [`answer_stateless`] knows this command with so many arguments.
pub fn is_stateless(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.has(Property::STATELESS) && (args.len() <= 2 || spec.name != "ping")
}

/// Writes the reply to a command that [`is_stateless`].
pub fn answer_stateless(spec: &'static Spec, args: &[&[u8]], out: &mut dyn Reply) {
    match (spec.name, args) {
        ("ping" | "echo", [_, text]) => out.bulk(text),
        ("ping", _) => out.simple("PONG"),
        ("asking" | "readonly" | "readwrite", _) => out.ok(),
        ("module|list", _) => introspect::list_modules(out),
        ("pfselftest", _) => test_hyperloglog(out),
        (name, _) => match name.strip_suffix("|help") {
            Some(container) => introspect::help(container, out),
            None => introspect::answer(spec, args, out),
        },
    }
}
