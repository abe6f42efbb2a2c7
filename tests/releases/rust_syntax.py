"""Writes types, bounds and generics of rustdoc's JSON as Rust source."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

Json = Any


@dataclass(frozen=True)
class Syntax:
    """The context of one signature."""

    # The path by which a program names the item with this id.
    path_of: Callable[[int], str]
    # The text that replaces `Self`, and the trait that `Self::Name` refers to.
    self_type: str = "Self"
    self_trait: str | None = None
    # The lifetime that replaces elided ones. A free function cannot elide as a method with `&self` does.
    elided: str | None = None

    def type(self, json: Json) -> str:
        [(kind, inner)] = json.items()
        match kind:
            case "primitive":
                return "!" if inner == "never" else str(inner)
            case "generic":
                return self.self_type if inner == "Self" else str(inner)
            case "resolved_path":
                return self.path(inner)
            case "tuple":
                return f"({self.types(inner)}{',' if len(inner) == 1 else ''})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "borrowed_ref":
                lifetime, target = self.lifetime(inner["lifetime"]), self.type(inner["type"])
                if " + " in target and target.startswith(("dyn ", "impl ")):
                    target = f"({target})"
                return f"&{lifetime + ' ' if lifetime else ''}{'mut ' if inner['is_mutable'] else ''}{target}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = [self.binder(one["generic_params"]) + self.path(one["trait"]) for one in inner["traits"]]
                return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
            case "function_pointer":
                inputs = [of for _, of in inner["sig"]["inputs"]]
                return f"{self.binder(inner['generic_params'])}fn{self.call(inputs, inner['sig']['output'])}"
            case "qualified_path":
                owner = self.type(inner["self_type"])
                trait = self.path(inner["trait"]) if inner["trait"] and inner["trait"]["path"] else self.self_trait
                is_parameter = "generic" in inner["self_type"] and owner == inner["self_type"]["generic"]
                prefix = owner if is_parameter or not trait else f"<{owner} as {trait}>"
                return f"{prefix}::{inner['name']}{self.arguments(inner['args'])}"
        raise ValueError(f"rustdoc has a kind of type that is not handled here: {kind}")

    def types(self, jsons: list[Json]) -> str:
        return ", ".join(map(self.type, jsons))

    def lifetime(self, name: str | None) -> str | None:
        return (self.elided or name) if name in (None, "'_") else name

    def path(self, json: Json) -> str:
        return self.path_of(json["id"]) + self.arguments(json["args"])

    def call(self, inputs: list[Json], output: Json) -> str:
        # A function type has its own elision.
        inner = replace(self, elided=None)
        return f"({inner.types(inputs)})" + (f" -> {inner.type(output)}" if output else "")

    def arguments(self, json: Json) -> str:
        if not json:
            return ""
        if "parenthesized" in json:
            return self.call(json["parenthesized"]["inputs"], json["parenthesized"]["output"])
        parts = []
        for argument in json["angle_bracketed"]["args"]:
            [(kind, inner)] = argument.items()
            if kind == "lifetime":
                parts.append(self.lifetime(inner) or inner)
            else:
                parts.append(self.type(inner) if kind == "type" else inner["expr"])
        for constraint in json["angle_bracketed"]["constraints"]:
            [(kind, inner)] = constraint["binding"].items()
            value = f" = {self.type(inner['type'])}" if kind == "equality" else f": {self.bounds(inner)}"
            parts.append(constraint["name"] + value)
        return angled(parts)

    def binder(self, parameters: list[Json]) -> str:
        return f"for{angled([one['name'] for one in parameters])} " if parameters else ""

    def bounds(self, jsons: list[Json]) -> str:
        parts = []
        for json in jsons:
            [(kind, inner)] = json.items()
            if kind == "trait_bound":
                maybe = "?" if inner["modifier"] == "maybe" else ""
                parts.append(self.binder(inner["generic_params"]) + maybe + self.path(inner["trait"]))
            elif kind == "outlives":
                parts.append(self.lifetime(inner) or inner)
            else:
                captured = [self.lifetime(name) or name for one in inner for name in one.values()]
                parts.append(f"use<{', '.join(captured)}>")
        return " + ".join(parts)

    def parameters(self, generics: list[Json], more: list[str] | None = None) -> str:
        """`<'a, T: Bound>` for all of `generics` together, with the lifetimes `more`."""
        lifetimes, others = list(more or []), []
        for parameter in (one for each in generics for one in each["params"]):
            [(kind, inner)] = parameter["kind"].items()
            name = parameter["name"]
            if kind == "lifetime":
                lifetimes.append(name + (f": {' + '.join(inner['outlives'])}" if inner["outlives"] else ""))
            elif kind == "const":
                others.append(f"const {name}: {self.type(inner['type'])}")
            elif not inner["is_synthetic"]:
                others.append(name + (f": {self.bounds(inner['bounds'])}" if inner["bounds"] else ""))
        return angled(lifetimes + others)

    def where(self, generics: list[Json], more: list[str] | None = None) -> str:
        parts = []
        for predicate in (one for each in generics for one in each["where_predicates"]):
            [(kind, inner)] = predicate.items()
            if kind == "bound_predicate":
                subject = self.binder(inner["generic_params"]) + self.type(inner["type"])
                parts.append(f"{subject}: {self.bounds(inner['bounds'])}")
            elif kind == "lifetime_predicate":
                parts.append(f"{inner['lifetime']}: {' + '.join(inner['outlives'])}")
        parts += more or []
        return f" where {', '.join(parts)}" if parts else ""


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def names_of(generics: Json, kinds: tuple[str, ...] = ("lifetime", "type", "const")) -> list[str]:
    """The parameters that a caller may give."""
    return [
        one["name"]
        for one in generics["params"]
        for kind, inner in one["kind"].items()
        if kind in kinds and not inner.get("is_synthetic")
    ]
