#!/usr/bin/env python3
"""Sends the same requests to upstream's kube-apiserver and to the first node of a testnet, and prints the differences.

    tests/differential/compare.py [PATTERN]                     against the recorded answers
    tests/differential/compare.py --upstream DIR [PATTERN]      against the server of `testnet/upstream up DIR`
    tests/differential/compare.py --upstream DIR --record       records upstream's answers again, and asks no testnet

PATTERN is a regular expression for an area, a kind or a scenario: `workloads`, `/Service$`, `json_patch`.
"""

import argparse
import collections
import gzip
import importlib
import json
import re
from dataclasses import dataclass
from pathlib import Path

import differences
import kinds
import schema
import servers
from answers import CLASSES, classify, succeeded
from mutants import REMOVE, Mutant
from session import SCENARIOS, Session

HERE = Path(__file__).parent
RECORDING = HERE / "upstream.json.gz"
# The seed of the recording in the repository, and the factor on the shares of mutants in kinds.py.
SEED, SHARE = 1, 1

for module in sorted((HERE / "scenarios").glob("*.py")):
    importlib.import_module(f"scenarios.{module.stem}")


@dataclass
class Difference:
    area: str
    # The group and the name of the case.
    case: str
    category: str
    detail: str
    request: object

    def __str__(self):
        return f"{self.category} {self.case}\n    {self.detail[:700]}"

    def sent(self):
        if isinstance(self.request, Mutant):
            return "removed" if self.request.value is REMOVE else json.dumps(self.request.value)
        return self.request if isinstance(self.request, str) else " ".join(
            part if isinstance(part, str) else json.dumps(part, default=repr) for part in self.request if part is not None)


def sessions(server, plan, pattern=""):
    """Runs each group of cases that matches, and yields its session. `plan` has the schema, the seed and the share."""
    groups = [(kinds.area(kind), kind, None) for kind in kinds.bases()]
    groups += [(area, function.__name__, function) for area, function in SCENARIOS]
    for area, group, function in groups:
        if re.search(pattern, group) or re.fullmatch(pattern, area):
            with Session(server, group, area) as session:
                if function:
                    function(session)
                else:
                    kinds.KindRun(session, group, plan["schema"], plan["seed"], plan["share"]).run()
            yield session


def record(directory, seed, share, pattern=""):
    """Asks upstream."""
    server = servers.upstream(directory)
    # Skein comes with this class.
    default = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    server.ask("POST", "/apis/storage.k8s.io/v1/storageclasses", {"metadata": default, "provisioner": "local.skein.dev"})
    outline = schema.fetch(server, {kind.rsplit("/", 1)[0] for kind in kinds.bases()})
    plan = {"version": server.ask("GET", "/version").at("gitVersion"), "seed": seed, "share": share, "schema": outline}
    return plan | {"answers": {session.group: session.answers for session in sessions(server, plan, pattern)}}


def save(recording, file):
    Path(file).write_bytes(gzip.compress(json.dumps(recording, sort_keys=True, separators=(",", ":")).encode(), mtime=0))


def load(file=RECORDING):
    return json.loads(gzip.decompress(Path(file).read_bytes()))


class Comparison:
    """Skein's answers against a recording."""

    def __init__(self, recording, pattern=""):
        self.differences, self.cases, self.invalid = [], 0, 0
        # Cases that upstream was not asked: the recording is older than they are.
        self.unrecorded = []
        for session in sessions(servers.skein(), recording, pattern):
            recorded = recording["answers"].get(session.group, {})
            self.unrecorded += [f"{session.group} {name}" for name in session.answers if name not in recorded]
            for name, theirs in recorded.items():
                # Of a kind's mutants fewer may be sent than were recorded.
                if name in session.answers or session.group not in kinds.bases():
                    self.add(session, name, theirs)
        self.unlisted = [found for found in self.differences if not differences.listed(found, differences.INTENDED + differences.GAPS)]
        self.unintended = [found for found in self.differences if not differences.listed(found, differences.INTENDED)]

    def add(self, session, name, theirs):
        self.cases += 1
        self.invalid += not succeeded(theirs)
        if found := classify(theirs, session.answers.get(name, {"code": 0, "message": "the scenario did not get this far"})):
            area, request = session.requests.get(name, (session.area, ""))
            self.differences.append(Difference(area, f"{session.group} {name}", *found, request))

    def summary(self):
        counts = collections.Counter(found.category for found in self.unintended)
        classes = ", ".join(f"{category} {counts[category]}" for category in CLASSES)
        intended = len(self.differences) - len(self.unintended)
        return (f"{self.cases} requests, {self.invalid} of them invalid: {self.cases - len(self.differences)} the same, "
                f"{intended} intended differences, {classes}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pattern", nargs="?", default="")
    parser.add_argument("--upstream", metavar="DIR")
    parser.add_argument("--record", action="store_true")
    parser.add_argument("--recording", default=RECORDING, metavar="FILE")
    parser.add_argument("--seed", type=int, default=SEED)
    parser.add_argument("--share", type=float, help="of the usual number of mutants; above 1 only with --upstream")
    parser.add_argument("--classes", default="ABCD", help="the classes to print")
    parser.add_argument("--requests", action="store_true", help="also print what was sent")
    options = parser.parse_args()
    if options.record and (options.pattern or not options.upstream):
        parser.error("--record needs --upstream, and takes no pattern")
    recording = record(options.upstream, options.seed, options.share or SHARE, options.pattern) if options.upstream else load(options.recording)
    if options.record:
        return save(recording, options.recording)
    comparison = Comparison(recording | {"share": min(options.share or recording["share"], recording["share"])}, options.pattern)
    for found in sorted(comparison.unintended, key=lambda found: found.category):
        if found.category[0] in options.classes:
            print(found, *([f"\n    sent {found.sent()}"] if options.requests else []))
    print(comparison.summary())


if __name__ == "__main__":
    main()
