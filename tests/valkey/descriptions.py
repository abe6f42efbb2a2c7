"""Compares how a node and Valkey 9.1 describe each command that both have, in RESP2 and RESP3.

Clients route by COMMAND INFO and COMMAND GETKEYS, and the rules of users mean what ACL CAT and the flags of keys say.
Each difference needs a reason in EXCEPTIONS, and each exception there needs a difference.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from run import Client, Reply

# The commands, the aspect in which they differ, and why.
EXCEPTIONS = [
    (
        "auth hello monitor client|tracking subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe",
        "flag no_multi",
        "a node refuses them in a transaction",
    ),
    ("replicaof slaveof", "flag loading", "REPLICAOF NO ONE must be able to end a copy that does not complete"),
    (
        "function|load function|delete function|restore",
        "tips",
        "one node changes the libraries of all, so a client need not ask the others",
    ),
    ("georadius georadiusbymember", "keys", "of several targets only the last is written, so only that is a key"),
    ("pfmerge", "keys", "without a source, Valkey overlooks the target"),
    ("pfmerge", "rights", "without a source, Valkey lets every user write the target"),
    ("set delifeq", "rights", "a condition on the value tells whether a guess is right, so it needs the right to read"),
    ("hgetex pfdebug", "rights", "they change their key, so they need the right to write"),
]
PARTS = ["name", "arity", "flags", "first key", "last key", "step", "categories", "tips", "key specs"]
# Lines whose keys, or the flags of whose keys, depend on words.
LINES = """
set a b get; set a get; set a b ex 5 GET; set a b nx; set a b ifeq c; set a b ifeq c get
bitfield a get u4 0; bitfield a overflow sat get u4 0; bitfield a get u4 0 set u4 0 1; bitfield a incrby u4 0 1
sort a; sort a store b; sort a store b store c; sort a limit 0 1 desc store b; sort a by store; sort_ro a alpha
georadius a 0 0 1 km store b; georadius a 0 0 1 km asc storedist b; georadius a 0 0 1 km store b storedist c
georadiusbymember a m 1 km store b; georadiusbymember a store 1 km; georadiusbymember a m 1 km store b storedist c
xread streams a 0; xread count 1 block 0 streams a b 0 0; xread streams streams 0
xreadgroup group g c streams a >; xreadgroup group streams streams noack streams a b > >
eval s 0; eval s 0 a; eval_ro s 1 a b; evalsha s 3 a; fcall f -1; fcall_ro f x a
zunionstore a 0 b; zunion 2 a b weights 1 2; zunion 3 a b; lmpop 2 a b left; blmpop 0 1 a left count 2
msetex 2 a 1 b 2 ex 5; copy a b db 1 replace
"""
USERS = {"reads": "%R~*", "writes": "%W~*", "keyless": "resetkeys"}

# A command, an aspect, and what the node and Valkey say.
Finding = tuple[str, str, object, object]


def descriptions(client: "Client") -> dict[str, "Reply"]:
    commands = client.call("COMMAND").items
    return {it.items[0].text: it for command in commands for it in (command, *command.items[9].items)}


def without_notes(specs: "Reply") -> "Reply":
    """Key specs without their prose, which is their first field."""
    bare = (spec._replace(items=spec.items[2:]) if spec.items[0].text == "notes" else spec for spec in specs.items)
    return specs._replace(items=tuple(bare))


def parts(name: str, ours: "Reply", theirs: "Reply") -> Iterator[Finding]:
    for part, mine, other in zip(PARTS, ours.items, theirs.items, strict=False):
        if part == "flags":
            for flag in set(mine.items) ^ set(other.items):
                yield name, f"flag {flag.text}", flag in mine.items, flag in other.items
            shared = set(mine.items) & set(other.items)
            here, there = ((it.kind, [flag for flag in it.items if flag in shared]) for it in (mine, other))
            yield name, part, here, there
        else:
            yield name, part, mine, without_notes(other) if part == "key specs" else other
    yield name, "subcommands", ours.items[9].kind, theirs.items[9].kind


def lines(known: dict[str, "Reply"]) -> Iterator[tuple[str, list[str]]]:
    """For each command the shortest line and some longer ones. Each argument is its place, so it may count keys."""
    for name, description in known.items():
        arity, words = int(description.items[1].text), name.split("|")
        if not description.items[9].items:
            for length in range(abs(arity), abs(arity) + (5 if arity < 0 else 1)):
                yield name, words + [str(place) for place in range(len(words), length)]
    for line in LINES.strip().replace("\n", ";").split(";"):
        yield line.split()[0], line.split()


def findings(node: "Client", valkey: "Client") -> Iterator[Finding]:
    def both(*words: str) -> tuple["Reply", "Reply"]:
        return node.call(*words), valkey.call(*words)

    ours, theirs = descriptions(node), descriptions(valkey)
    shared = {name: ours[name] for name in ours if name in theirs}
    yield "all", "number", len(shared) > 350, True
    for name in shared:
        yield from parts(name, ours[name], theirs[name])
        yield name, "info", node.call("COMMAND", "INFO", name).items, (ours[name],)
    # This Valkey has no modules, so it lacks their categories.
    here, there = both("ACL", "CAT")
    yield "all", "categories", list(here.leaves()), [*there.leaves(), "search", "json", "bloom"]
    for category in valkey.call("ACL", "CAT").leaves():
        mine, other = (set(names.leaves()) for names in both("ACL", "CAT", category))
        yield from ((name, f"@{category}", name in mine, name in other) for name in shared)
    for user, keys in USERS.items():
        both("ACL", "SETUSER", user, "reset", "+@all", "&*", keys)
    for name, line in lines(shared):
        for question in "GETKEYS", "GETKEYSANDFLAGS":
            here, there = both("COMMAND", question, *line)
            yield name, "keys", f"{line}: {here}", f"{line}: {there}"
        for user in USERS:
            here, there = both("ACL", "DRYRUN", user, *line)
            yield name, "rights", (user, line, here.text == "OK"), (user, line, there.text == "OK")


def agree(node: "Client", valkey: "Client") -> bool:
    """Prints each difference without a reason, and each reason without a difference."""
    excepted = {(name, aspect) for names, aspect, _ in EXCEPTIONS for name in names.split()}
    faults = []
    for protocol in "2", "3":
        for client in node, valkey:
            client.call("HELLO", protocol)
        found = {finding[:2]: finding[2:] for finding in findings(node, valkey) if finding[2] != finding[3]}
        for (name, aspect), (ours, theirs) in found.items():
            if (name, aspect) not in excepted:
                faults.append(f"RESP{protocol}, {name}: {aspect}\n  node   {ours!s:.400}\n  Valkey {theirs!s:.400}")
        faults += [f"RESP{protocol}, {name}: {aspect} needs no exception" for name, aspect in excepted - set(found)]
    print(*faults, f"valkey: {len(faults)} faults in the descriptions of commands", sep="\n")
    return not faults
