"""The test groups, and the jobs of each."""

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from job import ROOT, Format, Job

# Rust integration tests: the group, which is also the name of the test target, and whether it runs in real time.
INTEGRATION = {
    "sim": False, "models": False, "hostile": False, "scenarios": False, "formats": False, "imports": False,
    "api": True, "contract": True, "traffic": True,
}
# End-to-end modules by group, the longest first so that the testnets finish together.
END_TO_END = {
    "kubectl": ["kubectl/kubectl", "e2e/workloads"],
    "clients": ["clients/clients"],
    "compose": [
        "e2e/compose", "e2e/container_options", "e2e/compose_networks", "e2e/images", "e2e/image_push", "e2e/compose_adopt",
        "e2e/compose_routes",
    ],
    "differential": ["differential/replay", "nginx/nginx"],
    "e2e": [
        "e2e/three_nodes", "e2e/one_node", "e2e/traffic", "e2e/volumes", "e2e/pods", "e2e/hosts", "e2e/access", "e2e/ui",
        "e2e/certificates", "e2e/sites", "e2e/sites_paths", "e2e/zones", "e2e/publishing", "e2e/costs",
        "e2e/rollback", "e2e/fencing", "e2e/volume_faults", "e2e/trash", "e2e/examples", "e2e/k3s",
        "e2e/backup", "e2e/scheduled_backups", "e2e/restore", "e2e/recover", "e2e/damage", "e2e/aggregation",
        "e2e/monitoring", "e2e/node_metrics", "e2e/doctor", "e2e/notifications", "e2e/why", "e2e/what_if",
        "e2e/host_access", "e2e/image_updates", "e2e/updates",
    ],
}
GATE = [*END_TO_END, *INTEGRATION, "unit", "lint"]
QUICK = ["seeds", "scenarios", "unit", "lint"]
QUICK_SEEDS = 20
# The parts of `long` that can also be run alone: other Docker engines, and whole machines in QEMU.
MACHINES = ["docker-trixie", "docker-sid", "cgroup2", "arm64"]
LONG = ["long", *MACHINES]
KNOWN = [*GATE, "seeds", *LONG]

# Crates whose unit tests use sockets, files or timers.
IO_CRATES = {"skein"} | {f"skein_{name}" for name in "api backup certificates handle images io net runtime volumes web".split()}

# Test binaries by target name, each with the directory of its package.
Binaries = dict[str, tuple[str, Path]]


def build(groups: list[str]) -> Binaries | None:
    """Builds what the groups run, in one call so that all cores are used. Returns None if the build fails."""
    tests = {"sim" if group == "seeds" else group for group in groups} & INTEGRATION.keys()
    targets = ["--lib"] * ("unit" in groups) + [f"--test={name}" for name in sorted(tests)]
    binaries = {}
    if targets:
        command = ["cargo", "test", "--quiet", "--locked", "--no-run", "--message-format=json-render-diagnostics"]
        built = subprocess.run(command + targets, cwd=ROOT, stdout=subprocess.PIPE, text=True)
        if built.returncode != 0:
            return None
        for message in map(json.loads, built.stdout.splitlines()):
            if message.get("executable") and message["profile"]["test"]:
                binaries[message["target"]["name"]] = (message["executable"], Path(message["manifest_path"]).parent)
    more = []
    if END_TO_END.keys() & groups:
        more.append(["testnet/build"])
    if "clients" in groups:
        manifest = "--manifest-path=tests/clients/operator/Cargo.toml"
        more.append(["cargo", "build", "--quiet", "--locked", "--example=operator", manifest])
    return binaries if all(subprocess.run(command, cwd=ROOT).returncode == 0 for command in more) else None


def jobs(group: str, binaries: Binaries) -> list[Job]:
    if group in END_TO_END:
        return [end_to_end(group, module, SKEIN_NO_BUILD="1") for module in END_TO_END[group]]
    if group in INTEGRATION:
        return [rust(group, group, binaries, INTEGRATION[group])]
    if group == "unit":
        return [rust(group, name, binaries, name in IO_CRATES) for name in sorted(binaries) if name not in INTEGRATION]
    if group == "seeds":
        job = rust(group, "sim", binaries, False)
        only = ("--exact", "invariants_hold_for_every_seed")
        return [replace(job, command=job.command + only, env=job.env | {"SKEIN_SEEDS": str(QUICK_SEEDS)})]
    if group in MACHINES:
        return machines(group)
    return lint() if group == "lint" else long()


