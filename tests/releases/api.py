"""Writes a program that uses every public item of the crate `gridkv` as a release has it, one item on each line.

The compiler is the judge from then on: a later `gridkv` breaks a promise if this program does not compile.

    api.py JSON_DIR SOURCE_DIR > api.rs

JSON_DIR has rustdoc's JSON of the release's four crates. SOURCE_DIR is a copy of the release, in which the program is
compiled. Hidden items are not in the JSON, so they are not promised. Of the inner crates, only the types that `gridkv`
exports and those of their public fields are promised.
"""

import json
import re
import subprocess
import sys
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from rust_syntax import Json, Syntax, angled, names_of

CRATES = ("gridkv", "gridkv_engine", "gridkv_net", "gridkv_cluster")
# Structs that may gain fields: statistics, the cluster view, and configuration that has `Default`.
REPORT = re.compile(r"^gridkv::metrics::|(Stats|Counters|View)$")
CONFIGURATION = re.compile(r"^gridkv::config::|(Config|Options)$")
# Traits that no program can name, or that are the business of the wire format.
NOT_PROMISED = re.compile(r"StructuralPartialEq|Freeze|UnsafeUnpin|TrivialClone|Drop|^rkyv|^bytecheck")
# Where the libraries export what they define in private modules, if it is not at their root or in `std::<module>`.
EXPORTED = {
    "core::sync::atomic": "std::sync::atomic",
    "std::sync::mpsc": "std::sync::mpsc",
    "std::os::fd": "std::os::fd",
    "serde_core::de": "serde::de",
    "serde_core": "serde",
    "futures_core": "futures_lite",
}
PRELUDE = {
    *("AsRef", "Box", "Clone", "Copy", "Default", "Eq", "Fn", "FnMut", "FnOnce", "From", "Into", "IntoIterator"),
    *("Iterator", "Option", "Ord", "PartialEq", "PartialOrd", "Result", "Send", "String", "Sync", "Unpin", "Vec"),
}
HEAD = "//! Uses every public item of the last release. Take a line out only with an upgrade step in CHANGELOG.md.\n"


@dataclass(frozen=True)
class Line:
    text: str
    # Rustdoc does not say whether this holds. It is kept if the release compiles it.
    is_guess: bool = False


@dataclass(frozen=True)
class Item:
    crate: str
    id: int


class Release:
    """The items that a program can reach: by name, or through the fields of others."""

    def __init__(self, folder: Path) -> None:
        self.crates = {name: json.loads((folder / f"{name}.json").read_text()) for name in CRATES}
        self.defined = {
            (tuple(summary["path"]), summary["kind"]): Item(name, int(id))
            for name, crate in self.crates.items()
            for id, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and id in crate["index"]
        }
        self.exports = self.walk("gridkv")
        self.paths: dict[Item, str] = {}
        for exports in (self.exports, *map(self.walk, CRATES[1:])):
            for path, item in exports:
                if item:
                    self.paths.setdefault(item, path)
        self.reached = list(dict.fromkeys(item for _, item in self.exports if item))

    def json(self, item: Item) -> Json:
        return self.crates[item.crate]["index"][str(item.id)]

    def resolve(self, crate: str, id: int) -> Item | None:
        """The item in the crate that defines it, or nothing if that is a library."""
        if self.crates[crate]["index"].get(str(id), {}).get("crate_id") == 0:
            return Item(crate, id)
        summary = self.crates[crate]["paths"].get(str(id))
        return self.defined.get((tuple(summary["path"]), summary["kind"])) if summary else None

    def walk(self, crate: str) -> list[tuple[str, Item | None]]:
        """Every path below the root of `crate`, the short ones first."""
        found: list[tuple[str, Item | None]] = []
        modules = deque([(crate, Item(crate, self.crates[crate]["root"]))])
        while modules:
            prefix, module = modules.popleft()
            for id in self.json(module)["inner"]["module"]["items"]:
                item: Item | None = Item(module.crate, id)
                entry = self.json(Item(module.crate, id))
                path = f"{prefix}::{entry['name']}"
                if use := entry["inner"].get("use"):
                    item = self.resolve(module.crate, use["id"])
                    path = prefix if use["is_glob"] else f"{prefix}::{use['name']}"
                if item and "module" in self.json(item)["inner"]:
                    modules.append((path, item))
                if path != prefix:
                    found.append((path, item))
        return found

    def syntax(self, crate: str, reaches: bool = False) -> Syntax:
        def path_of(id: int) -> str:
            if item := self.resolve(crate, id):
                if reaches and item in self.paths and item not in self.reached:
                    self.reached.append(item)
                return self.paths.get(item, "Unnameable")
            summary = self.crates[crate]["paths"].get(str(id))
            return library_path(summary["path"]) if summary else "Unnameable"

        return Syntax(path_of)


