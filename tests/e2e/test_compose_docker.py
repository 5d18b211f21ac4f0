"""What containers see under `agent compose` on two nodes, beside Docker Compose and Swarm. SKEIN_SEED draws other files."""

import json
import os
import pty
import random
import re
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import reference_docker as judge  # noqa: E402
from commands import eventually, said, sh  # noqa: E402
from compose_lab import Project, web_root  # noqa: E402
from testnet import (  # noqa: E402
    AGENT,
    address,
    boot,
    container_of,
    create,
    docker,
    fetch,
    function,
    get,
    kubectl,
    on,
    on_said,
    pods,
    ready_nodes,
    restarts,
    testnet,
)

SEED = int(os.environ.get("SKEIN_SEED") or os.environ.get("SKEIN_LONG_SEED") or 1)
WAIT = 180
# It exits with the code in /tmp/exit.
IDLE = {"image": "box:1", "init": True, "stop_grace_period": "1s",
        "command": ["sh", "-c", "until [ -s /tmp/exit ]; do sleep 1; done; read code </tmp/exit; rm /tmp/exit; exit $$code"]}
TEXTS = ("plain", "two words", "$$(HOME)", 'a"b\\c', "", "{{range .}}x{{end}}", "größe", "https://example.com/?a=b")
LIST = "find . | sort | xargs stat -c '%N %F %a'; find . -type f | sort | xargs -r md5sum"


def setUpModule():
    boot("--bare", "--nodes", "2")
    root = web_root("box")
    (root / "tmp").chmod(0o1777)
    Path(f"{root}.changes").unlink(missing_ok=True)
    testnet("image", "box:1", root)
    judge.start("box:1", root)
    eventually("both nodes", lambda: ready_nodes("n1") == {"n1", "n2"}, WAIT)


def replicas(project, service):
    found = pods(f"skein.dev/compose-service={service}", project.name).values()
    return sorted(found, key=lambda pod: (pod["metadata"]["annotations"].get("skein.dev/slot"), pod["spec"].get("nodeName")))


def inside(pod, script):
    return docker("exec", container_of(pod), "sh", "-c", script, node=pod["spec"]["nodeName"]).strip()


def inspected(pod):
    return json.loads(docker("inspect", container_of(pod), node=pod["spec"]["nodeName"]))[0]


def lookup(name):
    """A script that prints the addresses of a name."""
    return f"nslookup -type=a -timeout=1 {name}. 2>/dev/null | grep -A1 ^Name | sed -n 's/^Address: //p' | sort"


class Case(unittest.TestCase):
    maxDiff = None

    def project(self, name, services, node="n1", files=None, **rest):
        project = Project(name, json.dumps({"services": services, **rest}, indent=1), node, files)
        self.addCleanup(project, "down", "-v", timeout=WAIT)
        return project

    def both(self, project):
        """Returns the functions that build the command lines of Docker Compose and of the agent."""
        self.addCleanup(sh, *judge.compose(project, "down", "-v"))
        return (lambda *args: judge.compose(project, *args)), project.command

    def assert_nothing_is_wrong(self, project):
        def is_quiet():
            self.assertIn("Nothing is wrong", on_said("n1", AGENT, "why", "-n", project.name)[1])
            return True

        eventually("no finding", is_quiet, 60)


