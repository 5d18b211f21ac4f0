"""Builds the programs of the Go module in tests/go. `python3 tests/lib/golang.py NAME...` builds them ahead of their tests."""

import shutil
import sys
import tempfile
from pathlib import Path

from commands import sh
from testnet import CACHE, ROOT, testnet

MODULE = ROOT / "tests/go"
GO = ("go",) if shutil.which("go") else (ROOT / "tests/lib/conda-tool", "go", "1.26.3")
BUILD_TIMEOUT = 3600


def build(name):
    """Builds tests/go/NAME and returns the path of its static binary. A directory without main.go gives its test binary."""
    binary = CACHE / "go" / name
    verb = ("build",) if (MODULE / name / "main.go").exists() else ("test", "-c", "-vet=off")
    sh("env", "CGO_ENABLED=0", *GO, "-C", MODULE, *verb, "-buildvcs=false", "-o", binary, f"./{name}", timeout=BUILD_TIMEOUT)
    return binary


def image(name):
    """Loads an image whose entry point is the program on every node of the testnet. Returns its tag, NAME:1."""
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory, "root")
        root.mkdir()
        shutil.copy(build(name), root / name)
        root.with_suffix(".changes").write_text(f'ENTRYPOINT ["/{name}"]\n')
        testnet("image", f"{name}:1", root, timeout=600)
    return f"{name}:1"


if __name__ == "__main__":
    for program in sys.argv[1:]:
        print(build(program))
