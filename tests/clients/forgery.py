"""Tests that no spelling of a private address makes any kind of sink connect to it (server-side request forgery).

Runs in network and mount namespaces without an uplink, where every address is routed to a canary server.
"""

import ipaddress
import json
import os
import pathlib
import socket
import socketserver
import subprocess
import tempfile
import threading
import unittest

from harness import Node

PORT = 8443
PUBLIC = "93.184.216.34"
NETWORKS = """0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 169.254.169.254/32 168.63.129.16/32 172.16.0.0/12
    192.0.0.0/24 192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24""".split()
ADDRESSES = sorted({ipaddress.ip_network(network)[end] for network in NETWORKS for end in (0, -1)})
KINDS = [
    ["webhook", "--url"],
    ["segment", "--write-key", "key", "--endpoint"],
    ["kinesis", "--arn", "arn:aws:kinesis:us-east-1:123456789012:stream/a", "--endpoint"],
]


def hosts():
    yield from ["localhost", "LocalHost.", "ⓛocalhost", "mixed.test", "[::1]", "[::]", "[fd00:ec2::254]", "[fe80::1%25lo]"]
    for address in ADDRESSES:
        number, parts = int(address), address.packed
        yield from [f"{address}", f"{address}.", f"{number}", f"{number:#x}", ".".join(f"0{part:o}" for part in parts)]
        yield from [f"{parts[0]}.{number & 0xFFFFFF}", f"{address}".replace(".", "。"), f"{address}".replace(".", "%2e")]
        yield from [f"[{prefix}{address}]" for prefix in ("::ffff:", "::", "64:ff9b::")]
        yield from [f"[2002:{number >> 16:x}:{number & 0xFFFF:x}::]", f"public.test@{address}", f"n{number}.test"]
        yield from [f"{address}:{PORT}{separator}@public.test" for separator in "#\\"]


class Canary(socketserver.BaseRequestHandler):
    """Records the address that was dialed, and responds with a redirect to a private address."""

    def handle(self):
        self.server.dialled.append(self.request.getsockname()[0].removeprefix("::ffff:"))
        self.request.recv(1 << 16)
        head = f"HTTP/1.1 307 Moved\r\nlocation: http://10.0.0.1:{PORT}/\r\ncontent-length: 0\r\n\r\n"
        self.request.sendall(head.encode())


class Canaries(socketserver.ThreadingTCPServer):
    address_family, daemon_threads, dialled = socket.AF_INET6, True, []


class Forgery(unittest.TestCase):
    def setUp(self):
        has_own_mounts = os.readlink("/proc/self/ns/mnt") != os.readlink(f"/proc/{os.getppid()}/ns/mnt")
        links = json.loads(subprocess.check_output(["ip", "-json", "link", "show", "up"]))
        is_offline = all(link.get("ifname", "lo") == "lo" for link in links)
        assert has_own_mounts and is_offline, "this test connects to arbitrary addresses: run it under `unshare --net --mount`"
        self.names = pathlib.Path(self.enterContext(tempfile.NamedTemporaryFile()).name)
        private = "".join(f"{address} n{int(address)}.test\n" for address in ADDRESSES)
        self.names.write_text(f"127.0.0.1 localhost mixed.test\n{PUBLIC} public.test mixed.test\n{private}")
        for command in ["ip link set lo up", "ip route add local default dev lo", "ip -6 route add local default dev lo"]:
            subprocess.run(command.split(), check=True)
        subprocess.run(["mount", "--bind", self.names, "/etc/hosts"], check=True)
        self.canaries = self.enterContext(Canaries(("::", PORT), Canary))
        threading.Thread(target=self.canaries.serve_forever, daemon=True).start()
        self.addCleanup(self.canaries.shutdown)
        aws = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_EC2_METADATA_DISABLED": "true"}
        proxies = dict.fromkeys(["HTTP_PROXY", "http_proxy", "ALL_PROXY"], f"http://10.0.0.2:{PORT}")
        self.node = self.enterContext(Node({"FANFARE_SINKS__KINESIS__ALLOW_NODE_CREDENTIALS": "true", **aws, **proxies}))

    def test_sinks_connect_only_to_public_addresses(self):
        self.node.fanfare("account", "limits", "--max-sinks", "10000")
        public = [self.node.fanfare("sink", "create", *kind, f"http://public.test:{PORT}")["id"] for kind in KINDS]
        for sink in public:
            self.node.run("sink", "test", sink)
        self.assertEqual(self.canaries.dialled, [PUBLIC] * len(KINDS))
        for host in hosts():
            for kind in KINDS:
                created = self.node.run("sink", "create", *kind, f"http://{host}:{PORT}")
                if created.returncode == 0:
                    self.node.run("sink", "test", json.loads(created.stdout)["id"])
                self.assertEqual(self.canaries.dialled[len(KINDS) :], [], f"{kind[0]} to {host}")
        # Simulate DNS rebinding: a name that has already passed the check now resolves to a private address.
        self.names.write_text("169.254.169.254 public.test\n")
        for sink in public:
            self.assertIn("address_forbidden", self.node.run("sink", "test", sink).stderr)
        self.assertEqual(self.canaries.dialled, [PUBLIC] * len(KINDS))