class BesideCompose(Case):
    def generated(self):
        draw, services, files = random.Random(SEED), {}, {}
        print(f"SKEIN_SEED={SEED}")
        for index, policy in enumerate(draw.sample([None, "always", "on-failure", "unless-stopped"], 4)):
            name = draw.choice(["app", "my_db", "web-ui"]) + str(index)
            optional = {"hostname": f"host{index}", "container_name": draw.choice(["named", "My_Name"]) + str(index),
                        "user": "70:71", "working_dir": "/conf", "ports": [f"127.0.0.1:1810{index}:80", f"1811{index}:81"]}
            services[name] = IDLE | {key: value for key, value in optional.items() if index and draw.random() < 0.5} | {
                "environment": {f"V{n}": draw.choice(TEXTS) for n in range(3)},
                "labels": {f"test.{key}": draw.choice(TEXTS) for key in draw.sample(["a", "b/c", "d[0].e", "f g"], 3)},
                "networks": {network: {"aliases": [f"{network}{index}"]} for network in draw.sample(["front", "back"], draw.randint(1, 2))},
                "volumes": [f"./conf{index}:/conf:ro"], "tmpfs": ["/tmp:mode=1777"]} | ({"restart": policy} if policy else {})
            paths = draw.sample(["a.conf", ".hidden", "sub/b", "sub/deep/c", "sub.d/e", "tls.key"], 3)
            files |= {f"conf{index}/{path}": f"{draw.random()}\n" for path in paths}
        return self.project("drawn", services, None, files, networks={"front": {}, "back": {}}), services, draw

    def test_containers_see_the_same_through_restart_stop_and_crash(self):
        project, services, draw = self.generated()
        codes, seen = {name: draw.choice([0, 3]) for name in services}, []
        for command in self.both(project):
            def each(script, names=services, command=command):
                return {name: sh(*command("exec", "-T", name, "sh", "-c", script), stdin="").strip() for name in names}

            sh(*command("up", "-d", "--wait"))
            hosts = each("hostname")
            self.assertEqual(len(set(hosts.values())), len(hosts))
            names = [*services, *hosts.values(), *(f"{network}{n}" for network in ("front", "back") for n in range(4))]
            seen.append({"process": each("env | grep -v ^HOSTNAME= | sort; id -u; id -g; pwd; [ $HOSTNAME = $(cat /etc/hostname) ]"),
                         "files": each(f"cd /conf; {LIST}"),
                         "names": each("; ".join(f"{lookup(name)} | head -1 | wc -l" for name in names)),
                         "hosts": {name: hosts[name] for name in services if "hostname" in services[name]}})
            for steps in (["restart"], ["stop", "start"]):
                for step in steps:
                    sh(*command(step))
                self.assertEqual(each("hostname"), hosts, steps)
            for name, code in codes.items():
                each(f"touch /tmp/before; echo {code} >/tmp/exit", [name])
            back = {name: hosts[name] for name, it in services.items() if "restart" in it and (codes[name] or it["restart"] != "on-failure")}
            self.assertEqual(eventually("restarts", lambda each=each, back=back: each("[ ! -e /tmp/before ] && hostname", back), WAIT), back)
            exited = command("ps", "--status", "exited", "--services")
            eventually("the others exited", lambda it=exited, back=back: set(sh(*it).split()) == set(services) - set(back), WAIT)
        self.assertEqual(*seen)
        for name in services:
            theirs = json.loads(judge.docker("inspect", sh(*judge.compose(project, "ps", "-aq", name)).strip()))[0]
            labels = [it["Config"]["Labels"].items() for it in (theirs, inspected(replicas(project, name.replace("_", "-"))[0]))]
            self.assertEqual(*({key: value for key, value in it if key.startswith("test.")} for it in labels))

    def test_run_gives_the_same_streams_and_exit_codes(self):
        app = IDLE | {"entrypoint": ["env", "WRAPPED=1"], "depends_on": ["db"], "volumes": ["data:/data"], "ports": ["18120:80"],
                      "environment": {"WORD": "${WORD}"}}
        db = IDLE | {"command": ["httpd", "-f", "-h", "/etc"]}
        project = self.project("once", {"app": app, "db": db}, files={".env": "WORD=secret\n"}, volumes={"data": {}})
        data, commands = random.Random(SEED).randbytes(3 << 20), self.both(project)
        for words, stdin, code in [(["app", "sh", "-c", "echo $WORD $WRAPPED '$(WORD)'; wget -qO- db/passwd; echo aside >&2; exit 7"], b"", 7),
                                   (["app", "tee", "/data/dump"], data, 0),
                                   (["--no-deps", "-u", "70", "-w", "/data", "-e", "WORD=other", "--entrypoint", "sh -c", "app",
                                     "md5sum dump; id -u; echo $WORD $WRAPPED"], b"", 0)]:
            theirs, ours = (subprocess.run(it("run", "--rm", "-T", *words), input=stdin, capture_output=True, timeout=WAIT) for it in commands)
            self.assertEqual((theirs.returncode, ours.returncode), (code, code), (theirs.stderr, ours.stderr))
            self.assertTrue(theirs.stdout == ours.stdout, (theirs.stdout[:300], ours.stdout[:300], len(ours.stdout), ours.stderr))
            self.assertEqual(b"aside" in theirs.stderr, b"aside" in ours.stderr)
        self.assertEqual(len(pods("", "once")), 1)
        self.assertEqual([it["metadata"]["name"] for it in get("networkpolicies", "-n", "once")["items"]], ["db"])
        near, far = pty.openpty()
        with open(near, "r+b", 0) as terminal, open(far, "r+b", 0) as other:
            terminal.write(b"tty && exit 5\n")
            self.assertEqual(subprocess.run(project.command("run", "app", "sh"), stdin=other, stdout=other, timeout=WAIT).returncode, 5)
        self.assertIn("failed to execute", project.refused("run", "db", "absent"))
        self.assertIn("absent", project.refused("run", "absent"))

    def test_cp_and_ls_give_the_same(self):
        files = {"in/a": "a\n", "in/sub/b": "b\n" * 500_000}
        project = self.project("copies", {"app": IDLE | {"volumes": ["data:/data"]}}, files=files, volumes={"data": {}})
        (project.dir / "in/link").symlink_to("a")
        (project.dir / "in/a").chmod(0o750)
        copies = ["in/a app:/data", "in/a app:/data/-other", "in app:/data", "in app:/data/new", "in/sub/. app:data/new", "in/link app:/data",
                  "-L in/link app:/data/followed", "in app:/data/a", "in/a app:/data/no/such", "absent app:/data", "in out",
                  "app:/data/-other out", "app:/data/a out/renamed", "app:/data/in out", "app:/data/in out/new", "app:/data/new/. out",
                  "app:/data/link out/kept", "-L app:/data/link out/followed", "app:/absent out", "app:/data/in out/renamed"]
        seen = []
        for command in self.both(project):
            def listed(*flags, command=command):
                return [(it["Name"], it["Status"]) for it in json.loads(sh(*command("ls", "--format=json", "--filter=name=cop", *flags)))]

            shutil.rmtree(project.dir / "out", ignore_errors=True)
            (project.dir / "out").mkdir()
            sh(*command("up", "-d", "--wait"))
            codes = {it: subprocess.run(command("cp", *it.split()), capture_output=True, timeout=WAIT).returncode for it in copies}
            trees = sh(*command("exec", "-T", "-w", "/data", "app", "sh", "-c", LIST), stdin="") + sh("env", "-C", project.dir / "out", "sh", "-c", LIST)
            running = listed()
            sh(*command("stop"))
            seen.append([codes, trees.splitlines(), running, listed(), listed("-a")])
        self.assertEqual(*seen)
        self.assertIn("is not running", project.refused("cp", "in", "app:/tmp"))
        project("start")
        self.assertIn("is in no volume", project("cp", "in/a", "app:/tmp"))
        self.assertNotIn("warning", project("cp", "-", "app:/data/new", stdin=project.run("cp", "app:/data/followed", "-").stdout))
        self.assertEqual(project("exec", "app", "cat", "/data/new/followed"), "a\n")


