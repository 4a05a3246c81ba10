"""A node of the program that FANFARE_BINARY names, and a receiver, both on loopback."""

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

PROGRAM = os.environ["FANFARE_BINARY"]
DEADLINE_SECONDS = 60
LOOPBACK = {"FANFARE_DELIVERY__ALLOW_CIDRS": '["127.0.0.1/32"]'}

Request = collections.namedtuple("Request", "path headers body")


class Handler(http.server.BaseHTTPRequestHandler):
    """Takes every request but those to `/refuse`."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"] or 0)).decode()
        self.server.requests.put(Request(self.path, self.headers, body))
        self.send_response(500 if self.path.startswith("/refuse") else 200)
        self.send_header("content-length", "0")
        self.end_headers()

    do_GET = do_POST

    def log_message(self, *_):
        pass


class Receiver(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.requests = f"http://127.0.0.1:{self.server_port}", queue.Queue()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def next(self):
        return self.requests.get(timeout=DEADLINE_SECONDS)


class Node(contextlib.AbstractContextManager):
    """Serves from its creation on; `account` and `key` are those of its operator."""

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
        with open(self.folder / "log", "w") as log:
            made = json.loads(subprocess.check_output([PROGRAM, "init", "-o", "json"], env=self.environment, stderr=log))
        self.account, self.key = made["account"], made["key"]
        self.start({})

    def start(self, settings):
        with open(self.folder / "log", "a") as log:
            self.process = subprocess.Popen([PROGRAM, "serve"], env=self.environment | settings, stdout=log, stderr=log)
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
        return subprocess.run([PROGRAM, *arguments, "-o", "json"], env=environment, capture_output=True, text=True)

    def fanfare(self, *arguments, key=None):
        """The first record that a command prints; none if it prints nothing."""
        ended = self.run(*arguments, key=key)
        assert ended.returncode == 0, ended.stderr
        return json.loads(ended.stdout.partition("\n")[0] or "null")

    def twilio(self, user=None, password=None):
        """Twilio's library, of which nothing is changed but the base URL."""
        client = Client(user or self.account, password or self.key)
        client.events.base_url = self.url
        return client.events.v1


def eventually(condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "it did not happen in time"
        time.sleep(0.05)


def free_port():
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        return port.getsockname()[1]


def is_open(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
