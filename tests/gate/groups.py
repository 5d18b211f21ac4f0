"""The jobs, in groups, and the three tiers: the gate, `full` and `long`."""

import functools
import random
import re
import sys
from dataclasses import replace

import settings
from job import ROOT, Format, Job, Lane

# The directory of each crate, by the name of its library.
CRATES = {f"skein_{manifest.parent.name}".replace("-", "_"): f"src/{manifest.parent.name}" for manifest in sorted(ROOT.glob("src/*/Cargo.toml"))}
# Crates whose unit tests use sockets, files or timers.
IO_CRATES = {
    f"skein_{name}"
    for name in """agent api backup_engine backup_repository certificates cli client config datapath deploy deploy_sandbox disk
                   git_follow host http image_tasks image_transfer io mesh node_handle pki runtime volume_blockdev volume_manager web""".split()
}

AGENT = "testnet/build"
PACKAGES = {machine: f"tests/machines/package {machine}" for machine in ("x86_64", "arm64", "armv7")}
# An unoptimised agent cannot keep up with its heartbeats under emulation.
PACKAGED_AGENT = {"SKEIN_AGENT": str(settings.DIST / "agent-x86_64"), "SKEIN_NO_BUILD": "1"}
RELEASES = ["0579a29", "e6667c2", "85a69058", "8bae825e"]

FIXED_SEED = 1
DRAWN_SEED = settings.number("SKEIN_LONG_SEED", random.randrange(1_000, 1_000_000_000), minimum=0)
PROPERTY_ROUNDS = 3
# The longest Rust tests run one in this many of their seeds or days, which keeps a part under 30 minutes.
SAMPLE = settings.number("SKEIN_SAMPLE", 10)
# It compares two times by the wall clock, which other jobs disturb.
TIMED_SIM_TEST = "long_worker_record_costs_at_most_a_tenth_more"
# The unit tests that bound real time, which a busy machine can fail. They form the group `timed`.
TIMED_UNIT_TESTS = {
    "skein_agent": ["silent_addresses_and_another_cluster_do_not_delay_the_join"],
    "skein_api": ["full_batches_do_not_wait_for_the_flush_interval", "delayed_line_is_written_when_it_is_due_or_with_the_next",
                  "hanging_server_becomes_unavailable_and_delays_no_discovery"],
    "skein_image_transfer": ["old_absent_and_silent_members_cost_one_short_wait"],
    "skein_mesh": ["a_restarted_peer_is_gone_by_reset_and_back_within_two_seconds", "silent_peer_is_gone_without_reset_and_redialed"],
}
# The simulator's modules and tests that take several seconds each, and are left to `full`.
SLOW_SIM_TESTS = """
    budgets:: busy:: disks:: guard::forging:: power:: single_node:: sites:: steady:: volumes::rollbacks::groups::
    volumes::rollbacks::together:: volumes::traffic::
    a_pod_with_300_secrets_runs_on_a_worker_and_blocks_nothing checkpoint_follows_a_drain_and_a_failover
    conditional_writes_are_linearizable each_attempt_is_refused_and_named_in_an_event every_invariant_catches_its_planted_bug
    every_kind_rolls_back_after_a_crash_a_missed_deadline_or_turning_unready heal_creates_no_extra_pod_and_stops_no_wanted_pod
    hostile_worker_changes_only_what_it_is_granted key_rotation_loses_no_secret_under_partitions_and_power_loss
    leader_partitioned_while_creating_pods_causes_no_duplicates new_workloads_do_not_wait_for_returning_nodes
    outage_is_no_failure_of_the_new_version rollback_survives_an_outage runs_are_deterministic there_are_never_two_holders_of_a_lease
    undo_at_any_moment_returns_to_the_old_data update_gives_up_on_a_checkpoint_that_is_never_taken
    watch_misses_nothing_under_leader_changes_and_stalls write_of_both_sides_is_reported_if_the_partition_heals_right_after_it
    writes_are_given_up_only_by_the_rule
""".split()
# With this, `check_bound` prints a missed bound on real time instead of failing.
WITHOUT_BOUNDS = {"SKEIN_NO_BOUNDS": "1"}