class Stacks(Case):
    def test_templates_and_restarts_are_swarms(self):
        draw = random.Random(SEED)
        fields = ["{{.Node.Hostname}}", "{{ .Task.Slot }}", "{{.Service.Name}}", "x"]
        member = IDLE | {"hostname": "m{{.Task.Slot}}", "environment": {f"V{n}": "-".join(draw.sample(fields, 3)) for n in range(4)},
                         "networks": ["outer"], "deploy": {"replicas": 2, "placement": {"constraints": ["node.hostname == n1"]}}}
        # An overlay network would need VXLAN and IPVS in this machine's kernel.
        project = self.project("stack", {"member": member}, networks={"outer": {"external": True, "name": "bridge"}})
        judge.docker("swarm", "init", "--advertise-addr", "127.0.0.1")
        self.addCleanup(judge.docker, "swarm", "leave", "--force")
        judge.docker("stack", "deploy", "--resolve-image=never", "-c", project.dir / "compose.yaml", "stack")
        self.assertIn("as in Swarm", project("up", "-d", "--wait"))

        def theirs(script):
            return sorted(judge.docker("exec", it, "sh", "-c", script).strip() for it in judge.docker("ps", "-qf", "name=stack_member").split())

        def ours(script):
            return sorted(inside(pod, script) for pod in replicas(project, "member"))

        for _ in range(2):
            seen = []
            for each in (theirs, ours):
                eventually("two new runs", lambda each=each: len(each("[ ! -e /dev/before ]")) == 2, WAIT)
                seen.append(each("hostname; env | sort; touch /dev/before; echo 0 >/tmp/exit"))
            self.assertEqual(*seen)

    def test_a_stacks_volumes_are_adopted_or_named(self):
        db = IDLE | {"networks": ["outer"], "volumes": ["data:/data"]}
        far = db | {"volumes": ["elsewhere:/data"], "deploy": {"replicas": 0}}
        project = self.project("old", {"db": db, "far": far}, None, volumes={"data": {}, "elsewhere": {}},
                               networks={"outer": {"external": True, "name": "bridge"}})
        judge.docker("swarm", "init", "--advertise-addr", "127.0.0.1")
        self.addCleanup(judge.docker, "swarm", "leave", "--force")
        judge.docker("stack", "deploy", "--resolve-image=never", "-c", project.dir / "compose.yaml", "old")
        task = eventually("the task", lambda: judge.docker("ps", "-qf", "name=old_db").strip(), WAIT)
        judge.docker("exec", task, "sh", "-c", "echo kept >/data/note")

        def up(expected, *flags):
            words = [f"DOCKER_HOST={judge.HOST}" if it.startswith("DOCKER_HOST=") else it for it in project.command("up", "-d", *flags)]
            code, text = said(*words, timeout=WAIT)
            self.assertEqual(code, expected, text)
            return text

        self.assertIn("docker stack rm old", up(1, "--adopt"))
        self.assertIn('warning: the Swarm stack "old" stays', up(0, "--dry-run"))
        judge.docker("service", "update", "--detach", "--no-resolve-image", "--mount-add", "type=bind,src=/srv,dst=/srv", "old_db")
        eventually("the task with a bind mount", lambda: judge.docker("ps", "-qf", "volume=/srv").strip(), WAIT)
        self.assertRegex(up(1), 'write to "/srv".*docker stack rm old')
        judge.docker("stack", "rm", "old")
        eventually("the task to go", lambda: not judge.docker("ps", "-aqf", "name=old_db").strip(), WAIT)
        self.assertIn("has volumes of project", up(0, "--dry-run"))
        self.assertRegex(up(0, "--adopt"), "(?s)on each machine.*elsewhere, so it starts empty.*docker stack deploy")
        self.assertEqual(inside(replicas(project, "db")[0], "cat /data/note"), "kept")

    def test_names_and_host_ports_lead_to_single_replicas(self):
        serve = r"mkdir -p /w/cgi-bin; printf '#!/bin/sh\necho; echo $$(hostname) $$REMOTE_ADDR\n' >/w/cgi-bin/who; chmod +x /w/cgi-bin/who; exec httpd -f -p 0.0.0.0:80 -h /w"
        exporter = IDLE | {"command": ["sh", "-c", serve], "hostname": "{{.Node.Hostname}}", "deploy": {"mode": "global"},
                           "ports": [{"target": 80, "published": 18082, "mode": "host"}, "18083:80"]}
        services = {"exporter": exporter, "peer": IDLE | {"deploy": {"replicas": 3, "endpoint_mode": "dnsrr"}},
                    "apart": IDLE | {"networks": ["other"], "ports": ["127.0.0.1:18084:80", "18085:81"]}}
        project = self.project("tasks", services, networks={"other": {"driver": "overlay"}})
        project("up", "-d", "--wait")
        exporters, peers = replicas(project, "exporter"), replicas(project, "peer")
        for name, expected in {"tasks.exporter": exporters, "tasks.tasks_exporter": exporters, "peer": peers, "tasks.peer.tasks_default": peers,
                               "tasks-peer-2": peers[1:2], "tasks.apart": []}.items():
            wanted = sorted(pod["status"]["podIP"] for pod in expected)
            eventually(name, lambda name=name, wanted=wanted: inside(peers[0], lookup(name)).split() == wanted)
        client = f"10.200.{function('subnet')}.253"
        for node in ("n1", "n2"):
            url = f"http://{address(node)}:18082/cgi-bin/who"
            self.assertEqual({sh("curl", "-sS", "-m10", "--noproxy", "*", url).strip() for _ in range(10)}, {f"{node} {client}"})
        self.assertEqual(fetch("n2", f"http://{address()}:18083/cgi-bin/who", 10)[0], 0)
        self.assert_nothing_is_wrong(project)
        project("up", "-d", "--scale", "peer=2")
        eventually("the first two", lambda: [inside(it, "hostname") for it in replicas(project, "peer")] == ["tasks-peer-1", "tasks-peer-2"], WAIT)

    def test_an_unhealthy_update_is_rolled_back_before_the_deadline(self):
        site = IDLE | {"environment": {"VERSION": "good"}, "healthcheck": {"test": "[ $$VERSION != bad ]", "interval": "2s", "retries": 2},
                       "deploy": {"update_config": {"failure_action": "rollback", "monitor": "5s"}}}
        # A rollback asks for the image's ID, and each node has imported the image under another.
        project = self.project("sick", {"site": site | {"x-skein": {"node": "n1"}}})
        project("up", "-d", "--wait")
        project.edit("good", "bad")
        project.refused("up", "-d", timeout=WAIT)
        eventually("the old version", lambda: project("exec", "site", "sh", "-c", "echo $VERSION") == "good\n", 60)

    def test_what_is_not_as_in_swarm_is_named(self):
        for keys, expected in [({"container_name": "one", "deploy": {"mode": "global"}}, "Swarm would restart it"),
                               ({"deploy": {"update_config": {"order": "start-first"}}}, "it stays exited"),
                               ({"hostname": '{{index .Service.Labels "a"}}'}, "stay as they are"),
                               ({"volumes": ["/srv/{{.Task.Slot}}:/data"]}, "write to the same data"),
                               ({"hostname": "a{{.Task.Slot}}", "deploy": {"replicas": 2, "update_config": {"parallelism": 1}}}, "same slot")]:
            project = Project("warned", json.dumps({"services": {"app": IDLE | keys}}))
            self.assertRegex(project("convert", "--offline"), f"warning: .*{expected}")


