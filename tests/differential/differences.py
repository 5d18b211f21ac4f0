#!/usr/bin/env python3
"""The differences from upstream that are intended, and the known gaps. Run it to copy both lists into docs/differences.md."""

import re
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Entry:
    what: str
    why: str
    # Regular expressions, any of which is found in `CLASS CASE :: DETAIL` as compare.py prints those. A different value is
    # listed only if each of its differing fields is.
    patterns: tuple


def intended(what, why, *patterns):
    return Entry(what, why, patterns)


def gap(what, *patterns):
    return Entry(what, "", patterns)


INTENDED = [
]

GAPS = [
]

# How many requests of the recording may differ in each class of D, beyond the intended differences.
BOUNDS = {"D-causes": 0, "D-warnings": 0, "D-wording": 0}


def parts(found):
    details = [found.detail] if found.detail.startswith("upstream ") else found.detail.split(" ;; ")
    return [f"{found.category} {found.case} :: {detail}" for detail in details]


def matching(found, entries):
    """For each part of a difference, the entry that lists it or None."""
    return [next((entry for entry in entries if any(re.search(pattern, part) for pattern in entry.patterns)), None) for part in parts(found)]


def listed(found, entries):
    return all(matching(found, entries))


def filled_in(page):
    """The page with the lists under its two headings."""
    lists = {
        "| difference | reason |\n|---|---|\n": "".join(f"| {entry.what} | {entry.why} |\n" for entry in INTENDED),
        "| gap |\n|---|\n": "".join(f"| {entry.what} |\n" for entry in GAPS),
    }
    for header, rows in lists.items():
        before, after = page.split(header)
        page = before + header + rows + re.sub(r"\A(\|.*\n)*", "", after)
    return page


if __name__ == "__main__":
    file = Path(__file__).resolve().parents[2] / "docs/differences.md"
    file.write_text(filled_in(file.read_text()))