RUST_SOURCES = ("src/*", "*.rs", "*.toml", "Cargo.lock", "packaging/*", "tests/fixtures/*", "tests/golden/*", "testnet/cargo")
RUNNER_SOURCES = ("tests/gate/*", "tests/run", "tests/lib/commands.py", "testnet/*", ".ci/*", ".gitignore")
EVERYTHING = ("*",)


def rust(target: str, *arguments: str, lane: Lane = Lane.COMPUTE, name: str = "", **env: object) -> Job:
    """Runs a test binary directly, since `cargo test` would wait while clippy holds the target directory."""
    # libtest reports the time of each test only with an unstable flag. RUSTC_BOOTSTRAP affects no build.
    command = ("-Zunstable-options", "--report-time", *arguments)
    # proptest prefers these variables to the configuration of a test.
    env = {"RUSTC_BOOTSTRAP": 1, "PROPTEST_RNG_SEED": FIXED_SEED, "PROPTEST_DISABLE_FAILURE_PERSISTENCE": 1} | env
    package = ROOT / CRATES.get(target, "")
    return Job(name or target, command, Format.LIBTEST, lane, {key: str(value) for key, value in env.items()}, target, cwd=package)


def skipping(tests: list[str]) -> list[str]:
    return [argument for test in tests for argument in ("--skip", test)]


def unit(crate: str) -> Job:
    return rust(crate, *skipping(TIMED_UNIT_TESTS.get(crate, [])), lane=Lane.REAL_TIME if crate in IO_CRATES else Lane.COMPUTE)


def python(module: str, *tests: str, lane: Lane = Lane.REAL_TIME, builds: tuple[str, ...] = (AGENT,), **env: str) -> Job:
    """Runs tests/DIRECTORY/test_NAME.py, given as DIRECTORY/NAME, or as NAME for the directory `e2e`."""
    directory, _, name = module.rpartition("/")
    # The gate counts the results that unittest lists with `-v`.
    command = (sys.executable, "-u", "-W", "ignore", f"tests/{directory or 'e2e'}/test_{name}.py", "-v", *tests)
    # With Go's default, kubectl spends a sixth of its CPU time on garbage collection.
    return Job(name, command, Format.UNITTEST, lane, {"SKEIN_NO_BUILD": "1", "GOGC": "400"} | env, builds=builds)


def modules(names: str, **options) -> list[Job]:
    return [python(name, **options) for name in names.split()]


def story(module: str, *patterns: str, **options) -> Job:
    """Runs the tests of a module whose names contain one of the patterns, or all if none is given."""
    return python(module, *(argument for it in patterns for argument in ("-k", it)), **WITHOUT_BOUNDS, **options)


def whole_modules(names: str) -> list[Job]:
    """Includes the tests that `full` skips."""
    return modules(names, SKEIN_LONG="1")


def with_go(name: str, *programs: str) -> Job:
    """Runs tests/operators/test_NAME.py, which needs these programs of tests/go."""
    return python(f"operators/{name}", builds=(AGENT, *(f"python3 tests/lib/golang.py {it}" for it in programs)))


def script(path: str, *reads: str) -> Job:
    return Job(path.rpartition("/")[2], (path,), reads=(path, *reads))


def long_rust(seed: int, targets: str, *arguments: str, lane: Lane = Lane.COMPUTE) -> list[Job]:
    """Runs the tests named `long_*` on new seeds."""
    env = {"PROPTEST_RNG_SEED": seed, "SKEIN_FIRST_SEED": seed, "SKEIN_SAMPLE": SAMPLE}
    return [rust(it, "--ignored", "long_", *arguments, lane=lane, **env) for it in targets.split()]


def properties(seed: int, crate: str) -> list[Job]:
    """Runs a crate's property tests on new seeds."""
    files = ROOT.glob(f"{CRATES[crate]}/**/*.rs")
    names = [name for file in files for name in re.findall(r"fn (\w+)\((?!\))", file.read_text().partition("proptest! {")[2])]
    return [rust(crate, *names, name=f"{crate}-{n}", PROPTEST_RNG_SEED=seed + n) for n in range(PROPERTY_ROUNDS) if names]


