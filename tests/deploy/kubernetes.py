"""Installs, upgrades, drains and uninstalls the Helm chart on a three-machine Kubernetes cluster under load."""

import json
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import threading
import unittest

from machines import Cluster
from processes import DEADLINE_SECONDS, BINARY, ROOT, build_image, docker_engine, eventually, run

CHART = ROOT / "deploy/helm/fanfare"
IMAGE = "fanfare:0.1.0"
TYPE = "test.kubernetes"
PEERS = ",".join(f"fanfare-{ordinal}.fanfare-peers" for ordinal in range(3))
PLAIN = {"peers": {"tls": {"existingSecret": "fanfare-peers"}}, "clients": {"allowPlaintext": True}}
# The test sinks are pods, so allow the pod and service networks.
SETTINGS = {"delivery": {"allow_cidrs": ["10.78.0.0/16", "10.79.0.0/16"], "allow_http": True}}


def save_images(folder):
    """Builds the Fanfare image and the pod sandbox (pause) image, and returns an archive of both."""
    pause, archive = folder / "pause", folder / "images.tar"
    pause.mkdir(parents=True)
    source = "int pause(void); int main(void) { for (;;) pause(); }"
    run("cc", "-static", "-x", "c", "-", "-o", pause / "pause", input=source)
    (pause / "Dockerfile").write_text('FROM scratch\nCOPY pause /\nENTRYPOINT ["/pause"]\n')
    with docker_engine(folder, "--bridge=none", "--iptables=false") as environment:
        build_image(folder / "image", IMAGE, environment)
        run("docker", "build", "-t", "pause", pause, env=environment)
        run("docker", "save", "-o", archive, IMAGE, "pause", env=environment)
    return archive


def volume(machine, namespace, disk="disk"):
    """Returns an empty PersistentVolume on `machine` for a claim in `namespace`."""
    path = machine.folder / f"{namespace}-{disk}"
    path.mkdir()
    host = {"key": "kubernetes.io/hostname", "operator": "In", "values": [machine.name]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": f"{namespace}-{machine.name}-{disk}"},
        "spec": {
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": namespace,
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        },
    }


def pod(name, *arguments):
    """Returns a pod that runs the binary and satisfies the restricted Pod Security Standard."""
    security = {
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "runAsNonRoot": True,
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    container = {"name": name, "image": IMAGE, "args": arguments, "securityContext": security}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"run": name}},
        "spec": {"containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 1},
    }


class Connections:
    """Repeatedly opens new connections to an address and records the failures."""

    def __init__(self, address):
        self.address, self.count, self.failures = address, 0, []
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def run(self):
        while not self.ended.wait(0.01):
            try:
                socket.create_connection(self.address, timeout=1).close()
            except OSError as error:
                self.failures.append(str(error))
            self.count += 1

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.ended.set()
        self.thread.join()