def library_path(path: list[str]) -> str:
    defined = "::".join(path)
    for prefix, public in EXPORTED.items():
        if defined.startswith(f"{prefix}::"):
            return f"{public}::{path[-1]}"
    if path[0] not in ("core", "alloc", "std"):
        return f"{path[0]}::{path[-1]}"
    return path[-1] if path[-1] in PRELUDE and path[1] not in ("fmt", "io") else f"std::{path[1]}::{path[-1]}"


def call(syntax: Syntax, callee: str, function: Json, outer: list[Json]) -> Iterator[Line]:
    """A function with the same signature that calls `function`."""
    header, inputs, output = function["header"], function["sig"]["inputs"], function["sig"]["output"]
    generics, lifetimes = [*outer, function["generics"]], []
    receiver = inputs[0][1].get("borrowed_ref") if inputs and inputs[0][0] == "self" else None
    of_result = syntax
    if receiver:
        lifetimes = [] if receiver["lifetime"] else ["'this"]
        of_result = replace(syntax, elided=receiver["lifetime"] or "'this")
    types = [(of_result if at == 0 else syntax).type(of) for at, (_, of) in enumerate(inputs)]
    given = names_of(function["generics"], ("type", "const"))
    body = f"{callee}{'::' if given else ''}{angled(given)}({', '.join(f'a{at}' for at in range(len(inputs)))})"
    if header["is_unsafe"]:
        body = f"unsafe {{ {body} }}"
    kind = "const " if header["is_const"] else "async " if header["is_async"] else ""
    start = f"fn f{syntax.parameters(generics, lifetimes)}({', '.join(f'a{at}: {of}' for at, of in enumerate(types))})"
    result = f" -> {of_result.type(output)}" if output else ""
    yield Line(f"{kind}{start}{result}{syntax.where(generics)} {{ {body}{'.await' if header['is_async'] else ''} }}")
    if header["is_async"] or result.startswith(" -> impl "):
        # A multi-threaded runtime needs this of a future.
        sendable = [f"{name}: Send + Sync" for each in generics for name in names_of(each, ("type",))]
        start = re.sub(r"\bimpl ", "impl Send + Sync + ", start)
        yield Line(f"{start} -> impl Send{syntax.where(generics, sendable)} {{ {body} }}", is_guess=True)


def fields_of(release: Release, crate: str, kind: Json) -> tuple[dict[str, Json], bool]:
    """The public fields of a struct or variant by name or position, and whether it has no others."""
    if isinstance(kind, str):
        return {}, True
    [(shape, inner)] = kind.items()
    ids = inner if shape == "tuple" else inner["fields"]
    fields = [release.json(Item(crate, id)) for id in ids if id is not None]
    is_whole = None not in ids if shape == "tuple" else not inner["has_stripped_fields"]
    return {field["name"]: field["inner"]["struct_field"] for field in fields}, is_whole


def is_exhaustive(entry: Json) -> bool:
    return "non_exhaustive" not in entry["attrs"]


def may_grow(release: Release, item: Item, path: str) -> bool:
    impls = (
        release.json(Item(item.crate, id))["inner"]["impl"] for id in release.json(item)["inner"]["struct"]["impls"]
    )
    has_default = any(impl["trait"] and impl["trait"]["path"] == "Default" for impl in impls)
    return bool(REPORT.search(path) or (has_default and CONFIGURATION.search(path)))