def upgrades(module: str, releases: list[str]) -> list[Job]:
    return [replace(python(module, builds=(AGENT, f"testnet/released {it}"), SKEIN_UPGRADE_FROM=it), name=f"{module}-{it}") for it in releases]


def engine(suite: str, names: str = "pods images") -> list[Job]:
    contract = ("testnet/engine", suite, "testnet/cargo", "test", "--quiet", "--locked", "--test=contract")
    return [Job("contract", contract, Format.LIBTEST, Lane.ALONE, reads=EVERYTHING), *modules(names, SKEIN_ENGINE=suite)]


# Jobs start in this order. The longest come first, so that the lanes finish together.
# `core` and `seeds` are excerpts of other groups, which the gate runs in their place.
EXCERPTS = {
    "core": [
        story("three_nodes", *(f"Story.test_0{n}" for n in range(1, 8))),
        story("volumes", *(f"Story.test_0{n}" for n in range(1, 5))),
        story("tenant", "Property.test_2", SKEIN_ROUNDS="1"),
        story("compose", "Shop."),
        story("git", "a_bad_commit"),
        story("rollback", "Rollback.test_1"),
        story("restore", "Restore.test_01"),
        story("scheduled_backups", *(f"Story.test_0{n}" for n in range(1, 4))),
        story("traffic", "an_ingress_answers", "policies_keep_out"),
        story("power"),
        story("synchronous", "Failover.", lane=Lane.ALONE),
    ],
    "seeds": [
        rust("sim", "--exact", "invariants_hold_for_every_seed", SKEIN_SEEDS=20),
        rust("sim", *skipping(["invariants_hold_for_every_seed", *SLOW_SIM_TESTS]), name="directed"),
    ],
}

FULL = {
    "kubectl": modules("kubectl/kubectl workloads"),
    "clients": modules("clients/clients"),
    "compose": modules("compose container_options compose_networks images image_push compose_adopt compose_routes compose_logs compose_restarts words advice"),
    "sources": [python("git", "-k", "a_bad_commit", "-k", "no_rename")],
    "differential": modules("differential/replay nginx/nginx"),
    # `synchronous` runs alone, since another testnet's mount namespaces would keep the disks alive whose power it cuts.
    "e2e": modules("""
        three_nodes one_node traffic volumes tenant pods hosts access ui ui_logins certificates sites sites_paths zones publishing costs
        rollback fencing volume_faults trash examples k3s backup scheduled_backups backup_paths past restore recover damage aggregation
        monitoring node_metrics stats doctor notifications why why_brief what_if host_access image_updates compose_updates updates update_groups power drills
        manual/commands
    """) + modules("synchronous", lane=Lane.ALONE),
    **{name: [rust(name)] for name in ("sim", "hostile", "scenarios", "formats")},
    "imports": [replace(rust("imports"), reads=RUST_SOURCES + ("tests/imports/*",))],
    **{name: [rust(name, lane=Lane.REAL_TIME)] for name in ("api", "contract", "traffic")},
    "lint": [
        Job("rustfmt", ("cargo", "fmt", "--all", "--check"), reads=RUST_SOURCES),
        Job("clippy", ("testnet/cargo", "clippy", "--quiet", "--locked", "--all-targets", "--", "-D", "warnings"), reads=RUST_SOURCES),
        Job("scripts", ("tests/lint/run",), reads=EVERYTHING),
        # From a cold cache it could miss a job's time limit at the priority of the other linters.
        Job("go", ("tests/lint/go", "--optional"), lane=Lane.REAL_TIME, reads=("tests/lint/go", "tests/go/*")),
        script("tests/lint/rustdoc", *RUST_SOURCES),
        script("tests/lint/installable", "*.rs", "*.toml", "*.lock"),
        script("tests/lint/layout", "packaging/layout/*"),
        *(replace(job, reads=RUNNER_SOURCES) for job in modules("gate/runner gate/memory gate/next gate/build", builds=())),
        *(replace(job, reads=EVERYTHING) for job in modules("gate/groups gate/manual", lane=Lane.COMPUTE, builds=())),
    ],
    "unit": [unit(crate) for crate in CRATES],
    "timed": [rust(crate, *tests, lane=Lane.REAL_TIME) for crate, tests in TIMED_UNIT_TESTS.items()],
}