def rust(group: str, target: str, binaries: Binaries, real_time: bool) -> Job:
    """Runs a test binary directly, since `cargo test` would wait while clippy holds the target directory."""
    binary, package = binaries[target]
    # libtest reports the time of each test only with an unstable flag. The variable affects no build.
    command = (binary, "-Zunstable-options", "--report-time")
    return Job(group, target, command, Format.LIBTEST, real_time, package, {"RUSTC_BOOTSTRAP": "1"})


def end_to_end(group: str, module: str, **env: str) -> Job:
    directory, name = module.split("/")
    # The gate counts the results that unittest lists with `-v`.
    command = (sys.executable, "-u", "-W", "ignore", f"tests/{directory}/test_{name}.py", "-v")
    # Each module has a testnet of its own. Link names keep only the first 11 characters of its name.
    number = [*(other for modules in END_TO_END.values() for other in modules), module].index(module)
    return Job(group, name, command, Format.UNITTEST, True, env={"SKEIN_TESTNET": f"e{number}-{os.getpid()}"} | env)


def lint() -> list[Job]:
    rustdoc = {"RUSTDOCFLAGS": "-D warnings -A rustdoc::private_intra_doc_links"}
    return [
        Job("lint", "format", ("cargo", "fmt", "--all", "--check")),
        Job("lint", "clippy", ("cargo", "clippy", "--quiet", "--all-targets", "--", "-D", "warnings")),
        Job("lint", "rustdoc", ("cargo", "doc", "--quiet", "--no-deps", "--lib"), env=rustdoc),
        Job("lint", "ruff and shellcheck", ("tests/lint/run",)),
        Job("lint", "cargo install --git", ("tests/lint/installable",)),
        Job("lint", "function order", ("tests/lint/layout",)),
    ]


def machines(group: str) -> list[Job]:
    if not group.startswith("docker-"):
        # An unoptimised agent cannot keep up with its heartbeats under emulation.
        return [end_to_end(group, f"machines/{group}", SKEIN_PROFILE="release")]
    suite = group.removeprefix("docker-")
    contract = ("testnet/engine", suite, "cargo", "test", "--quiet", "--locked", "--test=contract")
    modules = [end_to_end(group, f"e2e/{name}", SKEIN_ENGINE=suite) for name in ("pods", "images")]
    return [Job(group, "contract", contract, Format.LIBTEST), *modules]


def long() -> list[Job]:
    cargo = ("cargo", "test", "--no-fail-fast")
    return [
        Job("long", "long_ tests", (*cargo, "--release", "--lib", "--tests", "--", "--ignored", "long_"), Format.LIBTEST),
        Job("long", "3000 seeds", (*cargo, "--test", "sim"), Format.LIBTEST, env={"SKEIN_SEEDS": "3000"}),
        Job("long", "function order on armv7", ("tests/lint/layout-armv7",)),
        Job("long", "quotas and NFS", ("tests/kernel/run",), env={"SKEIN_PROFILE": "release"}),
        *(end_to_end("long", f"e2e/{name}") for name in ("upgrade", "upgrade_level", "mixed_builds", "slow_disk", "machine")),
        *(end_to_end("long", f"e2e/{name}", SKEIN_LONG="1") for name in ("hosts", "volume_faults", "trash", "fencing", "certificates")),
        *(end_to_end("long", f"e2e/{name}", SKEIN_LONG="1") for name in ("sites", "sites_paths", "sites_faults")),
        *(end_to_end("long", f"e2e/{name}", SKEIN_LONG="1") for name in ("zones", "addresses", "publishing", "rollback")),
        end_to_end("long", "e2e/image_updates", SKEIN_LONG="1"),
        end_to_end("long", "differential/live"),
        end_to_end("long", "clients/tools"),
        end_to_end("long", "e2e/compose_storage"),
        end_to_end("long", "e2e/restore", SKEIN_LONG="1"),
        end_to_end("long", "e2e/updates", SKEIN_LONG="1"),
        end_to_end("long", "e2e/scheduled_backups", SKEIN_LONG="1"),
        end_to_end("long", "e2e/checkpoints"),
        end_to_end("long", "compose/compose_config"),
        end_to_end("long", "e2e/monitoring", SKEIN_LONG="1"),
        end_to_end("long", "e2e/damage", SKEIN_DAMAGE="20"),
        *(job for group in MACHINES for job in machines(group)),
    ]
