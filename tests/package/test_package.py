"""The x86_64 package, installed on a fresh Debian that cannot see the checkout, runs the sample app.

The package is the one in SKEIN_DIST. Without that, `packaging/build` builds it."""

import shutil
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from machine import DISK, inside, load_sample_image, package_for, power_on
from testnet import ROOT, RUN, TARGET, function, testnet

# Every node stores the binary, and receives it over the mesh at each upgrade.
MAX_BINARY_BYTES = 64_000_000


def prepare_machine(package):
    testnet("down")
    unittest.addModuleCleanup(testnet, "down")
    # Not `boot`, which would build and start another agent than the packaged one.
    testnet("tools", timeout=600)
    function("make_switch")
    function("make_host", "x1", 201)
    power_on()
    load_sample_image()
    shutil.copy(package, DISK / "srv/skein.deb")
    shutil.copy(ROOT / "testnet/sample/web.yaml", DISK / "srv")
    shutil.copy(RUN / "bin/kubectl", DISK / "usr/local/bin")


def kubectl(arguments):
    return inside(f"kubectl --kubeconfig /var/lib/skein/kubeconfig {arguments}")


def wait_for_page(scheme, port):
    url = f"{scheme}://{function('address', 'x1')}:{port}/"
    return eventually(url, lambda: sh("curl", "-fsSk", "--compressed", "--noproxy", "*", "-m", "3", url), 60)


def binary_bytes(package):
    with tempfile.TemporaryDirectory() as directory:
        sh("dpkg-deb", "--extract", package, directory)
        return Path(directory, "usr/bin/agent").stat().st_size


class Package(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        prepare_machine(package_for("x86_64"))

    def test_1_it_installs_and_systemd_runs_its_binary(self):
        inside(f"test ! -e '{ROOT}/Cargo.toml'; test ! -e '{TARGET}'; test ! -e /usr/bin/agent")
        inside("dpkg -i /srv/skein.deb; agent install")
        self.assertEqual(inside("readlink /proc/$(systemctl show skein -P MainPID)/exe"), "/usr/bin/agent\n")
        self.assertRegex(inside("agent status"), r"x1 .* Ready")

    def test_2_the_sample_app_answers_by_its_node_port_and_its_name(self):
        kubectl("apply -f /srv/web.yaml")
        kubectl("rollout status deployment/web --timeout=120s")
        self.assertIn("web version 1", wait_for_page("http", 30080))
        self.assertIn("web version 1", kubectl("exec deployment/web -- curl -fsS -m 10 http://web.default/"))

    def test_3_the_ui_and_the_schemas_are_built_in(self):
        self.assertIn("<!doctype html", wait_for_page("https", 7843).lower())
        self.assertIn("replicas", kubectl("explain deployment.spec"))


class Size(unittest.TestCase):
    def test_no_packaged_binary_is_too_large(self):
        own = Path(package_for("x86_64"))
        # The ARM packages of this version count too, where they have been built.
        for package in sorted(own.parent.glob(own.name.replace("_amd64.deb", "_*.deb"))):
            with self.subTest(package.name):
                size = binary_bytes(package)
                print(f"the binary of {package.name} has {size:,} bytes")
                self.assertLessEqual(size, MAX_BINARY_BYTES)


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
