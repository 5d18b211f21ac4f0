#!/usr/bin/env python3
"""Writes the two tables that depend on upstream's Go types, which the OpenAPI schema does not describe.

    src/object/schema/go_types.py KUBECTL KUBE-APISERVER

Run it after generate.py. The types come from the reflection data of upstream's own binaries for linux/amd64. The first
binary that has a type wins, so an older kube-apiserver can supply the few that kubectl lacks.

schema/zeros.json.gz says how Go's JSON encoder treats zero values: definition -> {field: `omitted` or `written`}.
A field that is not listed is a pointer, list or map that may be absent.

protobuf/numbers.json.gz has the protobuf field numbers: message -> [[number, name, type], ...].

- A type is `string`, `bytes`, `bool`, `int`, `double` or the name of a message. `[]TYPE` is repeated, and `{}TYPE` is a
  map from strings.
- `TYPE!` keeps a zero value, because Go has a pointer there or always writes the field.
- The name is empty for an inlined message, and `*` for the only field of a wrapper message.
"""

import gzip
import json
import re
import struct
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).parent
# Values of Go's reflect.Kind.
BOOL, UINT8, FLOAT64, MAP, POINTER, SLICE, STRING, STRUCT = 1, 8, 14, 21, 22, 23, 24, 25
SCALARS = {BOOL: "bool", FLOAT64: "double", STRING: "string"} | dict.fromkeys(range(2, 12), "int")
# Sizes of abi.Type, abi.StructType and abi.UncommonType, and the flag for a type that has the last.
TYPE_BYTES, STRUCT_BYTES, UNCOMMON_BYTES, HAS_UNCOMMON = 48, 80, 16, 1
# Messages with a decoder of their own in protobuf/values.rs.
SPECIAL = {
    "Time", "MicroTime", "Quantity", "IntOrString", "FieldsV1", "RawExtension", "JSON",
    "JSONSchemaPropsOrArray", "JSONSchemaPropsOrBool", "JSONSchemaPropsOrStringArray",
}


@dataclass(frozen=True)
class Type:
    """A runtime type in the read-only data of a Go binary."""

    data: bytes
    base: int
    at: int

    def read(self, layout: str, at: int) -> int:
        return struct.unpack_from("<" + layout, self.data, at)[0]

    def follow(self, at: int) -> "Type":
        return Type(self.data, self.base, self.read("Q", at) - self.base)

    def texts(self, at: int) -> list[str]:
        """Decodes an abi.Name: the name and, if there is one, the struct tag."""
        found, count, at = [], 1 + bool(self.data[at] & 2), at + 1
        for _ in range(count):
            length, at = self.data[at], at + 1
            if length & 128:
                length, at = length & 127 | self.data[at] << 7, at + 1
            found.append(self.data[at : at + length].decode())
            at += length
        return found

    @property
    def kind(self) -> int:
        return self.data[self.at + 23] & 31

    @property
    def element(self) -> "Type":
        return self.follow(self.at + TYPE_BYTES + 8 * (self.kind == MAP))

    @property
    def is_named(self) -> bool:
        return bool(self.data[self.at + 20] & HAS_UNCOMMON)

    @property
    def name(self) -> str:
        """The OpenAPI name of a named struct or slice, such as `io.k8s.api.core.v1.Pod`."""
        package = self.texts(self.read("i", self.at + (STRUCT_BYTES if self.kind == STRUCT else TYPE_BYTES + 8)))[0]
        short = self.texts(self.read("i", self.at + 40))[0].rsplit(".", 1)[-1]
        return ".".join([package.replace("k8s.io/", "io.k8s.").replace("/", "."), short])

    def fields(self) -> Iterator[tuple["Type", dict[str, list[str]]]]:
        """Yields the type and the parsed tag of each field of a struct."""
        first = self.follow(self.at + 56).at
        for at in range(first, first + 24 * self.read("Q", self.at + 64), 24):
            tag = "".join(self.texts(self.follow(at).at)[1:])
            yield self.follow(at + 8), {key: value.split(",") for key, value in re.findall(r'(\w+):"(.*?)"', tag)}


