"""The Helm chart on a Kubernetes of three machines: installed, upgraded, drained and removed while events go on."""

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
from processes import DEADLINE_SECONDS, PROGRAM, ROOT, build_image, docker_engine, eventually, run

CHART = ROOT / "deploy/helm/fanfare"
IMAGE = "fanfare:0.1.0"
TYPE = "test.kubernetes"
PEERS = ",".join(f"fanfare-{ordinal}.fanfare-peers" for ordinal in range(3))
PLAIN = {"peers": {"tls": {"existingSecret": "fanfare-peers"}}, "clients": {"allowPlaintext": True}}
# The sinks of the tests are pods.
SETTINGS = {"delivery": {"allow_cidrs": ["10.78.0.0/16", "10.79.0.0/16"], "allow_http": True}}


def save_images(folder):
    """An archive of the broker's image, and of the one that holds the namespaces of each pod."""
    pause, archive = folder / "pause", folder / "images.tar"
    pause.mkdir(parents=True)
    program = "int pause(void); int main(void) { for (;;) pause(); }"
    run("cc", "-static", "-x", "c", "-", "-o", pause / "pause", input=program)
    (pause / "Dockerfile").write_text('FROM scratch\nCOPY pause /\nENTRYPOINT ["/pause"]\n')
    with docker_engine(folder, "--bridge=none", "--iptables=false") as environment:
        build_image(folder / "image", IMAGE, environment)
        run("docker", "build", "-t", "pause", pause, env=environment)
        run("docker", "save", "-o", archive, IMAGE, "pause", env=environment)
    return archive


def volume(machine, namespace, disk="disk"):
    """An empty disk of a machine for a claim in the namespace."""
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
    """A pod that runs the program, as strict as its namespace demands."""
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
    """Connects to an address again and again, each time anew, and keeps what fails."""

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
        """A namespace that takes nothing but restricted pods, and a disk on each machine."""
        self.namespace = self.id().split("_")[-1]
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.apply(
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace, "labels": labels}},
            *(volume(machine, self.namespace) for machine in self.cluster.machines),
        )
        self.folder = self.cluster.folder / f"test-{self.namespace}"
        (self.folder / "bin").mkdir(parents=True)
        (self.folder / "bin/fanfare").symlink_to(PROGRAM)
        self.create_secret("fanfare-peers", PEERS)

    def tearDown(self):
        """Keeps the logs of the pods, and removes these."""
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
        """A secret with a certificate for the hosts."""
        made = run(PROGRAM, "cluster", "certs", "--dir", self.folder / name, hosts)
        self.kubectl("create", "secret", "generic", name, "--from-file", made)

    def helm(self, action, values):
        """Installs or upgrades the release, waits until it is ready, and gives the commands that Helm prints."""
        file = self.folder / "values.json"
        file.write_text(json.dumps({"persistence": {"storageClass": self.namespace}, "config": SETTINGS, **values}))
        printed = self.cluster.run("helm", "-n", self.namespace, action, "fanfare", CHART, "--values", file)
        commands = re.findall("^  (.+)$", printed, re.MULTILINE)
        self.shell(commands[0])
        return commands

    def shell(self, command, **variables):
        """The output of a command as Helm prints it."""
        path = f"{self.folder}/bin:{self.cluster.environment['PATH']}"
        environment = {**self.cluster.environment, "PATH": path, **variables}
        return run("sh", "-c", command, env=environment, timeout=DEADLINE_SECONDS)

    def install(self, values=PLAIN):
        commands = self.helm("install", values)
        self.key = self.shell(commands[1])
        self.address = self.kubectl("get", "service", "fanfare", "--output", "jsonpath={.spec.clusterIP}")
        return commands

    def fanfare(self, *arguments):
        """The program's answer through the service."""
        address = f"http://{self.address}:7070"
        return json.loads(run(PROGRAM, *arguments, "-o", "json", "--addr", address, "--key", self.key))

    def read_pod(self, name, field):
        """A field of the pod, empty if there is none."""
        return self.kubectl("get", "pod", name, "--ignore-not-found", "--output", f"jsonpath={{{field}}}")

    def start_flow(self):
        """Starts a pod that publishes without an end, and one to which the events are delivered."""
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
        """Ids of the events that the publisher was told to be stored, all of which it sent."""
        answers = [json.loads(line) for line in self.kubectl("logs", "publisher").splitlines()]
        self.assertEqual([answer for answer in answers if "position" not in answer], [])
        return {answer["id"] for answer in answers}

    def check_deliveries(self):
        """Waits until everything acknowledged by now has arrived."""
        acknowledged = self.acknowledged()
        received = lambda: self.kubectl("logs", "receiver").split()
        eventually("the events arrive", lambda: acknowledged <= set(received()))
        return len(acknowledged)

    def test_pods_are_replaced_under_load(self):
        self.install({**PLAIN, "peers": {"tls": {"mode": "off"}}})
        self.start_flow()
        with Connections((self.address, 7070)) as connections:
            # The machine on the way learns late that a pod ends, as in a cluster with much to do.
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
            # Certificates for the nodes come by two upgrades, the second with another changed value.
            self.helm("upgrade", {**PLAIN, "peers": {"tls": {"mode": "permissive", "existingSecret": "fanfare-peers"}}})
            self.helm("upgrade", {**PLAIN, "config": {**SETTINGS, "storage": {"retention": "8h"}}})
            count = self.check_deliveries()
        self.assertEqual(connections.failures, [], f"of {connections.count} connections")
        print(f"{count} events, {connections.count} connections", flush=True)
        environment = self.read_pod("fanfare-0", ".spec.containers[0].env")
        self.assertIn({"name": "FANFARE_STORAGE__RETENTION", "value": '"8h"'}, json.loads(environment))

    def test_a_second_machine_is_not_drained(self):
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

    def test_events_outlive_their_release(self):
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
        authority = str(self.folder / "clients/ca.crt")
        shown = self.shell(status.replace("KEY", self.key), FANFARE_CA=authority)
        self.assertIn("SUBSCRIPTION", shown)


if __name__ == "__main__":
    unittest.main()
