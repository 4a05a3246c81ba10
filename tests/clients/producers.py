"""Publishes and reads with ordinary clients: through a default nginx, with compression, and with oversized bodies."""

import gzip
import http.client
import json
import subprocess
import unittest
import urllib.request

import grpc

from harness import DEADLINE_SECONDS, Node, eventually, free_port, is_open

NGINX = """
daemon off;
master_process off;
user root;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    server {{
        listen 127.0.0.1:{port};
        location / {{ proxy_pass {url}; }}
        # The default in older versions of nginx.
        location /old/ {{ proxy_pass {url}/; proxy_http_version 1.0; }}
    }}
}}
"""


def field(number, value):
    """Encodes a protobuf field of less than 128 bytes."""
    return bytes([number << 3 | 2, len(value)]) + value


class Producers(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(Node())
        self.node.fanfare("type", "create", "order.paid")
        self.headers = {"authorization": f"Bearer {self.node.key}", "content-type": "application/cloudevents+json"}

    def start_nginx(self):
        port, folder = free_port(), self.node.folder
        # The build from conda-forge keeps its temporary files here.
        (folder / "var/tmp/nginx").mkdir(parents=True)
        (folder / "nginx.conf").write_text(NGINX.format(port=port, url=self.node.url))
        nginx = self.enterContext(subprocess.Popen(["nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"]))
        self.addCleanup(nginx.terminate)
        eventually(lambda: is_open(port) or nginx.poll() is not None)
        return f"http://127.0.0.1:{port}"

    def test_compressed_events_and_server_sent_events_pass_through_nginx(self):
        proxy = self.start_nginx()
        for url in f"{proxy}/events", f"{proxy}/old/events":
            read = urllib.request.Request(f"{url}?type=order.*", headers=self.headers)
            with urllib.request.urlopen(read, timeout=DEADLINE_SECONDS) as stream:
                event = {"specversion": "1.0", "id": url, "source": "/shop", "type": "order.paid"}
                body, headers = gzip.compress(json.dumps(event).encode()), self.headers | {"content-encoding": "gzip"}
                urllib.request.urlopen(urllib.request.Request(url, body, headers)).close()
                line = next(line for line in stream if line.startswith(b"data: "))
                self.assertEqual(json.loads(line.removeprefix(b"data: "))["id"], url)

    def test_grpc_with_gzip(self):
        channel = self.enterContext(grpc.insecure_channel(f"127.0.0.1:{self.node.port}", compression=grpc.Compression.Gzip))
        publish = channel.unary_unary("/fanfare.v1.PublisherService/Publish")
        options = {"metadata": [("authorization", self.headers["authorization"])], "timeout": DEADLINE_SECONDS}
        # The library compresses a message only if that makes it smaller.
        identifier = "a" * 80
        event = field(1, identifier.encode()) + field(2, b"/shop") + field(3, b"1.0") + field(4, b"order.paid")
        publish(field(1, event), **options)
        self.assertEqual(self.node.fanfare("event", "tail", "--type", "order.*", "--from", "earliest", "--no-follow")["event"]["id"], identifier)
        with self.assertRaisesRegex(grpc.RpcError, "when uncompressed"):
            publish(bytes(16 << 20), **options)

    def test_a_client_that_sends_its_whole_body_first_gets_the_error(self):
        for path, headers, status in [("/events", self.headers, 413), ("/events", {}, 401), ("/unknown", {}, 404)]:
            connection = http.client.HTTPConnection("127.0.0.1", self.node.port, timeout=DEADLINE_SECONDS)
            self.addCleanup(connection.close)
            connection.request("POST", path, bytes(32 << 20), headers)
            self.assertEqual(connection.getresponse().status, status)
