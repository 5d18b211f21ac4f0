"""Names functions in a way that stays the same between builds and architectures."""

import hashlib
import subprocess
from pathlib import Path

ORDER = Path(__file__).with_name("order.txt")


def functions(*files: str) -> list[tuple[int, str]]:
    """Returns the address and symbol of each function in these ELF files or archives."""
    found = []
    for line in subprocess.check_output(["readelf", "--syms", "--wide", *files], text=True).splitlines():
        match line.split():
            case [_, address, _, "FUNC", _, _, section, symbol] if section.isdigit():
                found.append((int(address, 16), symbol))
    return found


def digests(symbols: list[str]) -> list[str]:
    """Returns a digest of each symbol's demangled name. The names themselves would take megabytes."""
    text = "".join(symbol.partition(".")[0] + "\n" for symbol in symbols)
    names = subprocess.check_output(["c++filt", "--no-verbose"], input=text, text=True).splitlines()
    return [hashlib.sha256(name.encode()).hexdigest()[:7] for name in names]
