"""Tests on a private Docker engine that the cluster in compose.yaml keeps delivering when a container is killed."""

import functools
import json
import pathlib
import shutil
import subprocess
import tempfile
import unittest

from processes import BINARY, ROOT, build_image, docker_engine, eventually, run


class Compose(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        engine = self.enterContext(docker_engine(self.folder))
        self.environment = {**engine, "COMPOSE_PROJECT_NAME": "fanfare-test"}
        build_image(self.folder / "image", "fanfare", self.environment)
        # The compose file expects the certificates in its own directory.
        shutil.copy(ROOT / "deploy/compose.yaml", self.folder)
        created = run(BINARY, "cluster", "certs", "--dir", self.folder / "certificates", "node-1", "node-2", "node-3")
        run("chmod", "-R", "a+rX", *created.splitlines())

    def docker(self, *arguments):
        return run("docker", *arguments, env=self.environment)

    def compose(self, *arguments):
        return run("docker-compose", "-f", self.folder / "compose.yaml", *arguments, env=self.environment)

    def is_healthy(self, node):
        """Returns True if the container's health check, which runs every ten seconds, has passed."""
        container = self.compose("ps", "--quiet", node)
        return self.docker("inspect", "--format", "{{.State.Health.Status}}", container) == "healthy"

    def fanfare(self, port, *arguments):
        address = f"http://127.0.0.1:{port}"
        return json.loads(run(BINARY, *arguments, "-o", "json", "--addr", address, "--key", self.key))

    def responds(self, port):
        check = [BINARY, "health", "--addr", f"http://127.0.0.1:{port}"]
        return subprocess.run(check, capture_output=True, check=False).returncode == 0

    def publish(self, port, count):
        """Publishes `count` events through the node at `port` and returns their IDs."""
        ids = []
        for _ in range(count):
            ids.append(self.fanfare(port, "publish", "test.compose", "{}")["id"])
        return ids

    def test_cluster_keeps_delivering_while_each_node_restarts(self):
        self.addCleanup(self.compose, "down", "--volumes")
        self.compose("up", "--detach", "--no-build")
        nodes = {"node-1": 7070, "node-2": 7170, "node-3": 7270}
        eventually("the nodes are healthy", lambda: all(map(self.is_healthy, nodes)))
        self.key = self.compose("exec", "-T", "node-1", "fanfare", "account", "first-key")
        self.fanfare(7070, "type", "create", "test.compose")
        sink = self.fanfare(7070, "sink", "create", "webhook", "--url", "http://receiver:7079/webhook")["id"]
        self.fanfare(7070, "subscription", "create", "--sink", sink, "--type", "test.compose")

        def arrive(ids):
            received = lambda: self.compose("logs", "--no-color", "receiver").split()
            eventually("the events arrive", lambda: set(ids) <= set(received()))

        arrive(self.publish(nodes["node-2"], 20))
        # Kill each node in turn, so that the leader of the account's partition is killed at least once.
        for killed, other in [("node-1", "node-2"), ("node-2", "node-3"), ("node-3", "node-1")]:
            self.docker("kill", self.compose("ps", "--quiet", killed))
            arrive(self.publish(nodes[other], 20))
            self.compose("start", killed)
            eventually(f"{killed} is healthy", functools.partial(self.responds, nodes[killed]))
        arrive(self.publish(nodes["node-3"], 20))


if __name__ == "__main__":
    unittest.main()