def shape(release: Release, item: Item, path: str) -> Iterator[Line]:
    """Reads the fields of a struct, matches an enum, and makes each value that a program may make."""
    entry = release.json(item)
    [(kind, inner)] = entry["inner"].items()
    generics = [inner["generics"]]
    own = path + angled(names_of(inner["generics"]))
    syntax = replace(release.syntax(item.crate, reaches=True), self_type=own)

    def function(parameters: str, result: str, body: str) -> Line:
        return Line(f"fn f{syntax.parameters(generics)}({parameters}){result}{syntax.where(generics)} {{ {body} }}")

    forms = [(path, entry, inner.get("kind"))]
    if kind == "enum":
        variants = [release.json(Item(item.crate, id)) for id in inner["variants"]]
        forms = [(f"{path}::{one['name']}", one, one["inner"]["variant"]["kind"]) for one in variants]
        if is_exhaustive(entry) and not inner["has_stripped_variants"]:
            yield function(
                f"v: &{own}", "", f"match v {{ {' | '.join(f'{name} {{ .. }}' for name, *_ in forms)} => () }}"
            )
    for name, form, form_kind in forms:
        fields, is_whole = fields_of(release, item.crate, form_kind)
        for field, of in fields.items():
            read = f"let {name} {{ {field}: x, .. }} = v else {{ return }}; let _: *const {syntax.type(of)} = x;"
            yield function(f"v: &{own}", "", read)
        if not is_whole or not is_exhaustive(form):
            yield function(f"v: &{own}", "", f"matches!(v, {name} {{ .. }});")
        elif kind == "struct" and may_grow(release, item, name):
            yield function(f"v: {own}", f" -> {own}", f"{name} {{ ..v }}")
        else:
            values = ", ".join(f"{field}: any()" for field in fields)
            if isinstance(form_kind, str) or "tuple" in form_kind:
                literal = name if isinstance(form_kind, str) else f"{name}({', '.join('any()' for _ in fields)})"
            else:
                literal = f"{name} {{ {values} }}"
            yield function("", f" -> {own}", literal)


def implementations(release: Release, item: Item, ids: list[int]) -> Iterator[Line]:
    """Calls the methods of a type, and asks for its traits."""
    traits: dict[tuple[str, str], list[str]] = {}
    for impl in (release.json(Item(item.crate, id))["inner"]["impl"] for id in ids):
        trait = impl["trait"] and release.crates[item.crate]["paths"].get(str(impl["trait"]["id"]))
        if impl["blanket_impl"] or impl["is_negative"]:
            continue
        if impl["trait"] and (not trait or NOT_PROMISED.search("::".join(trait["path"]))):
            continue
        own = release.syntax(item.crate).type(impl["for"])
        syntax, generics = replace(release.syntax(item.crate), self_type=own), [impl["generics"]]
        members = [release.json(Item(item.crate, id)) for id in impl["items"]]
        if trait:
            bound = syntax.path(impl["trait"])
            for member in members:
                if associated := member["inner"].get("assoc_type"):
                    constraint = f"{member['name']} = {syntax.type(associated['type'])}>"
                    bound = f"{bound[:-1]}, {constraint}" if bound.endswith(">") else f"{bound}<{constraint}"
            key = (f"fn f{syntax.parameters(generics)}(v: {own})", syntax.where(generics))
            traits.setdefault(key, []).append(bound)
            continue
        for member in members:
            if function := member["inner"].get("function"):
                yield from call(syntax, f"<{own}>::{member['name']}", function, generics)
            else:
                of = syntax.type(member["inner"]["assoc_const"]["type"])
                yield Line(f"const fn f{syntax.parameters(generics)}() {{ let _: {of} = <{own}>::{member['name']}; }}")
    for (start, where), bounds in traits.items():
        yield Line(f"{start} -> impl {' + '.join(sorted(bounds))}{where} {{ v }}")