class Kubernetes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = pathlib.Path(os.environ["TEST_FOLDER"])
        archive = save_images(folder / "images")
        cls.cluster = Cluster(folder, pathlib.Path(os.environ["KUBERNETES"]))
        cls.addClassCleanup(cls.cluster.stop)
        for machine in cls.cluster.machines:
            machine.load_images(archive)

    def setUp(self):
        """Creates a namespace that admits only restricted pods, and a volume on each machine."""
        self.namespace = self.id().split("_")[-1]
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.apply(
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace, "labels": labels}},
            *(volume(machine, self.namespace) for machine in self.cluster.machines),
        )
        self.folder = self.cluster.folder / f"test-{self.namespace}"
        (self.folder / "bin").mkdir(parents=True)
        (self.folder / "bin/fanfare").symlink_to(BINARY)
        self.create_secret("fanfare-peers", PEERS)

    def tearDown(self):
        """Saves the pods' logs and deletes the namespace."""
        for machine in self.cluster.machines:
            for logs in (machine.folder / "var/log/pods").glob(f"{self.namespace}_*"):
                shutil.copytree(logs, self.folder / logs.name)
        self.kubectl("delete", "namespace", self.namespace, "--wait=false")

    def kubectl(self, *arguments, **options):
        return self.cluster.run("kubectl", "--namespace", self.namespace, *arguments, **options)

    def apply(self, *objects):
        items = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl("apply", "--filename", "-", input=json.dumps(items))

    def create_secret(self, name, hosts):
        """Creates a Secret with a certificate for `hosts`."""
        created = run(BINARY, "cluster", "certs", "--dir", self.folder / name, hosts)
        self.kubectl("create", "secret", "generic", name, "--from-file", created)

    def helm(self, action, values):
        """Installs or upgrades the release, waits until it is ready, and returns the commands in its notes."""
        file = self.folder / "values.json"
        file.write_text(json.dumps({"persistence": {"storageClass": self.namespace}, "config": SETTINGS, **values}))
        printed = self.cluster.run("helm", "-n", self.namespace, action, "fanfare", CHART, "--values", file)
        commands = re.findall("^  (.+)$", printed, re.MULTILINE)
        self.shell(commands[0])
        return commands

    def shell(self, command, **variables):
        """Runs a command from the release notes and returns its output."""
        path = f"{self.folder}/bin:{self.cluster.environment['PATH']}"
        environment = {**self.cluster.environment, "PATH": path, **variables}
        return run("sh", "-c", command, env=environment, timeout=DEADLINE_SECONDS)

    def install(self, values=PLAIN):
        commands = self.helm("install", values)
        self.key = self.shell(commands[1])
        self.address = self.kubectl("get", "service", "fanfare", "--output", "jsonpath={.spec.clusterIP}")
        return commands

    def fanfare(self, *arguments):
        """Runs a client command against the Service and returns its parsed output."""
        address = f"http://{self.address}:7070"
        return json.loads(run(BINARY, *arguments, "-o", "json", "--addr", address, "--key", self.key))

    def read_pod(self, name, field):
        """Returns a field of a pod, or an empty string if the pod does not exist."""
        return self.kubectl("get", "pod", name, "--ignore-not-found", "--output", f"jsonpath={{{field}}}")

    def start_flow(self):
        """Starts a pod that publishes continuously and a pod that receives the events."""
        self.apply(pod("receiver", "receiver", "--listen", "0.0.0.0:7079"))
        self.kubectl("expose", "pod", "receiver", "--port=7079")
        self.fanfare("type", "create", TYPE)
        url = f"http://receiver.{self.namespace}.svc.cluster.local:7079/webhook"
        sink = self.fanfare("sink", "create", "webhook", "--url", url)["id"]
        self.fanfare("subscription", "create", "--sink", sink, "--type", TYPE)
        node = ["--addr", f"http://fanfare.{self.namespace}:7070", "--key", self.key]
        self.apply(pod("publisher", "publish", TYPE, "{}", "--count=1000000", "--rate=50", "-o", "json", *node))
        self.kubectl("wait", "--for=condition=Ready", "pod/publisher", "pod/receiver", "--timeout=60s")
        eventually("events are acknowledged", self.acknowledged)

    def acknowledged(self):
        """Returns the IDs of the acknowledged events, and asserts that no publish has failed."""
        responses = [json.loads(line) for line in self.kubectl("logs", "publisher").splitlines()]
        self.assertEqual([response for response in responses if "position" not in response], [])
        return {response["id"] for response in responses}

    def check_deliveries(self):
        """Waits until every event acknowledged so far has been delivered."""
        acknowledged = self.acknowledged()
        received = lambda: self.kubectl("logs", "receiver").split()
        eventually("the events arrive", lambda: acknowledged <= set(received()))
        return len(acknowledged)

    def test_pods_are_replaced_under_load(self):
        self.install({**PLAIN, "peers": {"tls": {"mode": "off"}}})
        self.start_flow()
        with Connections((self.address, 7070)) as connections:
            # Delay the endpoint update on the ingress machine, as would happen in a busy cluster.
            proxy = self.cluster.processes["machine-0-kube-proxy"]
            proxy.send_signal(signal.SIGSTOP)
            deleted = self.read_pod("fanfare-1", ".metadata.uid")
            self.kubectl("delete", "pod", "fanfare-1", "--wait=false")
            seen = connections.count
            eventually("200 connections", lambda: connections.count > seen + 200)
            proxy.send_signal(signal.SIGCONT)
            self.assertEqual(connections.failures, [], f"of {connections.count} connections")
            eventually("another pod", lambda: self.read_pod("fanfare-1", ".metadata.uid") not in ("", deleted))
            self.kubectl("rollout", "status", "statefulset/fanfare")
            self.check_deliveries()
            # Enabling TLS between nodes takes two upgrades. The second one also changes a setting.
            self.helm("upgrade", {**PLAIN, "peers": {"tls": {"mode": "permissive", "existingSecret": "fanfare-peers"}}})
            self.helm("upgrade", {**PLAIN, "config": {**SETTINGS, "storage": {"retention": "8h"}}})
            count = self.check_deliveries()
        self.assertEqual(connections.failures, [], f"of {connections.count} connections")
        print(f"{count} events, {connections.count} connections", flush=True)
        environment = self.read_pod("fanfare-0", ".spec.containers[0].env")
        self.assertIn({"name": "FANFARE_STORAGE__RETENTION", "value": '"8h"'}, json.loads(environment))

    def test_disruption_budget_blocks_second_drain(self):
        self.install()
        self.start_flow()
        machines = [self.read_pod(f"fanfare-{ordinal}", ".spec.nodeName") for ordinal in range(2)]
        self.addCleanup(self.kubectl, "uncordon", *machines)
        drain = ["drain", "--pod-selector=app.kubernetes.io/name=fanfare", "--timeout=60s"]
        self.kubectl(*drain, machines[0])
        with self.assertRaisesRegex(AssertionError, "violate the pod's disruption budget"):
            self.kubectl(*drain, "--timeout=3s", machines[1])
        self.check_deliveries()
        self.kubectl("uncordon", *machines)
        self.kubectl("rollout", "status", "statefulset/fanfare")
        self.check_deliveries()

    def test_a_lost_disk_is_replaced(self):
        self.install()
        self.start_flow()
        name = self.read_pod("fanfare-1", ".spec.nodeName")
        [machine] = [found for found in self.cluster.machines if found.name == name]
        self.apply(volume(machine, self.namespace, "spare"))
        self.kubectl("delete", "persistentvolumeclaim", "data-fanfare-1", "--wait=false")
        self.kubectl("delete", "pod", "fanfare-1")
        replace = ["cluster", "replace", "fanfare-1.fanfare-peers:7071", "--key", self.key]
        self.kubectl("exec", "fanfare-0", "--", "fanfare", *replace)
        self.kubectl("rollout", "status", "statefulset/fanfare", "--timeout=60s")
        self.check_deliveries()

    def test_events_survive_reinstall(self):
        self.install()
        self.fanfare("type", "create", TYPE)
        published = self.fanfare("publish", TYPE, '{"total": 42}')
        self.cluster.run("helm", "-n", self.namespace, "uninstall", "fanfare", "--wait")
        self.install()
        self.assertEqual(self.fanfare("event", "get", published["id"])["event"]["data"], {"total": 42})

    def test_one_node_is_reached_from_outside(self):
        self.create_secret("clients", "localhost")
        values = {"replicaCount": 1, "clients": {"tls": {"existingSecret": "clients"}}}
        *_, forward, status = self.install(values)
        options = {"env": self.cluster.environment, "stdout": subprocess.PIPE, "text": True}
        forwarding = self.enterContext(subprocess.Popen(forward.split(), **options))
        self.addCleanup(forwarding.terminate)
        self.assertIn("Forwarding", forwarding.stdout.readline())
        ca = str(self.folder / "clients/ca.crt")
        shown = self.shell(status.replace("KEY", self.key), FANFARE_CA=ca)
        self.assertIn("SUBSCRIPTION", shown)


if __name__ == "__main__":
    unittest.main()
