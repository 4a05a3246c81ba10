"""Delivers each webhook format to Express, Fastify and Flask in their default configuration."""

import json
import pathlib
import queue
import subprocess
import threading
import unittest
import urllib.request

import flask
from cloudevents.v1.http import from_http
from werkzeug.serving import make_server

from harness import DEADLINE_SECONDS, Node

DATA = {"customer": "zoë", "total": 42}


class Receivers(unittest.TestCase):
    def setUp(self):
        self.node, self.received = self.enterContext(Node()), queue.Queue()

    def start_node_js(self, framework):
        command = ["node", pathlib.Path(__file__).with_suffix(".cjs"), framework]
        process = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE))
        self.addCleanup(process.terminate)
        threading.Thread(target=lambda: [self.received.put(json.loads(line)) for line in process.stdout]).start()
        return self.next()

    def start_flask(self, read):
        app = flask.Flask(__name__)

        @app.post("/")
        def receive():
            self.received.put(read(flask.request))
            return ""

        server = make_server("127.0.0.1", 0, app)
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        return server.port

    def next(self):
        return self.received.get(timeout=DEADLINE_SECONDS)

    def subscribe(self, event_type, *flags):
        self.node.fanfare("type", "create", event_type)
        sink = self.node.fanfare("sink", "create", "webhook", "--url", f"http://127.0.0.1:{self.port}/", *flags)["id"]
        self.node.fanfare("subscription", "create", "--sink", sink, "--type", event_type)

    def deliver(self, name, *flags):
        """Returns what the handler receives from a sink with these flags. `name` is the event's type and ID."""
        self.subscribe(name, *flags)
        self.node.fanfare("publish", name, json.dumps(DATA), "--id", name)
        return self.next()

    def check_formats(self):
        event = self.deliver("default")["body"]
        self.assertEqual((event["id"], event["data"]), ("default", DATA))
        [event] = self.deliver("batch", "--batch")["body"]
        self.assertEqual((event["id"], event["data"]), ("batch", DATA))
        self.assertEqual(self.deliver("data", "--format", "data"), {"body": DATA, "binary": None})
        self.assertEqual(self.deliver("binary", "--format", "binary")["binary"], {"id": "binary", "data": DATA})

    def test_express(self):
        self.port = self.start_node_js("express")
        self.check_formats()

    def test_fastify(self):
        self.port = self.start_node_js("fastify")
        self.check_formats()

    def test_flask(self):
        def read(request):
            event = "ce-id" in request.headers and from_http(request.headers, request.get_data())
            return {"body": request.get_json(), "binary": {"id": event["id"], "data": event.data} if event else None}

        self.port = self.start_flask(read)
        self.check_formats()
        self.assertEqual(self.deliver("structured", "--format", "structured")["body"]["data"], DATA)

    def test_bytes_that_look_like_text_arrive_as_bytes(self):
        self.port = self.start_flask(lambda request: from_http(request.headers, request.get_data()).data)
        self.subscribe("paid")
        headers = {"ce-specversion": "1.0", "ce-id": "1", "ce-source": "/shop", "ce-type": "paid"}
        headers |= {"content-type": "application/protobuf", "authorization": f"Bearer {self.node.key}"}
        urllib.request.urlopen(urllib.request.Request(f"{self.node.url}/events", b"\x08\x01", headers)).close()
        self.assertEqual(self.next(), b"\x08\x01")