def trait_uses(release: Release, item: Item, path: str) -> Iterator[Line]:
    """Implements a trait with the methods that it requires, and once more for each that it provides."""
    trait = release.json(item)["inner"]["trait"]
    syntax = release.syntax(item.crate)
    own = path + angled(names_of(trait["generics"]))
    required: list[str] = []
    provided: list[str] = []
    for member in (release.json(Item(item.crate, id)) for id in trait["items"]):
        [(kind, inner)] = member["inner"].items()
        if kind == "function":
            inputs = [f"{'self' if name == 'self' else '_'}: {syntax.type(of)}" for name, of in inner["sig"]["inputs"]]
            result = f" -> {syntax.type(inner['sig']['output'])}" if inner["sig"]["output"] else ""
            text = f"fn {member['name']}{syntax.parameters([inner['generics']])}({', '.join(inputs)}){result}"
            text += f"{syntax.where([inner['generics']])} {{ loop {{}} }}"
            (provided if inner["has_body"] else required).append(text)
        elif kind == "assoc_const" and not inner["value"]:
            required.append(f"const {member['name']}: {syntax.type(inner['type'])} = panic!();")
        elif kind == "assoc_type":
            required.append(f"type {member['name']} = ();")
    start = f"#[derive(Debug)] struct S; impl{syntax.parameters([trait['generics']])} {own} for S"
    for members in [required, required + provided] if provided else [required]:
        yield Line(f"{start} {{ {' '.join(members)} }}")
    if trait["is_dyn_compatible"]:
        yield Line(f"fn f{syntax.parameters([trait['generics']])}(_: &dyn {own}) {{}}")


def uses(release: Release, item: Item) -> Iterator[Line]:
    [(kind, inner)] = release.json(item)["inner"].items()
    path, syntax = release.paths[item], release.syntax(item.crate)
    match kind:
        case "function":
            yield from call(syntax, path, inner, [])
        case "constant":
            yield Line(f"const C: {syntax.type(inner['type'])} = {path};")
        case "static":
            yield Line(f"fn f() {{ let _: &{syntax.type(inner['type'])} = &{path}; }}")
        case "type_alias":
            alias = path + angled(names_of(inner["generics"]))
            yield Line(
                f"fn f{syntax.parameters([inner['generics']])}(v: {alias}) -> {syntax.type(inner['type'])} {{ v }}"
            )
        case "struct" | "enum":
            yield from shape(release, item, path)
            yield from implementations(release, item, inner["impls"])
        case "trait":
            yield from trait_uses(release, item, path)


def program(release: Release) -> list[Line]:
    lines = [Line(f"use {path};") for path, _ in sorted(release.exports, key=lambda export: export[0])]
    # The list grows while fields name more types.
    for item in release.reached:
        lines += uses(release, item)
    return [replace(line, text=f"const _: () = {{ {line.text} }};") for line in dict.fromkeys(lines)]


def source_of(lines: list[Line]) -> str:
    return HEAD + "fn any<T>() -> T { loop {} }\n" + "".join(f"{line.text}\n" for line in lines)


def refused(lines: list[Line], source: Path) -> dict[Line, str]:
    """The lines that the release in `source` does not compile, each with the compiler's reason."""
    (source / "tests/api.rs").write_text(source_of(lines))
    command = ["cargo", "check", "--quiet", "--features", "quic", "--test", "api", "--message-format", "json"]
    run = subprocess.run(command, cwd=source, capture_output=True, text=True, check=False)
    first = source_of([]).count("\n") + 1
    reasons: dict[Line, str] = {}
    for message in (json.loads(line).get("message") for line in run.stdout.splitlines()):
        if message and message["level"] == "error":
            for span in message["spans"]:
                if span["is_primary"] and span["file_name"] == "tests/api.rs":
                    reasons.setdefault(lines[span["line_start"] - first], message["message"])
    if run.returncode and not reasons:
        sys.exit(f"error: the release in {source} does not compile:\n{run.stderr}")
    return reasons


def main() -> None:
    lines = program(Release(Path(sys.argv[1])))
    # The package does not look for tests by itself.
    with Path(sys.argv[2], "Cargo.toml").open("a") as manifest:
        manifest.write('\n[[test]]\nname = "api"\npath = "tests/api.rs"\n')
    # The compiler reports in phases.
    while reasons := refused(lines, Path(sys.argv[2])):
        for line, reason in reasons.items():
            if not line.is_guess:
                print(f"warning: not recorded: {reason}: {line.text}", file=sys.stderr)
        lines = [line for line in lines if line not in reasons]
    sys.stdout.write(source_of(lines))


if __name__ == "__main__":
    main()
