"""A CSI driver with its registrar, whose volumes are folders:  csi_driver.py KUBELET-DIR

It links where others mount, since not every machine can start privileged containers (the runtime's contract tries how mounts
are passed on), and prints what it is asked. Fields go by their numbers in csi.proto."""

import collections
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

ROOT, NAME = sys.argv[1], "folders.test.dev"
SOCKET = f"{ROOT}/plugins/csi.sock"


def read(message):
    fields, rest = collections.defaultdict(list), iter(message)

    def number():
        byte = next(rest)
        return byte if byte < 128 else byte - 128 + (number() << 7)

    for key in rest:
        fields[key >> 3].append(bytes(next(rest) for _ in range(number())) if key & 7 else number())
    return fields


def texts(entries):
    return {read(entry)[1][0].decode(): read(entry)[2][0].decode() for entry in entries}


def field(number, value):
    value = value.encode() if isinstance(value, str) else value
    return bytes([number << 3 | 2, len(value) & 127 | 128, len(value) >> 7]) + value


def link(source, target):
    if not os.path.islink(target):
        os.symlink(source, target)


def stage(asked):
    assert texts(asked[2]) == {"device": "7"} and texts(asked[5]) == {"word": "sesame"}, "wrong word"
    folder = f"{ROOT}/folders/{asked[1][0].decode()}"
    os.makedirs(folder, exist_ok=True)
    link(folder, asked[3][0] + b"/staged")


def publish(asked):
    print("for", texts(asked[8])["csi.storage.k8s.io/pod.name"], flush=True)
    link(asked[3][0] + b"/staged", asked[4][0])


METHODS = {
    "GetInfo": lambda _: field(1, "CSIPlugin") + field(2, NAME) + field(3, SOCKET) + field(4, "1.0.0"),
    "NotifyRegistrationStatus": lambda asked: print("registered", asked[1], flush=True),
    "NodeGetInfo": lambda _: field(1, "machine-1") + field(3, field(1, field(1, f"{NAME}/rack") + field(2, "r1"))),
    "NodeGetCapabilities": lambda _: field(1, field(1, b"\x08\x01")) + field(1, field(1, b"\x08\x03")),
    "NodeStageVolume": stage, "NodePublishVolume": publish,
    "NodeUnpublishVolume": lambda asked: os.unlink(asked[2][0]),
    "NodeUnstageVolume": lambda asked: os.unlink(asked[2][0] + b"/staged"),
    "NodeExpandVolume": lambda asked: print("grown to", read(asked[3][0])[1][0], os.path.isdir(asked[2][0]) and 5 in asked, flush=True),
}


def handler(name):
    def answer(message, _):
        print(name, flush=True)
        return METHODS[name](read(message)) or b""

    return grpc.unary_unary_rpc_method_handler(answer)


os.chdir(ROOT)
servers = [grpc.server(ThreadPoolExecutor(2)) for _ in range(2)]
for server, service, path in zip(servers, ("csi.v1.Node", "pluginregistration.Registration"), ("plugins/csi.sock", "plugins_registry/reg.sock")):
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, {name: handler(name) for name in METHODS})])
    server.add_insecure_port(f"unix:{path}")
    server.start()
servers[0].wait_for_termination()
