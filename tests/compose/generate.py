"""Writes a random Compose project. One seed always gives the same files."""

import json
from pathlib import Path
from random import Random

# Service keys, each with values as people write them in YAML. A few are invalid, and both loaders must say so.
VALUES = {
    "restart": ["always", '"no"', "no", "on-failure:3", "${UNSET:-unless-stopped}"],
    "user": ['"1000"', "1000:1000", "www-data", "${NUMBER}:${NUMBER}"],
    "init": ["true", "false", "yes", '"Off"', '"${FLAG}"'],
    "privileged": ["true", "False", '"${UNSET:-false}"'],
    "command": ["null", '""', "[]", "[a, b c]", "a 'b c' \"d\\\"e\" f\\ g", "sh -c 'echo $$HOME && x'", "a && b", "a ${WORDS}"],
    "entrypoint": ["/init", "[/bin/sh, -c]", "a `b c` $$(d e) 2>x", '"a\\n  b\\n"'],
    "stop_grace_period": ["90s", "1m30s", "1.5h", "0s", "100ms", "2d", "1h1ms", '"${NUMBER}s"'],
    "mem_limit": ["1g", "512M", "1.5GB", "1024", "0", "64MiB", '"10 k"'],
    "memswap_limit": ["-1", "2g"],
    "shm_size": ["64m", "2gb", "67108864"],
    "cpus": ["0.1", '"1.5"', "2", "0"],
    "cpu_shares": ["512", '"${NUMBER}"'],
    "pull_policy": ["always", "if_not_present", "every_12h"],
    "dns": ["1.1.1.1", "[1.1.1.1, 8.8.8.8]", '"${UNSET}"'],
    "tmpfs": ["/run", '["/tmp:size=1m,mode=1777"]', "[/run, /var/run]"],
    "cap_add": ["[NET_ADMIN]", "[SYS_TIME, NET_ADMIN]", "[]"],
    "expose": ["[80]", '["80", 53/udp, 1000-1010]'],
    "sysctls": ["[net.core.somaxconn=1024]", "{net.ipv4.ip_forward: 1, net.core.somaxconn: '5'}"],
    "ulimits": ["{nproc: 65535}", "{nofile: {soft: 1024, hard: 2048}, core: 0}", "{memlock: -1, nofile: '${NUMBER}'}"],
    "extra_hosts": ['["a:1.2.3.4", "b=[::1]"]', "{a: 4.3.2.1, c: [1.1.1.1, '::2']}", "[host.docker.internal:host-gateway]"],
    "devices": ["[/dev/dri]", '["/dev/a:/dev/b:r", "/dev/c:/dev/dri"]', "[{source: /dev/x, target: /dev/b}]"],
    "logging": ["{driver: json-file, options: {max-size: 10m, max-file: 3}}", "{driver: none}", "{options: {tag: x}}"],
    "healthcheck": ["{test: curl -f localhost || exit 1, interval: 90s}", "{test: [CMD, x], retries: 0}", "{disable: true}"],
    "deploy": ["{replicas: 0}", "{mode: global, labels: [a=b]}", "{restart_policy: {delay: 0s, max_attempts: 3}}",
               "{resources: {reservations: {cpus: '0.25', devices: [{capabilities: [gpu]}]}}}"],
    "build": [".", "./sub/../app", "{dockerfile: D, args: [TEXT, UNSET, A=1]}", "https://example.com/a.git#main",
              "{context: ~/x, args: {A: 2, NUMBER: }, additional_contexts: [a=../b], ssh: [default]}"],
    "env_file": ["a.env", "[a.env, sub/b.env]", "[{path: absent.env, required: false}]", "[{path: raw.env, format: raw}]"],
    "label_file": ["a.env"],
    "networks": ["[front]", "[front, back, default]", "{back: {aliases: [x, y_z]}, front: }", "{back: {priority: 5}}", "[]"],
    "secrets": ["[key]", "[{source: key, target: k, mode: 0440}]", "[{source: token, mode: '400', uid: '1'}]"],
    "configs": ["[site]", "[{source: site, target: /etc/site}]"],
    "gpus": ["[{capabilities: [gpu]}]", "[{count: 2, driver: nvidia}]"],
    "x-note": ["{a: [1, 2.50, $TEXT]}"],
}
FAULTS = ["imag: x", "tty: maybe", "hostname: 5", "links: [absent]", "working_dir: ${UNSET:?}", "stop_signal: ${", "dns_opt:",
          "mem_reservation: 1x", "cgroup: other", "oom_score_adj: 2000"]
PORTS = ["80", "22:22", "8080:80", '"53:53/udp"', "127.0.0.1:81:81", '"[::1]:82:82"', "8-11:98-101", "9000-9010:90", "127.0.0.1::83",
         '"${NUMBER}:84"', "{target: 80, published: '8080'}", "{target: '85', published: 86, mode: host, protocol: udp}"]
MOUNTS = ["/data", "data:/data", "data:/var/lib/:ro,nocopy", "./a:/a", "../b/:/b:ro,z", "~/c:/c", "/d/:/d:rshared", ".:/app:cached",
          '"${UNSET:-./e}:/a"', "outer:/outer", "{type: bind, source: f, target: /f, bind: {create_host_path: false}}",
          "{type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 01777}}", "{type: volume, source: data, target: /b, read_only: true}"]
