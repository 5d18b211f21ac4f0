"""Reduces a response to what both servers should agree on, and classifies the difference between two such answers."""

import json
import re

# The longest message that is kept. Upstream prints whole objects in some.
MAX_MESSAGE = 240
ABSENT = "<absent>"
CLASSES = {
    "A": "refused what upstream accepts",
    "B": "accepted what upstream refuses",
    "C": "another value, code or reason",
    "D-causes": "the same refusal, with causes of other fields or types",
    "D-warnings": "other warnings",
    "D-wording": "the same refusal in other words",
}
# What a server chooses. The cases' own times are before 2020, and their own UIDs are no UUIDs.
ASSIGNED = [(re.compile(pattern), mask) for pattern, mask in [
    (r"\b20[2-9]\d-\d\d-\d\dT\d\d:\d\d:\d\dZ", "<time>"),
    (r"\b20[2-9]\d-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", "<microtime>"),
    (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "<uid>"),
    (r"\b10\.96\.\d+\.\d+\b(?!/)", "<clusterIP>"),
    (r"(kube-api-access-|generated-)[a-z0-9]{5}\b", r"\1<random>"),
    (r'"(resourceVersion|continue|token)": "[^"]+"', r'"\1": "<set>"'),
    (r'"(nodePort|healthCheckNodePort)": 3\d{4}\b', r'"\1": "<port>"'),
]]
VERSION_IN_TEXT = re.compile(r'(resourceVersion\\":\\"|in record \()\d+')


def masked(value):
    text = json.dumps(value)
    for pattern, mask in ASSIGNED:
        text = pattern.sub(mask, text)
    return json.loads(text)


def leaves(value, path="", found=None):
    """The scalars and empty collections of a value, by path."""
    found = {} if found is None else found
    if isinstance(value, dict) and value:
        for key, item in value.items():
            leaves(item, f"{path}.{key.removeprefix('.') or key}", found)
    elif isinstance(value, list) and value:
        for index, item in enumerate(value):
            leaves(item, f"{path}[{index}]", found)
    else:
        found[path] = value
    return found


def changes(old, new, path="", found=None):
    """What turns one value into another, by path."""
    found = {} if found is None else found
    if isinstance(old, dict) and isinstance(new, dict):
        for key in sorted(old.keys() | new.keys()):
            changes(old.get(key, ABSENT), new.get(key, ABSENT), f"{path}.{key}", found)
    elif isinstance(old, list) and isinstance(new, list) and old and new:
        for index, (before, after) in enumerate(zip(old, new, strict=False)):
            changes(before, after, f"{path}[{index}]", found)
        for index in range(min(len(old), len(new)), max(len(old), len(new))):
            found[f"{path}[{index}]"] = new[index] if index < len(new) else ABSENT
    elif old != new or isinstance(old, bool) != isinstance(new, bool):
        found[path] = new
    return found


def shortened(message):
    return VERSION_IN_TEXT.sub(r"\1<set>", masked(str(message).split("\n")[0]))[:MAX_MESSAGE]


def answer(response, value, usual_warnings=()):
    """The answer to record. `value` is what is to be compared of a success."""
    found = {"code": response.code}
    if warnings := sorted(shortened(text.removeprefix("299 - ")) for text in response.warnings if text not in usual_warnings):
        found["warnings"] = warnings
    if succeeded(found):
        return found | ({"value": value} if value not in (None, {}) else {})
    found["reason"] = response.at("reason", default="")
    # Skein adds its typed cause to a 403. Everything else in the answer has to be upstream's.
    causes = [cause for cause in response.at("details", "causes") or [] if (response.code, cause.get("reason")) != (403, "skein.dev/cause")]
    if causes:
        rows = {(shortened(cause.get("field", "")), cause.get("reason", ""), shortened(cause.get("message", ""))) for cause in causes}
        return found | {"causes": sorted(map(list, rows))}
    return found | {"message": shortened(response.at("message", default=response.body))}


def succeeded(found):
    return 200 <= found["code"] < 300


def refusal(found):
    causes = "; ".join(f"{field}: {message}" for field, _, message in found.get("causes", []))
    return f"{found['code']} {causes or found.get('message', '')}".strip()


def classify(theirs, ours):
    """Returns the class of the difference and a line that describes it, or None if there is none."""
    if theirs == ours:
        return None
    sides = f"upstream {refusal(theirs)} | skein {refusal(ours)}"
    if succeeded(theirs) != succeeded(ours):
        return "A" if succeeded(theirs) else "B", sides
    if (theirs["code"], theirs.get("reason")) != (ours["code"], ours.get("reason")):
        return "C", f"{sides} | reasons {theirs.get('reason')} and {ours.get('reason')}"
    if fields := list(value_differences(theirs.get("value", {}), ours.get("value", {}))):
        return "C", " ;; ".join(fields)
    if {(field, kind) for field, kind, _ in theirs.get("causes", [])} != {(field, kind) for field, kind, _ in ours.get("causes", [])}:
        return "D-causes", only_in_one(theirs, ours, "causes")
    if theirs.get("warnings") != ours.get("warnings"):
        return "D-warnings", only_in_one(theirs, ours, "warnings")
    if succeeded(theirs):
        return None
    return "D-wording", only_in_one(theirs, ours, "causes") if "causes" in theirs else sides


def value_differences(theirs, ours):
    theirs, ours = leaves(theirs), leaves(ours)
    for path in sorted(theirs.keys() | ours.keys()):
        left, right = (json.dumps(side[path]) if path in side else "-" for side in (theirs, ours))
        if left != right and (path or "{}" not in (left, right)):
            yield f"{path.lstrip('.')}: upstream {left[:160]}, skein {right[:160]}"


def only_in_one(theirs, ours, key):
    def only(one, other):
        rows = [row for row in one.get(key, []) if row not in other.get(key, [])]
        return "; ".join(row if isinstance(row, str) else f"{row[0]}: {row[2]}" for row in rows) or one.get("message", "-")

    return f"upstream {only(theirs, ours)} | skein {only(ours, theirs)}"
