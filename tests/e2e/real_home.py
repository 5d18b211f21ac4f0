"""Compose projects with real Node-RED, Mosquitto and MiniDLNA. They build their images from npm's and Debian's packages."""

import json
import shutil
import wave

from commands import sh
from compose_lab import Project, unpacked
from real_apps import Image
from testnet import CACHE

NODE_RED = "node-red@4.0.9"
MQTT_PORT, DLNA_PORT = 1883, 8200

HOME = f"""
    services:
      node-red:
        build: images/node-red
        restart: always
        ports: ["1880:1880"]
        volumes: [node_red_data:/data]
        depends_on: [mosquitto]
        healthcheck: {{test: "wget -qO /dev/null http://127.0.0.1:1880/notes", interval: 5s, timeout: 20s, start_period: 5m}}
      mosquitto:
        build: images/mosquitto
        restart: always
        ports: ["{MQTT_PORT}:1883"]
        volumes: [./config:/mosquitto/config, mosquitto_data:/mosquitto/data]
    volumes: {{node_red_data: {{}}, mosquitto_data: {{}}}}
"""
MOSQUITTO_CONFIG = """
    user root
    listener 1883
    allow_anonymous true
    persistence true
    persistence_location /mosquitto/data/
"""
NODE_RED_START = """
    [ -e /data/flows.json ] || cp /etc/flows.json /data
    touch /data/notes
    exec node /opt/node_modules/node-red/red.js --userDir /data -D mqttReconnectTime=1000 flows.json
"""
# Appends each MQTT message to a file, and serves that.
FLOWS = [{"id": "tab", "type": "tab"}, {"id": "broker", "type": "mqtt-broker", "broker": "mosquitto", "port": 1883, "keepalive": 2}] + [
    {"z": "tab", "x": 0, "y": 0, "wires": []} | node for node in (
        {"id": "sensor", "type": "mqtt in", "broker": "broker", "topic": "notes", "qos": "1", "datatype": "utf8", "wires": [["append"]]},
        {"id": "append", "type": "file", "filename": "/data/notes", "appendNewline": True, "overwriteFile": "false"},
        {"id": "request", "type": "http in", "url": "/notes", "method": "get", "wires": [["read"]]},
        {"id": "read", "type": "file in", "filename": "/data/notes", "format": "utf8", "wires": [["response"]]},
        {"id": "response", "type": "http response"},
    )
]

MEDIA = """
    services:
      minidlna:
        build: images/minidlna
        restart: always
        network_mode: host
        volumes: [./music:/music:ro, cache:/cache]
    volumes: {cache: {}}
"""
MINIDLNA_CONFIG = f"""
    port={DLNA_PORT}
    media_dir=A,/music
    db_dir=/cache
    log_dir=/cache
"""


def home(node):
    project = Project("home", HOME, node, {"config/mosquitto.conf": MOSQUITTO_CONFIG})
    image, tree = Image(project, "mosquitto", "exec mosquitto -c /mosquitto/config/mosquitto.conf"), unpacked("mosquitto")
    image.add_program(tree / "usr/sbin/mosquitto", "usr/sbin/mosquitto", tree)

    image, tree = Image(project, "node-red", NODE_RED_START), CACHE / "tools" / NODE_RED
    if not (tree / "package-lock.json").exists():
        sh("npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "--omit=optional", "--prefix", tree, NODE_RED, timeout=900)
    shutil.copytree(tree / "node_modules", image.root / "opt/node_modules", symlinks=True, ignore=shutil.ignore_patterns("*.map", "*.ts", "monaco"))
    image.add_program(sh("node", "-p", "process.execPath").strip(), "usr/bin/node", tree)
    # Debian's build loads parts of itself from there.
    sh("sh", "-c", '[ ! -d /usr/share/nodejs ] || cp -a --parents /usr/share/nodejs "$0"', image.root)
    image.write("etc/flows.json", json.dumps(FLOWS))
    return project


def media(node):
    project = Project("media", MEDIA, node)
    image, tree = Image(project, "minidlna", "exec minidlnad -S -f /etc/minidlna.conf -P /tmp/pid"), unpacked("minidlna", "ocl-icd-libopencl1")
    image.add_program(tree / "usr/sbin/minidlnad", "usr/sbin/minidlnad", tree)
    image.write("etc/minidlna.conf", MINIDLNA_CONFIG)
    (project.dir / "music").mkdir()
    with wave.open(str(project.dir / "music/silence.wav"), "wb") as song:
        song.setparams((1, 2, 8000, 0, "NONE", ""))
        song.writeframes(bytes(16000))
    return project
