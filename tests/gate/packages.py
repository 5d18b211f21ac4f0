"""Installs the Debian packages that jobs need."""

import functools
import os
import shutil
import subprocess

from job import Job

COMMON = """
    ca-certificates curl docker.io e2fsprogs gcc libc6-dev dnsutils iproute2 iptables nftables iputils-ping procps tcpdump
    python3-grpcio python3-pip unzip util-linux busybox-static openssl minisign restic shellcheck strace tini
""".split()
# The libraries of Knot DNS, which is only unpacked, since its package starts a service.
COMMON += ["knot-dnsutils", "libcap-ng0", "liblmdb0", "liburcu8"]
BY_GROUPS = {
    ("e2e", "sites", "data", "apps", "git", "synchronous"): ["chromium", "chromium-driver"],
    ("data", "faults", "stress"): ["xfsprogs"],
    ("boards",): ["gcc-arm-linux-gnueabihf", "libc6-dev-armhf-cross", "qemu-user"],
}
GROUPS_WITH_NPM = ("clients", "upstream", "apps")
# Testnets install packages too, and would fail on apt's own locks.
APT = ("flock", "--close", "/run/skein-apt.lock", "apt-get", "-qq", "-o", "DPkg::Lock::Timeout=300")


def needed_by(job: Job) -> tuple[str, ...]:
    return (*COMMON, *(package for groups, packages in BY_GROUPS.items() if job.group in groups for package in packages))


def install(jobs: list[Job]) -> None:
    """Installs what is missing. If that fails, the jobs that need a missing program say so."""
    wanted = {package for job in jobs for package in needed_by(job)}
    if any(job.group in GROUPS_WITH_NPM for job in jobs) and not shutil.which("npm"):
        wanted |= {"nodejs", "npm"}
    if missing := sorted(wanted - installed().keys()):
        print("installing", *missing, flush=True)
        env = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
        for command in (["update"], ["install", "-y", "--no-install-recommends", *missing]):
            subprocess.run([*APT, *command], env=env, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        installed.cache_clear()


def versions(packages: tuple[str, ...]) -> dict[str, str | None]:
    return {package: installed().get(package) for package in packages}


@functools.cache
def installed() -> dict[str, str]:
    """Returns the version of each installed package."""
    if not shutil.which("dpkg-query"):
        return {}
    listed = subprocess.run(("dpkg-query", "-W", "-f", "${db:Status-Status} ${Package} ${Version}\n"), capture_output=True, text=True)
    rows = [line.split() for line in listed.stdout.splitlines()]
    return {row[1]: row[2] for row in rows if row[0] == "installed"}