# The jobs that every gate has. areas.py adds those of the area that changed.
GATE = "core seeds api hostile scenarios formats imports lint:clippy lint:rustfmt lint:scripts lint:groups lint:manual unit".split()
# It runs whatever is remembered, so that each gate shows that this machine can run an agent.
ALWAYS_RUN = "core:power"


@functools.cache
def long_parts(seed: int) -> dict[str, list[Job]]:
    return {
        "eject": modules("eject eject_safety", lane=Lane.ALONE),
        "apps": [
            *modules("compose_scaling apps evidence protect members pairing move replica_images app_names witness compose_docker first_week first_week_home", lane=Lane.ALONE),
            python("health", lane=Lane.ALONE, builds=(AGENT, "testnet/released 8bae825e"), SKEIN_UPGRADE_FROM="8bae825e"),
            python("compose_border", lane=Lane.ALONE, builds=(AGENT, "testnet/released 8bae825e"), SKEIN_UPGRADE_FROM="8bae825e"),
        ],
        "git": [
            *modules("git git_access git_compose git_cost git_fleet git_folders git_manifests git_reading git_remotes git_secrets ui_editor ui_files ui_folder stale", lane=Lane.ALONE),
            python("git_variables", lane=Lane.ALONE, builds=(AGENT, "testnet/released 8bae825e"), SKEIN_UPGRADE_FROM="8bae825e"),
        ],
        "rehearsals": modules("rehearsals rehearsed_updates rehearsal_judges", lane=Lane.ALONE),
        "month": modules("preflight ui_chores month", lane=Lane.ALONE),
        "data": [
            python("random_updates", SKEIN_SEED=str(seed)),
            replace(python("git_folders", "-k", "histories", lane=Lane.ALONE, SKEIN_LONG="1", SKEIN_SEED=str(seed)), name="git_histories"),
            python("large_volume", lane=Lane.ALONE, SKEIN_SEED=str(seed)),
            *whole_modules("rollback restore scheduled_backups updates update_groups image_updates trash checkpoints compose_storage files"),
        ],
        "backups": [
            *modules("backup_order backup_targets tie_breaker_targets losses removal rejoin"),
            *whole_modules("backup_paths past backup_images rollback_images disaster drills"),
        ],
        "faults": [*whole_modules("volume_faults fencing"), python("damage", SKEIN_DAMAGE="20"), python("slow_disk", lane=Lane.ALONE)],
        "synchronous": [
            *(python(name, *tests, lane=Lane.ALONE, SKEIN_LONG="1") for name, *tests in (("synchronous", "Stories"), ("synchronous_setups",))),
            python("comparison", lane=Lane.ALONE),
            python("conversion", lane=Lane.ALONE, SKEIN_LONG="1"),
            python("synchronous_damage", lane=Lane.ALONE),
            python("switches", lane=Lane.ALONE),
            replace(python("kernel/power_cuts", builds=()), reads=EVERYTHING),
            # It can outlast the time limit of the other lane.
            replace(python("synchronous", "RandomFaults", lane=Lane.ALONE, SKEIN_LONG="1", SKEIN_SEED=str(seed)), name="random_faults"),
        ],
        "promise": [
            *(replace(python("promise/aimed_steps", it, lane=Lane.ALONE), name=name)
              for name, it in (("control", "Control"), ("damage", "Damage"), ("answers", "Answers"), ("switches", "Switches"),
                               ("backups", "Backups"), ("moved_tag", "MovedTag"))),
            python("promise/drawn_steps", lane=Lane.ALONE, SKEIN_SEED=str(seed)),
            python("promise/pair_stories", lane=Lane.ALONE),
            *(replace(python("promise/pair_faults", "-k", it, lane=Lane.ALONE, SKEIN_SEED=str(seed)), name=f"pair_{it}")
              for it in ("control", "openssh", "garage", "rest_server")),
        ],
        "upgrade": [*upgrades("mixed_builds", RELEASES), *upgrades("upgrade", RELEASES), *upgrades("upgrade_level", RELEASES[1:]),
                    *upgrades("upgrade_rollback", RELEASES[2:]), *upgrades("upgrade_synchronous", RELEASES[3:]),
                    *upgrades("upgrade_switches", RELEASES[3:]), *upgrades("upgrade_pair", RELEASES[3:]),
                    *upgrades("published_ports", RELEASES[3:]), *upgrades("upgrade_folders", RELEASES[3:]), *whole_modules("hosts")],
        "sites": whole_modules("sites_faults sites_paths zones publishing sites addresses sites_sample"),
        "upstream": [
            *whole_modules("differential/live clients/tools monitoring certificates nginx/nginx"),
            # It takes its Compose files from the manual and from other tests.
            replace(python("compose/compose_config", SKEIN_LONG="1"), reads=EVERYTHING),
            python("k3s", "-k", "traefik_agrees", SKEIN_LONG="1"),
            python("kubectl/kubectl", "Kubectl133", SKEIN_LONG="1"),
            python("clients/clients", lane=Lane.ALONE, SKEIN_LONG="1"),
        ],
        "operators": [
            with_go("gateway_conformance", "conformance", "gatewayecho"),
            with_go("device_plugin", "deviceplugin"),
            python("operators/patroni", builds=(AGENT, "tests/operators/patroni/build")),
            with_go("linearizable", "history"),
            with_go("linearizable_pair", "history"),
            with_go("operator", "operator"),
            python("gitops", builds=(AGENT, "python3 tests/lib/golang.py kstatus")),
            python("owners"),
            script("tests/lint/go", "tests/go/*"),
        ],
        "random": [
            rust("sim", "invariants_hold_for_every_seed", name="seeds", SKEIN_FIRST_SEED=seed, SKEIN_SEEDS=300),
            rust("sim", "hostile_worker_changes_only", "key_rotation_loses_no_secret", "heal_creates_no_extra_pod", "never_two_holders",
                 "drain_partitioned", "are_linearizable", "by_a_superseded_volume", name="scenarios", SKEIN_FIRST_SEED=seed, SKEIN_SEEDS=24),
            *(job for crate in CRATES for job in properties(seed, crate)),
            *(replace(python("tenant", "-k", "random_objects", SKEIN_SEED=str(seed + n), SKEIN_ROUNDS="6"), name=f"tenant-{n}")
              for n in range(PROPERTY_ROUNDS)),
        ],
        "soak": [*long_rust(seed, "sim", "--skip", TIMED_SIM_TEST), rust("sim", "--ignored", TIMED_SIM_TEST, lane=Lane.ALONE, name="timed")],
        "exhaustive": long_rust(seed, "skein_consensus skein_state skein_volume_mirror"),
        "stress": [
            *long_rust(seed, "hostile scenarios skein_disk"),
            # Some of these measure the memory of their process.
            *long_rust(seed, "api skein_api skein_backup_repository", "--test-threads=1", lane=Lane.REAL_TIME),
            *long_rust(seed, "skein_volume_manager", "--test-threads=1", lane=Lane.ALONE),
        ],
        "package": [script("tests/lint/deny", *EVERYTHING), script("tests/lint/workflows", *EVERYTHING),
                    python("package/package", builds=(PACKAGES["x86_64"],)),
                    python("package/install", builds=(PACKAGES["x86_64"],)),
                    # A static binary needs other files in the sandbox of a job.
                    python("git_secrets", builds=(PACKAGES["x86_64"],), **PACKAGED_AGENT)],
        "docker-trixie": engine("trixie"),
        "docker-sid": engine("sid"),
        "containerd": [
            python("compose_border", lane=Lane.ALONE, builds=(AGENT, "testnet/released 8bae825e"), SKEIN_ENGINE="sid", SKEIN_UPGRADE_FROM="8bae825e"),
            python("image_identity", lane=Lane.ALONE, builds=(AGENT, "testnet/released 8bae825e"), SKEIN_ENGINE="sid", SKEIN_UPGRADE_FROM="8bae825e"),
            *modules("replica_images protect move", lane=Lane.ALONE, SKEIN_ENGINE="sid"),
            python("synchronous", "Failover", lane=Lane.ALONE, SKEIN_ENGINE="sid"),
            *modules("rollback rollback_images update_groups image_push image_updates backup_images compose_adopt", SKEIN_ENGINE="sid"),
            # The app starts on n2, so its images pass from one store to the other, in each direction.
            *(replace(python("image_identity", "Identity", lane=Lane.ALONE, SKEIN_ENGINE="sid", SKEIN_ENGINE_HOSTS=hosts), name=name)
              for name, hosts in (("to_classic", "n2"), ("from_classic", "n1,n3"))),
        ],
        "podman": engine("podman", "podman compose_restarts"),
        "machines": [python("machine"), python("reboots", lane=Lane.ALONE), python("installation"), python("tutorial", lane=Lane.ALONE),
                     Job("kernel", ("tests/kernel/run",), lane=Lane.ALONE, env=PACKAGED_AGENT, builds=(PACKAGES["x86_64"],), reads=EVERYTHING)],
        "cgroup2": [python("machines/cgroup2", lane=Lane.ALONE, builds=(PACKAGES["x86_64"],), **PACKAGED_AGENT)],
        **{it: [python("machines/arm64", lane=Lane.ALONE, builds=(PACKAGES["x86_64"], PACKAGES["arm64"]), SKEIN_GUEST=it, **PACKAGED_AGENT)]
           for it in ("arm64", "arm64-16k")},
        "boards": [script("tests/lint/layout-armv7", "packaging/*"),
                   python("boards", lane=Lane.ALONE, builds=(AGENT, PACKAGES["arm64"], PACKAGES["armv7"]))],
    }


