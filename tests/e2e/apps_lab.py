"""Helpers for tests of apps: commands from a laptop, the three answers, and requests to an app's URL."""

import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, said
from testnet import AGENT, RUN

QUESTIONS = ("survives", "backedUp", "undoable")


def laptop(*args, code=0, timeout=600):
    """Runs `agent` on a machine that has only a kubeconfig. Returns all that it said."""
    place = "SKEIN_CONFIG=/dev/null", f"SKEIN_DATA={RUN}/none", f"KUBECONFIG={RUN / 'kubeconfig'}"
    found, text = said("env", *place, AGENT, *args, stdin="", timeout=timeout)
    assert code in (None, found), f"agent {' '.join(args)} exited {found}:\n{text}"
    return text


def summary(name):
    text = laptop("apps", name, "-o", "json")
    # A warning about a dead node may stand beside it.
    return json.JSONDecoder().raw_decode(text[text.index("{"):])[0]["apps"][0]


def answer(name, question, *causes, seconds=120):
    """Waits until an answer has exactly these causes, and so without any is a yes."""
    seen = {}

    def look():
        seen.update(summary(name)["safety"][question])
        return seen["yes"] is not None and {it["cause"] for it in seen["causes"]} == set(causes)

    try:
        eventually(f"{name}: {question} {causes}", look, seconds, every=1)
    except AssertionError as error:
        raise AssertionError(f"{error}\n{laptop('apps', name)}\n{laptop('why', name, code=None)}") from None
    assert seen["yes"] == (not causes), seen
    return seen


def read(url, *flags, seconds=2):
    """Returns the body, or nothing if the request fails."""
    code, text = said("curl", "-sf", "--noproxy", "*", "--connect-timeout", "1", "-m", str(seconds), *flags, url, timeout=seconds + 30)
    return text if code == 0 else ""
