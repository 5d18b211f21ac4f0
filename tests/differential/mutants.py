"""Mutants: a valid object with one field changed, for every field that the schema reaches."""

import copy
import hashlib
from dataclasses import dataclass

REMOVE = object()
TIME = "2001-02-03T04:05:06Z"
# Values by type, each with a label and the share of fields that get it in a full run.
VALUES = {
    "string": [
        ("empty", "", 1), ("bad", "Bad Value!", 1), ("other", "other", .7), ("long", "a" * 254, .6), ("64", "a" * 64, .4),
        ("dotted", "a.example.com", .3), ("qualified", "example.com/a", .3), ("parent", "../a", .3), ("absolute", "/a", .3),
        ("upper", "Abc", .3), ("digits", "123", .2), ("star", "*", .3), ("padded", " a ", .2), ("number", 7, .04),
    ],
    "integer": [
        ("zero", 0, 1), ("negative", -1, 1), ("one", 1, .5), ("101", 101, .5), ("70000", 70000, .6), ("max32", 2**31 - 1, .6),
        ("over32", 2**31, .4), ("fraction", 1.5, .06), ("string", "1", .06),
    ],
    "number": [("zero", 0, 1), ("negative", -1.5, 1), ("string", "1", .2)],
    "boolean": [("true", True, 1), ("false", False, 1), ("string", "true", .06)],
    "int-or-string": [
        ("zero", 0, 1), ("negative", -1, 1), ("70000", 70000, 1), ("empty", "", 1), ("0%", "0%", .6), ("50%", "50%", .6),
        ("150%", "150%", .6), ("name", "http", 1), ("bad", "Bad Value!", 1), ("digits", "80", .6), ("boolean", True, .2),
    ],
    "quantity": [
        ("zero", "0", 1), ("negative", "-1", 1), ("fraction", "1.5", 1), ("milli", "2500m", .6), ("exponent", "1e3", .4),
        ("binary", "1024Mi", .6), ("tiny", "0.0001", .5), ("huge", "9Ei", .4), ("bad", "lots", .4), ("number", 5, .4), ("empty", "", .4),
    ],
    "time": [("time", TIME, .6), ("offset", "2001-02-03T04:05:06.5+02:00", .3), ("bad", "yesterday", .3), ("empty", "", .3)],
    "microtime": [("time", "2001-02-03T04:05:06.000007Z", 1), ("seconds", TIME, 1), ("bad", "yesterday", 1)],
    "bytes": [("empty", "", 1), ("newline", "Cg==", 1), ("bad", "!!", 1)],
    "any": [("object", {"a": 1}, 1), ("string", "a", 1), ("empty", {}, 1), ("true", True, .5), ("list", [], .5)],
}
SIMPLEST = {
    "string": "a", "integer": 1, "number": 1, "boolean": True, "int-or-string": 80, "quantity": "1", "time": TIME,
    "microtime": "2001-02-03T04:05:06.000007Z", "bytes": "YQ==", "any": {},
}


@dataclass
class Mutant:
    # The index of the base.
    base: int
    path: tuple
    label: str
    value: object
    share: float
    # The values for the ancestors of `path`, should they be absent.
    fillers: tuple

    def name(self):
        return "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in self.path)[1:] + f"={self.label}"

    def applied_to(self, original):
        """A changed copy that shares with the original what is off the path."""
        root = parent = copy.copy(original)
        for step, filler in zip(self.path[:-1], self.fillers, strict=True):
            child = copy.copy(child_of(parent, step) or filler)
            put(parent, step, child)
            parent = child
        put(parent, self.path[-1], self.value)
        return root


def child_of(parent, step):
    if isinstance(parent, list):
        return parent[step] if step < len(parent) else None
    return parent.get(step) if isinstance(parent, dict) else None


def put(parent, step, value):
    if isinstance(parent, list):
        parent[step:step + 1] = [] if value is REMOVE else [value]
    elif value is REMOVE:
        parent.pop(step, None)
    else:
        parent[step] = value


def chance(*words):
    """A number from 0 to 1 that depends on the words alone, and on no version of Python."""
    return int.from_bytes(hashlib.sha256(repr(words).encode()).digest()[:6]) / 2**48


class Mutator:
    """Walks a type. Each field is mutated in a base that has it, or else in one that has its nearest ancestor."""

    def __init__(self, types, seed):
        self.types, self.seed = types, seed

    def mutants(self, struct, bases):
        places = [(index, (), base) for index, base in enumerate(bases)]
        return self.below(struct, places, (), (struct,), 1)

    def below(self, kind, places, fillers, stack, share):
        for child_kind, children in self.children(kind, places):
            present = [place for place in children if place[2] is not None]
            if not present and child_kind in stack:
                continue
            chosen = present or children
            base, path, value = chosen[int(chance(self.seed, chosen[0][1]) * len(chosen))]
            for label, new, weight in self.values(child_kind, value):
                if new is REMOVE or new is None or new != value:
                    yield Mutant(base, path, label, new, share * weight, fillers)
            inner = (*stack, child_kind) if self.is_struct(child_kind) else stack
            if inner.count(child_kind) <= 2:
                fading = .6 if self.is_struct(child_kind) and not present else 1
                yield from self.below(child_kind, chosen, (*fillers, self.simplest(child_kind)), inner, share * fading)

    def is_struct(self, kind):
        return isinstance(kind, str) and kind in self.types

    def children(self, kind, places):
        """The type of each child, with its places: (base, path, value)."""
        if self.is_struct(kind):
            for field, child in sorted(self.types[kind]["fields"].items()):
                yield child, [(base, (*path, field), child_of(value, field)) for base, path, value in places]
        elif kind[0] == "list":
            yield kind[1], [(base, (*path, at), item) for base, path, value in places for at, item in enumerate(value or [None])]
        elif kind[0] == "map":
            yield kind[1], [(base, (*path, key), item) for base, path, value in places for key, item in (value or {"a": None}).items()]

    def simplest(self, kind):
        """A value with the required fields alone."""
        if self.is_struct(kind):
            struct = self.types[kind]
            return {field: self.simplest(struct["fields"][field]) for field in struct["required"]}
        if isinstance(kind, str):
            return SIMPLEST.get(kind, {})
        return kind[1] if kind[0] == "enum" else [self.simplest(kind[1])] if kind[0] == "list" else {"a": self.simplest(kind[1])}

    def values(self, kind, value):
        yield "null", None, .03 if value is None else .12
        if value is not None:
            yield "absent", REMOVE, 1
        if self.is_struct(kind):
            yield from [("empty", {}, 1), ("unknown", (value or {}) | {"bogus": 1}, .05), ("list", [], .03)]
            if simplest := self.simplest(kind):
                yield "simplest", simplest, 1
        elif isinstance(kind, str):
            yield from VALUES.get(kind, [])
        elif kind[0] == "enum":
            yield from [("empty", "", 1), ("bad", "Bogus", 1), *((f"'{option}'", option, 1) for option in kind[1:] if option)]
        elif kind[0] == "list":
            items = value or self.simplest(kind)
            yield from [("empty", [], 1), ("twice", [*items, items[0]], 1), ("reversed", items[::-1], .3), ("object", {}, .03)]
            if kind[1] == "string":
                yield "many", [f"{items[0]}{number}" for number in range(70)], .3
        else:
            item = self.simplest(kind[1])
            yield "empty", {}, 1
            for label, key in [("bad-key", "Bad Key!"), ("empty-key", ""), ("plain-key", "other"), ("qualified-key", "example.com/b")]:
                yield label, (value or {}) | {key: item}, 1