LONG = list(long_parts(DRAWN_SEED))
# The parts that need only what apt, pip, npm and cargo install.
PARTS_WITH_GATE_TOOLS = {"faults", "sites", "random", "soak", "exhaustive"}
ALIASES = {
    "quick": ["lint:clippy", "seeds:sim", "scenarios", "unit", "lint:rustfmt", "lint:scripts"],
    "full": list(FULL),
    "long": LONG,
}


def select(names: list[str], seed: int = DRAWN_SEED) -> list[Job]:
    """Returns the jobs for names of the form GROUP or GROUP:JOB. Raises ValueError for an unknown one."""
    groups = EXCERPTS | FULL | long_parts(seed)
    jobs = {}
    for name in (each for given in names for each in ALIASES.get(given, [given])):
        group, _, only = name.removeprefix("long:").partition(":")
        if group not in (LONG if name.startswith("long:") else groups):
            known = {"groups": EXCERPTS | FULL, "parts of long": LONG, "sets of groups": ALIASES}
            raise ValueError(f"no such group: {name}" + "".join(f"\n{what}: {' '.join(it)}" for what, it in known.items()))
        found = [replace(job, group=group, seed=seed if has_new_seed(job) else None) for job in groups[group] if only in ("", job.name)]
        if not found:
            names_in_group = " ".join(job.name for job in groups[group])
            raise ValueError(f"no such job: {name}. A new test file needs a line in tests/gate/groups.py.\n{group} has: {names_in_group}")
        jobs |= {str(job): job for job in found}
    return list(jobs.values())


def has_new_seed(job: Job) -> bool:
    return any(name.endswith("_SEED") and value != str(FIXED_SEED) for name, value in job.env.items())


def has_bounds(job: Job) -> bool:
    return not WITHOUT_BOUNDS.items() <= job.env.items()


def without_bounds(job: Job) -> Job:
    return replace(job, env=job.env | WITHOUT_BOUNDS)


def has_gate_tools(job: Job) -> bool:
    """Returns whether a machine that can run the gate can run this job."""
    return job.group not in LONG or job.group in PARTS_WITH_GATE_TOOLS
