"""Runs nodes of the binary in FANFARE_BINARY, and a webhook receiver, on loopback."""

import base64
import collections
import contextlib
import http.server
import json
import os
import pathlib
import queue
import socket
import subprocess
import tempfile
import threading
import time

from twilio.rest import Client

BINARY = os.environ["FANFARE_BINARY"]
DEADLINE_SECONDS = 60
LOOPBACK = {"FANFARE_DELIVERY__ALLOW_CIDRS": '["127.0.0.1/32"]'}

Request = collections.namedtuple("Request", "path headers body")


class Handler(http.server.BaseHTTPRequestHandler):
    """Responds with 500 to `/fail`, with 400 to `/reject`, and with 200 to everything else."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"] or 0)).decode()
        self.server.requests.put(Request(self.path, self.headers, body))
        self.server.responding.wait(DEADLINE_SECONDS)
        self.send_response(500 if self.path.startswith("/fail") else 400 if self.path == "/reject" else 200)
        self.send_header("content-length", "0")
        self.end_headers()

    do_GET = do_POST

    def log_message(self, *_):
        pass


class Receiver(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.requests = f"http://127.0.0.1:{self.server_port}", queue.Queue()
        # Responses are delayed until this event is set.
        self.responding = threading.Event()
        self.responding.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def next(self):
        return self.requests.get(timeout=DEADLINE_SECONDS)


class Node(contextlib.AbstractContextManager):
    """A node that starts when it is created. `account` and `key` belong to its operator."""

    def __init__(self, settings=LOOPBACK):
        self.temporary = tempfile.TemporaryDirectory()
        self.folder, self.port = pathlib.Path(self.temporary.name), free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.environment = {
            **os.environ,
            "FANFARE_NODE__DATA_DIR": str(self.folder / "data"),
            "FANFARE_LISTEN__GRPC": f"127.0.0.1:{self.port}",
            "FANFARE_LISTEN__ADMIN": "",
            "FANFARE_DELIVERY__ALLOW_HTTP": "true",
            "FANFARE_STORAGE__POOL_SEGMENTS_MAX": "1",
            "FANFARE_LIMITS__CHANGES__BURST": "100000",
            **settings,
        }
        self.bootstrap()

    def bootstrap(self):
        with open(self.folder / "log", "w") as log:
            created = json.loads(subprocess.check_output([BINARY, "init", "-o", "json"], env=self.environment, stderr=log))
        self.account, self.key = created["account"], created["key"]
        self.start({})

    def start(self, settings):
        with open(self.folder / "log", "a") as log:
            self.process = subprocess.Popen([BINARY, "serve"], env=self.environment | settings, stdout=log, stderr=log)
        eventually(lambda: is_open(self.port) or self.process.poll() is not None)
        assert self.process.poll() is None, (self.folder / "log").read_text()

    def stop(self):
        self.process.terminate()
        self.process.wait(DEADLINE_SECONDS)

    def __exit__(self, *_):
        self.stop()
        self.temporary.cleanup()

    def run(self, *arguments, key=None):
        environment = {**os.environ, "FANFARE_ADDR": self.url, "FANFARE_KEY": key or self.key}
        return subprocess.run([BINARY, *arguments, "-o", "json"], env=environment, capture_output=True, text=True)

    def fanfare(self, *arguments, key=None):
        """Runs a command and returns the first record that it prints, or None."""
        ended = self.run(*arguments, key=key)
        assert ended.returncode == 0, ended.stderr
        return json.loads(ended.stdout.partition("\n")[0] or "null")

    def twilio(self, user=None, password=None):
        """Returns a client from Twilio's library, unmodified except for the base URL."""
        client = Client(user or self.account, password or self.key)
        client.events.base_url = self.url
        return client.events.v1


class Cluster(Node):
    """A three-node cluster. Clients connect to the first node, which is drained and so never leads."""

    def bootstrap(self):
        self.peers, self.others = sorted(f"127.0.0.1:{free_port()}" for _ in range(3)), {}
        self.environment |= {"FANFARE_CLUSTER__INITIAL_PEERS": json.dumps(self.peers), "FANFARE_PUBLISH__PARTITIONS": "2"}
        self.environment["FANFARE_ENCRYPTION_KEYS"] = base64.b64encode(os.urandom(32)).decode()
        self.start(self.member_settings(1))
        for number in 2, 3:
            self.start_other(number)
        eventually(lambda: "created the first account" in (self.folder / "log").read_text())
        self.key = (self.folder / "1" / "first-key").read_text().strip()
        self.account = self.fanfare("account", "list")["id"]
        self.fanfare("cluster", "drain", "1")

    def member_settings(self, number):
        address, directory = self.peers[number - 1], str(self.folder / str(number))
        return {"FANFARE_NODE__DATA_DIR": directory, "FANFARE_LISTEN__PEERS": address, "FANFARE_CLUSTER__ADDRESS": address}

    def start_other(self, number):
        environment = self.environment | self.member_settings(number) | {"FANFARE_LISTEN__GRPC": "127.0.0.1:0"}
        with open(self.folder / f"log-{number}", "w") as log:
            self.others[number] = subprocess.Popen([BINARY, "serve"], env=environment, stdout=log, stderr=log)

    def fail_over(self):
        """Kills each node that can lead, in turn, and restarts it once the other has taken over."""
        for number, process in list(self.others.items()):
            process.kill()
            process.wait()
            eventually(lambda: self.is_led_by(5 - number))
            self.start_other(number)
            eventually(lambda: "ready" in (self.folder / f"log-{number}").read_text())

    def is_led_by(self, number):
        status = self.run("cluster", "status")
        if not status.stdout:  # The exit code is also nonzero while a node is down.
            return False
        cluster = json.loads(status.stdout)
        leads_catalog = any(node["id"] == number and node["leadsCatalog"] for node in cluster["nodes"])
        return leads_catalog and all(partition["leaderId"] == number for partition in cluster["partitions"])

    def stop(self):
        for process in self.process, *self.others.values():
            process.kill()
            process.wait()


def eventually(condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        time.sleep(0.05)


def free_port():
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        return port.getsockname()[1]


def is_open(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
