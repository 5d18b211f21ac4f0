"""Headless Chromium, driven over the WebDriver protocol. Needs Debian's chromium and chromium-driver."""
import base64
import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path
from typing import Any

ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
ENTER, CONTROL = "\ue007", "\ue009"
# The cluster's CA is unknown to the browser, root cannot use the sandbox, and nothing else needs the network.
FLAGS = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--ignore-certificate-errors",
         "--no-proxy-server", "--disable-background-networking", "--disable-component-update", "--window-size=1360,900"]


class BrowserError(Exception):
    """An error that the driver reports."""


class Browser:
    """One browser with an empty profile. Use it in a `with` statement, or call `close`."""

    def __init__(self, namespace: str = "") -> None:
        """Chromium drops its connections whenever an interface changes, so tests give it a quiet network `namespace`."""
        self.prefix = ["nsenter", f"--net=/run/netns/{namespace}"] if namespace else []
        if namespace:
            # A new interface gains its IPv6 link-local address seconds later, which counts as a change.
            disable_ipv6 = ["sysctl", "-qew", "net.ipv6.conf.all.disable_ipv6=1", "net.ipv6.conf.lo.disable_ipv6=0"]
            subprocess.run([*self.prefix, *disable_ipv6], check=True)
        self.driver = subprocess.Popen([*self.prefix, "chromedriver", "--port=0"], stdout=subprocess.PIPE,
                                       stderr=subprocess.DEVNULL, text=True, start_new_session=True)
        assert self.driver.stdout
        port = next(found[1] for line in self.driver.stdout if (found := re.search(r"successfully on port (\d+)", line)))
        self.url = f"http://127.0.0.1:{port}/session"
        wanted = {"goog:chromeOptions": {"args": FLAGS}, "goog:loggingPrefs": {"browser": "ALL"}}
        self.url += "/" + self.call("", {"capabilities": {"alwaysMatch": wanted}})["sessionId"]

    def __enter__(self) -> "Browser":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the browser and its driver."""
        try:
            self.call("", method="DELETE")
        finally:
            os.killpg(self.driver.pid, signal.SIGKILL)
            self.driver.communicate()

    def call(self, path: str, body: object = None, method: str | None = None) -> Any:
        """Sends a command of the session."""
        method = method or ("GET" if body is None else "POST")
        curl = ["curl", "-sS", "--noproxy", "*", "-m", "120", "-X", method, *["--data-binary", "@-"] * (body is not None)]
        answer = subprocess.run([*self.prefix, *curl, self.url + path], input=json.dumps(body), stdout=subprocess.PIPE,
                                text=True, check=True)
        value = json.loads(answer.stdout)["value"]
        if isinstance(value, dict) and "error" in value:
            raise BrowserError(value["message"])
        return value

    def open(self, url: str) -> None:
        """Loads a page."""
        self.call("/url", {"url": url})

    def run(self, script: str, *arguments: object) -> Any:
        """Runs a function body in the page and returns its result, once any promise has settled."""
        return self.call("/execute/sync", {"script": script, "args": arguments})

    def text(self, selector: str = "body") -> str:
        """Returns the rendered text of all elements that match."""
        script = "return [...document.querySelectorAll(arguments[0])].map(it => it.innerText).join('\\n')"
        return str(self.run(script, selector))

    def wait(self, text: str, selector: str = "body", seconds: float = 20) -> None:
        """Waits until the elements that match show `text`."""
        deadline = time.monotonic() + seconds
        while text not in self.text(selector):
            if time.monotonic() > deadline:
                raise AssertionError(f"{selector} does not show {text!r}. The page:\n{self.text()[:3000]}")
            time.sleep(0.1)

    def act(self, selector: str, text: str, command: str, body: object) -> None:
        """Sends a command to the first visible element that matches and contains `text`, once there is one."""
        find = ("return [...document.querySelectorAll(arguments[0])]"
                ".find(it => it.checkVisibility() && it.textContent.includes(arguments[1]))")
        deadline, failure = time.monotonic() + 30, "there is none"
        while time.monotonic() < deadline:
            try:
                if found := self.run(find, selector, text):
                    self.call(f"/element/{found[ELEMENT]}/{command}", body)
                    return
            except BrowserError as error:
                failure = str(error)
            time.sleep(0.1)
        raise AssertionError(f"failed to use {selector} {text!r}: {failure}. The page:\n{self.text()[:3000]}")

    def click(self, selector: str, text: str = "") -> None:
        """Clicks an element."""
        self.act(selector, text, "click", {})

    def menu(self, name: str) -> None:
        """Clicks an item of the web UI's menu, after opening "More" if that hides it."""
        self.wait("More", ".sidebar nav")
        if name not in self.text(".sidebar nav").split():
            self.click(".sidebar summary")
        self.click(".sidebar nav a", name)

    def fill(self, selector: str, text: str) -> None:
        """Replaces the content of a field by typing."""
        self.act(selector, "", "value", {"text": "\ue009a\ue000\ue003" + text})

    def press(self, keys: str) -> None:
        """Presses keys, wherever the focus is."""
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        self.call("/actions", {"actions": [{"type": "key", "id": "keyboard", "actions": actions}]})

    def resize(self, width: int, height: int) -> None:
        """Sets the size of the viewport."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.call("/goog/cdp/execute", {"cmd": "Emulation.setDeviceMetricsOverride", "params": size})

    def screenshot(self, path: str | Path) -> None:
        """Saves the viewport as a PNG file."""
        Path(path).write_bytes(base64.b64decode(self.call("/screenshot")))

    def errors(self) -> list[str]:
        """Returns the script errors and policy violations since the last call."""
        entries = self.call("/se/log", {"type": "browser"})
        return [it["message"] for it in entries if it["level"] == "SEVERE" and it["source"] != "network"]