class OnTheCluster(Case):
    def test_a_name_follows_its_service_and_is_taken_from_nobody(self):
        named = IDLE | {"container_name": "chosen", "restart": "always", "x-skein": {"container-name": True, "node": "n1"}}
        project, rival = self.project("named", {"app": named}), self.project("rival", {"app": named})

        def name(of):
            return inspected(replicas(of, "app")[0])["Name"]

        project("up", "-d", "--wait")
        rival("up", "-d", "--wait")
        self.assertEqual((name(project), name(rival)[:5]), ("/chosen", "/k8s_"))
        self.assertIn("ContainerNameTaken", kubectl("get", "events", "-n", "rival"))
        docker("exec", "chosen", "sh", "-c", "echo 1 >/tmp/exit")
        eventually("a restart", lambda: restarts(replicas(project, "app")[0]) == 1 and name(project) == "/chosen", WAIT)
        before = docker("ps", "-q")
        testnet("kill", "n1")
        testnet("start", "n1")
        eventually("the agent", lambda: project("exec", "app", "hostname") == "chosen\n", WAIT)
        self.assertEqual(docker("ps", "-q"), before)
        project("restart")
        self.assertEqual(name(project), "/chosen")
        project.edit("chosen", "k8s_chosen")
        self.assertIn('"k8s_chosen"', project.refused("up", "-d"))

    def test_reserved_labels_and_those_of_a_tenant_are_not_set(self):
        keys = ["own", "skein.dev/node", "skein.dev/address", "skein.dev/name", "io.kubernetes.pod.uid", "com.docker.compose.project"]
        for level, name, expected in [("privileged", "skein_retired_1", ["own"]), ("baseline", "free", [])]:
            create(apiVersion="v1", kind="Namespace", metadata={"name": level, "labels": {"pod-security.kubernetes.io/enforce": level}})
            self.addCleanup(kubectl, "delete", "namespace", level, "--wait=false")
            annotations = {"skein.dev/docker": "?", "skein.dev/docker-metadata": json.dumps({"c": {"name": name, "labels": dict.fromkeys(keys, "mine")}})}
            spec = {"containers": [{"name": "c", "image": "box:1", "command": ["sleep", "999"]}], "terminationGracePeriodSeconds": 1}
            create(apiVersion="v1", kind="Pod", metadata={"name": "p", "namespace": level, "annotations": annotations}, spec=spec)
            found = eventually("its container", lambda level=level: inspected(pods("", level)["p"]), WAIT)
            self.assertEqual([key for key, value in found["Config"]["Labels"].items() if value == "mine"], expected)
            self.assertRegex(found["Name"], "^/k8s_")

    def test_a_workload_of_an_earlier_release_is_not_restarted(self):
        project = self.project("earlier", {"app": IDLE | {"environment": {"A": "first"}}, "asks": IDLE})
        objects, count = re.subn(r"(?m)^ *skein.dev/docker: .*\n", "", project.run("convert").stdout)
        self.assertEqual(count, 2)
        kubectl("apply", "--server-side", "--field-manager=skein-compose", "-f", "-", stdin=objects)
        self.assertRegex(project("up", "-d", "--wait"), "(?s)with the next change.*nothing to change")
        self.assertIn("KUBERNETES_SERVICE_HOST", project("exec", "app", "env"))
        project.edit("first", "second")
        project.edit('"asks": {', '"asks": {"x-skein": {"kubernetes": true},')
        project("up", "-d", "--wait")
        self.assertNotIn("KUBERNETES", project("exec", "app", "env"))
        self.assertEqual(project("exec", "app", "hostname"), "earlier-app-1\n")
        project("exec", "asks", "sh", "-c", "[ $KUBERNETES_SERVICE_HOST ] && [ -s /var/run/secrets/kubernetes.io/serviceaccount/token ]")

    def test_a_restored_copy_has_the_host_name_but_not_the_name_or_the_labels(self):
        app = IDLE | {"container_name": "broker", "labels": {"own": "1"}, "x-skein": {"container-name": True}}
        project = self.project("original", {"app": app})
        project("up", "-d", "--wait")
        on("n1", AGENT, "backup", "--volumes", project.dir / "saved")
        on("n1", AGENT, "restore", project.dir / "saved", "namespace/original", "--as", "twin", "--yes")
        self.addCleanup(kubectl, "delete", "namespace", "twin", "--wait=false")
        (found,) = eventually("the copy", lambda: [inspected(it) for it in pods("", "twin").values()], WAIT)
        self.assertEqual((found["Config"]["Hostname"], found["Name"][:5], found["Config"]["Labels"].get("own")), ("broker", "/k8s_", None))

    def test_a_running_container_sees_its_folder_change(self):
        files = {"conf/kept": "old", "conf/gone": "1", "conf/swap/inner": "2"}
        project = self.project("folder", {"app": IDLE | {"volumes": ["./conf:/conf:ro"]}}, None, files)
        project("up", "-d", "--wait")
        project.write("conf/kept", "new")
        project("up", "-d", "--no-recreate")
        expected = ". ./gone ./kept ./swap ./swap/inner new".split()
        eventually("the new file", lambda: project("exec", "-w", "/conf", "app", "sh", "-c", "find . | sort; cat kept").split() == expected, WAIT)

    def test_a_one_off_keeps_to_its_networks_and_gets_no_traffic(self):
        server = IDLE | {"command": ["httpd", "-f", "-h", "/etc"]}
        project = self.project("aside", {"web": server, "other": IDLE | {"networks": ["other"]}}, networks={"other": {}})
        project("up", "-d", "--wait")
        (web,), (other,) = replicas(project, "web"), replicas(project, "other")
        name = project.run("run", "-d", "web").stdout.strip()
        script = f"curl -so /dev/null -m3 {pods('', 'aside')[name]['status']['podIP']}/passwd && echo reached || true"
        eventually("a neighbour reaches it", lambda: inside(web, script))
        self.assertEqual(inside(other, script), "")
        self.assertEqual(inside(web, lookup("tasks.web")), web["status"]["podIP"])
        self.assertIn("nothing to change", project("up", "-d"))
        project("down")
        self.assertNotIn(name, on("n1", "kubectl", "get", "pods,networkpolicies", "-A"))


if __name__ == "__main__":
    unittest.main()
