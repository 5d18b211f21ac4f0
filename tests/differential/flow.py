"""Reads YAML's flow style, `{name: web, ports: [80]}`, in which the cases are written. The standard library has no YAML."""

import json
import re

SPACE = re.compile(r"(?:\s+|^#.*$)*", re.M)
QUOTED = re.compile(r'"(?:[^"\\]|\\.)*"|\'[^\']*\'')
PLAIN = re.compile(r"(?:[^,:\[\]{}\n]|:(?!\s))+")
LITERAL = re.compile(r"true|false|null|-?\d+(\.\d+)?")


def parse(text):
    value, end = read(text, 0)
    assert SPACE.match(text, end).end() == len(text), f"left over: {text[end:end + 60]}"
    return value


def read(text, at):
    """Returns the value that starts at `at`, and where it ends."""
    at = SPACE.match(text, at).end()
    if text[at] in "[{":
        return read_collection(text, at)
    if quoted := QUOTED.match(text, at):
        return json.loads(quoted[0]) if text[at] == '"' else quoted[0][1:-1], quoted.end()
    plain = PLAIN.match(text, at)
    assert plain, f"no value at: {text[at:at + 60]}"
    word = plain[0].strip()
    return json.loads(word) if LITERAL.fullmatch(word) else word, plain.end()


def read_collection(text, at):
    found, close = ({}, "}") if text[at] == "{" else ([], "]")
    at = SPACE.match(text, at + 1).end()
    while text[at] != close:
        item, at = read(text, at)
        if close == "}":
            assert text[at] == ":", f"no colon at: {text[max(at - 30, 0):at + 30]}"
            found[item], at = read(text, at + 1)
        else:
            found.append(item)
        at = SPACE.match(text, at).end()
        assert text[at] in (",", close), f"no comma at: {text[max(at - 30, 0):at + 30]}"
        at = SPACE.match(text, at + (text[at] == ",")).end()
    return found, at + 1