SCALARS = ["1", "1.10", "010", "0x1F", "1_000", "1e3", "12345678.9", "yes", "true", "~", "''", "2024-01-02", "22:22", "'a: b'", "é"]
TEMPLATES = ["$TEXT", "${TEXT}", "$$TEXT", "${UNSET}", "${EMPTY:-a}", "${EMPTY-a}", "${TEXT:+b}", "${EMPTY+c}", "${UNSET+c}", "${TEXT:?no}",
             "${UNSET:-${EMPTY:-$NUMBER}}", "${UNSET:-{a}}", "${COMPOSE_PROJECT_NAME}", "$ ", "$1", "x", "-", "=", "}", "$V1", "${V2}"]
ENV_LINES = ["V1=plain", "V1=a # comment", "V2=a#b", "export V2='$TEXT \\n'", 'V3="a\\n\\t$TEXT \\$x \\"q\\""', "V3: yaml", "V4 = spaced ",
             "V4='two\nlines'", "V1=${V2:-none}", "TEXT", "V2=", "# comment", "", 'V4="x" # comment', "V3=it's", "V2='it\\'s'"]
RESOURCES = """
networks: {front: , back: {internal: true, labels: [a=b], ipam: {config: [{subnet: 10.9.0.0/24}]}}, unused: }
volumes: {data: {driver: local, driver_opts: {o: bind, device: ./data}}, outer: {external: {name: theirs}}}
secrets: {key: {file: ./key}, token: {environment: TEXT}}
configs: {site: {content: "a $TEXT $$b"}}
"""


def template(random: Random) -> str:
    return "".join(random.choices(TEMPLATES, k=random.randint(1, 3)))


def pairs(random: Random) -> str:
    names = random.sample(["A", "B", "V1", "V3", "TEXT", "a.b"], random.randint(1, 4))
    if random.random() < 0.5:
        return json.dumps([random.choice([name, f"{name}=", f"{name}={template(random)}"]) for name in names])
    return "{" + ", ".join(f"{name}: {random.choice([*SCALARS, *[json.dumps(template(random))] * 9])}" for name in names) + "}"


def service(random: Random, name: str, extra: list[str], tags: bool = False) -> str:
    values = {key: random.choice(VALUES[key]) for key in random.sample(sorted(VALUES), random.randint(0, 9))}
    values |= {key: pairs(random) for key in ("environment", "labels") if random.random() < 0.6}
    # Compose forgets the label files of a service that only the command line enables.
    if name == "tool":
        values.pop("label_file", None)
    # In a chain of three, Compose loses a pair that restores the value of the first.
    if name == "root":
        values = {key: value for key, value in values.items() if key not in ("environment", "labels", "sysctls")}
    for key, choices in (("ports", PORTS), ("volumes", MOUNTS)):
        values[key] = "[" + ", ".join(random.sample(choices, random.randint(0, 3))) + "]"
    for key, value in values.items():
        if tags and value[0] in "[{" and random.random() < 0.2:
            values[key] = random.choice([f"!override {value}", "!reset null"])
    lines = [*extra, *(f"{key}: {value}" for key, value in values.items())]
    lines += [random.choice(FAULTS)] if random.random() < 0.015 else []
    return f"  {name}:\n" + "".join(f"    {line}\n" for line in lines)


def env_file(random: Random) -> str:
    return "".join(f"{line}\n" for line in random.choices(ENV_LINES, k=5))


def write(seed: int, folder: Path) -> list[str]:
    """Writes the project into `folder`, and returns the arguments of a `config` command for it."""
    random = Random(seed)
    web = [random.choice(["<<: *base", "<<: [*base, {tty: true, image: other}]", "extends: db", "extends: {file: lib/base.yml, service: top}"]),
           random.choice(["depends_on: [db]", "depends_on: {db: {condition: service_healthy, restart: true}}", 'links: ["db:sql"]',
                          "volumes_from: [db:ro]", "depends_on: {tool: {condition: service_started, required: false}}"])]
    head = random.choice(["", 'version: "3.8"\n', "name: My-${TEXT}\n", "include: [lib/part.yml]\n"])
    main = service(random, "db", ["image: db:${NUMBER}"]) + service(random, "web", web) + service(random, "tool", ["image: t", "profiles: [debug]"])
    files = {
        "compose.yaml": f"{head}x-base: &base {{image: base, restart: always}}\nservices:\n{main}{RESOURCES}",
        ".env": "TEXT=text\nEMPTY=\nNUMBER=42\nFLAG=true\nWORDS=b 'c d'\n" + env_file(random),
        "lib/base.yml": "services:\n" + service(random, "top", ["extends: root"]) + service(random, "root", ["image: root"]),
        "lib/part.yml": "services:\n" + service(random, "part", ["image: part-$ONLY_HERE"]),
        "raw.env": "V1='a' # $TEXT\nTEXT\n",
        "lib/raw.env": "# comment\nV2= b\n",
        "lib/.env": "ONLY_HERE=1\nTEXT=hidden\n",
    } | {f"{parent}{name}": env_file(random) for parent in ("", "lib/") for name in ("a.env", "sub/b.env")}
    override = "services:\n" + service(random, "db", [], tags=True) + service(random, "web", [], tags=True)
    if (place := random.choice(["compose.override.yml", "compose.yaml", None])) == "compose.yaml":
        files[place] += f"---\n{override}"
    elif place:
        files[place] = override
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, encoding=random.choice(["utf-8", "utf-8-sig"]), newline=random.choice(["\n", "\r\n"]))
    return [*random.choice([[], ["--profile", "debug"], ["-p", "named"]]), "config", *random.choice([[], [], [], ["web"], ["tool"]])]
