"""Lists the files of a checkout, and keeps a copy of them up to date."""

import os
import shutil
import stat
import subprocess
import time
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

# For a tree in which git cannot apply .gitignore.
IGNORED = (".git", "target", "dist", ".cache", "testnet/.run*", "*__pycache__", "*/node_modules")
# Cargo marks its directories with this file, wherever they are.
CACHE_TAG = "CACHEDIR.TAG"


def files(root: Path) -> list[str]:
    """Returns the paths of the files that git does not ignore, whether or not they have been added."""
    paths = _listed_by_git(root)
    if paths is None:
        paths = list(_walk(root, IGNORED))
    return sorted({path for path in paths if (root / path).is_file()})


def _listed_by_git(root: Path) -> list[str] | None:
    # Without this check, git would answer for a repository further up.
    if not (root / ".git").exists() or not shutil.which("git"):
        return None
    listed = subprocess.run(("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"), cwd=root, capture_output=True)
    return None if listed.returncode else [os.fsdecode(path) for path in listed.stdout.split(b"\0") if path]


def _walk(root: Path, ignored: tuple[str, ...] = ()) -> Iterator[str]:
    for directory, directories, names in os.walk(root):
        prefix = "" if Path(directory) == root else f"{Path(directory).relative_to(root)}/"
        kept = {name for name in directories + names if not any(fnmatch(prefix + name, pattern) for pattern in ignored)}
        directories[:] = [name for name in directories if name in kept and not Path(directory, name, CACHE_TAG).exists()]
        yield from (prefix + name for name in names if name in kept)


def synchronize(root: Path, copy: Path, newer_than_ns: int = 0) -> None:
    """Gives `copy` exactly the files of `root`.

    Cargo compares only modification times. So a file is written only if its content differs, and then gets the present
    time, never that of the original. It is also later than `newer_than_ns`, in case the clock was set back.
    """
    wanted = files(root)
    copy.mkdir(parents=True, exist_ok=True)
    for path in set(_walk(copy)) - set(wanted):
        (copy / path).unlink()
    for directory, _, _ in os.walk(copy, topdown=False):
        if Path(directory) != copy and not os.listdir(directory):
            os.rmdir(directory)
    modified_ns = max(time.time_ns(), newer_than_ns + 1)
    for path in wanted:
        _update(root / path, copy / path, modified_ns)


def _update(original: Path, copy: Path, modified_ns: int) -> None:
    content = original.read_bytes()
    mode = stat.S_IMODE(original.stat().st_mode)
    if copy.is_file() and copy.read_bytes() == content:
        if stat.S_IMODE(copy.stat().st_mode) != mode:
            copy.chmod(mode)
        return
    copy.parent.mkdir(parents=True, exist_ok=True)
    # The new content must not appear without its time, even if this process is killed.
    partial = copy.with_name(f".{copy.name}.partial")
    partial.write_bytes(content)
    partial.chmod(mode)
    os.utime(partial, ns=(modified_ns, modified_ns))
    partial.replace(copy)


def modification_times(copy: Path) -> dict[str, int]:
    """Returns the time of each file in `copy`, in nanoseconds."""
    return {path: (copy / path).lstat().st_mtime_ns for path in _walk(copy, IGNORED)}