def type_section(binary: bytes) -> tuple[bytes, int]:
    """Returns the ELF section that holds the types, and its address."""
    (table,), (size, count, names) = struct.unpack_from("<Q", binary, 40), struct.unpack_from("<3H", binary, 58)
    sections = [struct.unpack_from("<I12x3Q", binary, table + size * index) for index in range(count)]
    # A position-independent binary has the first.
    for wanted in (b".data.rel.ro\0", b".rodata\0"):
        for name, address, offset, length in sections:
            if binary.startswith(wanted, sections[names][2] + name):
                return binary[offset : offset + length], address
    sys.exit("the binary has no read-only data")


def structs(path: str) -> dict[str, Type]:
    """Finds the named structs of a binary. Their fields directly follow them, which identifies them."""
    data, base = type_section(Path(path).read_bytes())
    words = memoryview(data)[: len(data) // 8 * 8].cast("Q")
    starts = (8 * index - 56 for index, word in enumerate(words) if word == base + 8 * index - 56 + STRUCT_BYTES + UNCOMMON_BYTES)
    types = (Type(data, base, at) for at in starts)
    return {found.name: found for found in types if found.kind == STRUCT and found.is_named}


def zeros(struct_type: Type) -> dict[str, str]:
    found = {}
    for field, tags in struct_type.fields():
        name, *options = tags.get("json", ["-"])
        if name == "":
            found |= zeros(field)
        elif "omitzero" in options or name == "-":
            continue
        elif field.kind == STRUCT or "omitempty" not in options:
            found[name] = "written" if field.kind != POINTER else "null"
        elif field.kind in SCALARS or (field.kind == SLICE and field.element.kind == UINT8):
            found[name] = "omitted"
    return found


def add_message(table: dict[str, list], struct_type: Type) -> str:
    """Adds a struct and the messages in it to the table, and returns its name."""
    name = struct_type.name
    if name not in table and name.rsplit(".", 1)[1] not in SPECIAL:
        table[name] = rows = []
        for field, tags in struct_type.fields():
            if len(tags.get("protobuf", [])) > 1:
                json_name, *options = tags["json"]
                kind = wire_type(table, field)
                keeps_zero = kind in SCALARS.values() and (field.kind == POINTER or "omitempty" not in options)
                rows.append([int(tags["protobuf"][1]), json_name, kind + "!" * keeps_zero])
        rows.sort()
    return name


def wire_type(table: dict[str, list], field: Type) -> str:
    if field.kind == POINTER:
        return wire_type(table, field.element)
    if field.kind == SLICE:
        return "bytes" if field.element.kind == UINT8 else "[]" + wire_type(table, field.element)
    if field.kind == MAP:
        value = wire_type(table, field.element)
        if value.startswith("[]"):
            # Protobuf has no map of lists, so upstream wraps the list in a message.
            table[field.element.name] = [[1, "*", value]]
            value = field.element.name
        return "{}" + value
    return add_message(table, field) if field.kind == STRUCT else SCALARS[field.kind]


def write(path: Path, table: dict) -> None:
    lines = [f"{json.dumps(name)}:{json.dumps(row, separators=(',', ':'), sort_keys=True)}" for name, row in sorted(table.items())]
    path.write_bytes(gzip.compress(("{\n" + ",\n".join(lines) + "\n}\n").encode(), 9, mtime=0))
    print(f"{path.name}: {len(table)} types, {path.stat().st_size} bytes")


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(f"usage: {sys.argv[0]} KUBECTL KUBE-APISERVER")
    types: dict[str, Type] = {}
    for path in sys.argv[1:]:
        types = structs(path) | types
    schema = json.loads(gzip.decompress((HERE / "kubernetes.json.gz").read_bytes()))
    wanted = [name for name, definition in schema.items() if "properties" in definition]
    if missing := [name for name in wanted if name not in types]:
        sys.exit(f"no binary has {', '.join(missing)}")
    messages: dict[str, list] = {}
    for name in wanted:
        add_message(messages, types[name])
    write(HERE.parent / "protobuf/numbers.json.gz", messages)
    write(HERE / "zeros.json.gz", {name: found for name in wanted if (found := zeros(types[name]))})


if __name__ == "__main__":
    main()
