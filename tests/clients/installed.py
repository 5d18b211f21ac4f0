"""Installs the packages that a file lists into the cache, once."""

import hashlib
import shutil
import sys
from pathlib import Path

from commands import sh
from testnet import CACHE


def place(listed):
    """Where that is installed which a file lists with its sums. Another list is another folder."""
    return CACHE / "clients" / f"{listed.stem}-{hashlib.sha256(listed.read_bytes()).hexdigest()[:12]}"


def install(how, listed):
    folder = place(listed)
    if not folder.exists():
        fresh = Path(f"{folder}.new")
        shutil.rmtree(fresh, ignore_errors=True)
        fresh.mkdir(parents=True)
        how(listed, fresh)
        fresh.rename(folder)


def pip(listed, folder):
    sh(sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-warn-script-location",
       "--only-binary", ":all:", "--require-hashes", "--target", str(folder), "--no-compile", "-r", str(listed), timeout=600)


def npm(listed, folder):
    for file in (listed, listed.with_name("package.json")):
        shutil.copy(file, folder)
    sh("npm", "ci", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", str(folder), timeout=300)


def conda(listed, folder):
    sh("micromamba", "create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix", folder / "env",
       "--file", listed, timeout=600)
