"""Tests that the Helm chart renders valid Kubernetes objects and a configuration that the binary can run with."""

import base64
import itertools
import json
import os
import pathlib
import re
import subprocess
import tempfile
import time
import tomllib
import unittest
import urllib.error
import urllib.request

import kubernetes_validate
import yaml

ROOT = pathlib.Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/fanfare"
KUBERNETES = ["1.30", "1.32", "1.34", "1.37"]
SECURED = {"peers": {"tls": {"existingSecret": "peers"}}, "clients": {"tls": {"existingSecret": "clients"}}}
PLAIN = {"peers": {"tls": {"mode": "off"}}, "clients": {"allowPlaintext": True}}
DEADLINE_SECONDS = 180
PASSWORD = "correct-horse-battery-staple"


def helm(*arguments, values=None):
    """Runs Helm, passing `values` in a temporary file."""
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(values or {}, file)
        file.flush()
        command = ["helm", *arguments, "--values", file.name]
        return subprocess.run(command, capture_output=True, text=True, check=False)


def render(values, release="fanfare"):
    """Renders a release and returns its objects, keyed by kind and name."""
    rendered = helm("template", release, CHART, values=values)
    if rendered.returncode != 0:
        raise AssertionError(rendered.stderr)
    objects = [found for found in yaml.safe_load_all(rendered.stdout) if found]
    return {(found["kind"], found["metadata"]["name"]): found for found in objects}


class Rendering(unittest.TestCase):
    def test_all_value_combinations_render_valid_objects(self):
        choices = [
            [{"replicaCount": 1}, {"replicaCount": 3}],
            [SECURED, PLAIN, {**SECURED, "peers": {"tls": {"mode": "permissive", "existingSecret": "peers"}}}],
            [
                {},
                {
                    "image": {"repository": "registry.example/fanfare", "digest": "sha256:" + "0" * 64},
                    "imagePullSecrets": [{"name": "registry"}],
                    "config": {"storage": {"retention": "8h"}, "delivery": {"allow_cidrs": ["10.20.0.0/16"]}},
                    "extraEnv": [{"name": "AWS_REGION", "value": "eu-west-1"}],
                    "service": {"type": "LoadBalancer", "port": 443, "annotations": {"a": "b"}},
                    "persistence": {"size": "1Ti", "storageClass": "fast", "encryptionKeysSecret": "keys"},
                    "resources": {"requests": {"cpu": "1"}, "limits": {"memory": "4Gi"}},
                    "podAntiAffinity": "preferred",
                    "nodeSelector": {"disk": "ssd"},
                    "tolerations": [{"key": "broker", "operator": "Exists"}],
                    "priorityClassName": "high",
                    "podAnnotations": {"a": "b"},
                    "podLabels": {"team": "events"},
                    "serviceAccountName": "fanfare",
                    "networkPolicy": {
                        "clients": [{"namespaceSelector": {"matchLabels": {"shop": "yes"}}}],
                        "monitoring": [{"podSelector": {}}],
                        "sinks": [{"ports": [{"port": 443}]}],
                    },
                    "metrics": {"serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}}},
                },
                {"podAntiAffinity": "none", "networkPolicy": {"enabled": False}},
            ],
        ]
        for chosen in itertools.product(*choices):
            values = {key: value for choice in chosen for key, value in choice.items()}
            linted = helm("lint", "--strict", CHART, values=values)
            self.assertEqual(linted.returncode, 0, linted.stdout + linted.stderr)
            for (kind, name), found in render(values, "shop").items():
                self.assertTrue(name.startswith("shop-fanfare"), name)
                # This is a custom resource of the Prometheus Operator, so Kubernetes has no schema for it.
                if kind == "ServiceMonitor":
                    continue
                for version in KUBERNETES:
                    kubernetes_validate.validate(found, version, strict=True)

    def test_invalid_values_are_rejected(self):
        for wrong, message in [
            ({"replicaCount": 2}, "replicaCount"),
            ({"replicaCount": 5}, "replicaCount"),
            ({"persistance": {}}, "persistance"),
            ({"config": {"storage": {"retnetion": "8h"}}}, "retnetion"),
            ({"config": {"publish": {"partitions": "12"}}}, "partitions"),
            ({"peers": {"tls": {"mode": "strict"}}}, "peers.tls.existingSecret"),
            ({"clients": {}}, "clients.allowPlaintext"),
        ]:
            rejected = helm("template", "fanfare", CHART, values={**PLAIN, **wrong})
            self.assertNotEqual(rejected.returncode, 0, wrong)
            self.assertIn(message, rejected.stderr)


class Pod:
    """Runs a pod's containers as local processes. Each pod's host name resolves to its own loopback address."""

    def __init__(self, stateful_set, ordinal, folder, secrets):
        spec = stateful_set["spec"]["template"]["spec"]
        self.name = f"{stateful_set['metadata']['name']}-{ordinal}"
        self.address = f"127.77.0.{ordinal + 1}"
        self.host = f"{self.name}.{stateful_set['spec']['serviceName']}"
        self.init, [self.container] = spec.get("initContainers", []), spec["containers"]
        self.folder, self.process = folder, None
        sources = {volume["name"]: secrets[volume["secret"]["secretName"]] for volume in spec.get("volumes", [])}
        sources["data"] = folder / self.name
        self.mounts = {mount["mountPath"]: str(sources[mount["name"]]) for mount in self.container["volumeMounts"]}

    def environment(self, container):
        """Builds the environment as the kubelet would, but with local addresses and paths."""
        variables = {}
        for variable in container["env"]:
            if "valueFrom" in variable:
                assert variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}, variable
                value = self.name
            else:
                value = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], variable["value"])
            for inside, outside in self.mounts.items():
                value = value.replace(inside, outside)
            variables[variable["name"]] = value.replace("0.0.0.0", self.address)
        # The chart leaves the data directory at its default.
        default = tomllib.loads((ROOT / "deploy/config.example.toml").read_text())["node"]["data_dir"]
        return {"FANFARE_NODE__DATA_DIR": self.mounts[default], **variables}

    def run(self, container, arguments, **options):
        """Runs the binary with a container's environment, in a mount namespace with the test's hosts file."""
        inside = 'mount --bind "$0" /etc/hosts && exec "$@"'
        binary = os.environ["FANFARE_BINARY"]
        command = ["unshare", "--mount", "sh", "-c", inside, self.folder / "hosts", binary, *arguments]
        return subprocess.Popen(command, env=self.environment(container), **options)

    def start(self):
        for container in self.init:
            assert self.run(container, container["args"]).wait(DEADLINE_SECONDS) == 0, "an init container failed"
        with open(self.folder / f"{self.name}.log", "w", encoding="utf-8") as log:
            self.process = self.run(self.container, self.container["args"], stderr=log)

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.wait(DEADLINE_SECONDS)

    def execute(self, *arguments):
        """Runs a command as `kubectl exec` would and returns its output."""
        process = self.run(self.container, arguments, stdout=subprocess.PIPE, text=True)
        output, _ = process.communicate(timeout=DEADLINE_SECONDS)
        assert process.returncode == 0, arguments
        return output.strip()

    def responds(self, probe):
        """Returns True if the probe succeeds."""
        target = self.container[probe]["httpGet"]
        [port] = [port["containerPort"] for port in self.container["ports"] if port["name"] == target["port"]]
        try:
            with urllib.request.urlopen(f"http://{self.address}:{port}{target['path']}", timeout=5):
                return True
        except (urllib.error.URLError, TimeoutError):
            return False


class Running(unittest.TestCase):
    def start(self, values):
        """Starts the pods of a release and waits until all of their probes succeed."""
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        small = {
            "publish": {"partitions": 2},
            "storage": {"segment_bytes": "4MiB", "pool_segments_max": 2, "retention_bytes": "64MiB"},
        }
        [stateful_set] = [
            found for (kind, _), found in render({**values, "config": small}).items() if kind == "StatefulSet"
        ]
        replicas = range(stateful_set["spec"]["replicas"])
        hosts = ",".join(f"fanfare-{ordinal}.fanfare-peers" for ordinal in replicas)
        created = subprocess.run(
            [os.environ["FANFARE_BINARY"], "cluster", "certs", "--dir", folder / "certificates", hosts],
            check=True,
            capture_output=True,
            text=True,
        )
        (folder / "keys").mkdir()
        (folder / "keys/keys").write_bytes(base64.b64encode(os.urandom(32)))
        secrets = {"peers": pathlib.Path(created.stdout.strip()), "keys": folder / "keys"}
        pods = [Pod(stateful_set, ordinal, folder, secrets) for ordinal in replicas]
        lines = ["127.0.0.1 localhost", *(f"{pod.address} {pod.host}" for pod in pods)]
        (folder / "hosts").write_text("\n".join(lines) + "\n")
        for pod in pods:
            self.addCleanup(pod.stop)
            pod.start()
        deadline = time.monotonic() + DEADLINE_SECONDS
        probes = ["startupProbe", "livenessProbe", "readinessProbe"]
        while not all(pod.responds(probe) for pod in pods for probe in probes):
            logs = "\n".join((folder / f"{pod.name}.log").read_text() for pod in pods)
            self.assertLess(time.monotonic(), deadline, f"the pods are not ready:\n{logs}")
            for pod in pods:
                self.assertIsNone(pod.process.poll(), f"{pod.name} exited:\n{logs}")
            time.sleep(0.1)
        return pods

    def publish_through_the_first_and_read_through_the_last(self, pods):
        key = pods[0].execute("account", "first-key")
        first, last = (["--addr", f"http://{pod.address}:7070", "--key", key] for pod in (pods[0], pods[-1]))
        pods[0].execute("type", "create", "test.chart", *first)
        published = json.loads(pods[0].execute("publish", "test.chart", '{"total": 42}', "-o", "json", *first))
        read = json.loads(pods[0].execute("event", "get", published["id"], "-o", "json", *last))
        self.assertEqual(read["event"]["data"], {"total": 42}, read)

    def files_with_the_password_of_a_sink(self, pods):
        """Creates a sink with a password in its URL, and returns the pods' files that contain the password."""
        caller = ["--addr", f"http://{pods[0].address}:7070", "--key", pods[0].execute("account", "first-key")]
        url = f"https://user:{PASSWORD}@example.com/hook"
        pods[0].execute("sink", "create", "webhook", "--url", url, *caller)
        for pod in pods:
            pod.stop()
        written = [file for pod in pods for file in (pod.folder / pod.name).rglob("*") if file.is_file()]
        self.assertGreater(len(written), 10 * len(pods))
        return [file for file in written if PASSWORD.encode() in file.read_bytes()]

    def test_three_pods_form_cluster_and_encrypt_secrets(self):
        encrypted = {"persistence": {"encryptionKeysSecret": "keys"}}
        pods = self.start({**PLAIN, **encrypted, "peers": {"tls": {"existingSecret": "peers"}}})
        self.assertEqual(len(pods), 3)
        self.publish_through_the_first_and_read_through_the_last(pods)
        self.assertEqual(self.files_with_the_password_of_a_sink(pods), [])

    def test_single_pod_is_initialized_only_once(self):
        [pod] = self.start({**PLAIN, "replicaCount": 1})
        self.publish_through_the_first_and_read_through_the_last([pod])
        pod.stop()
        pod.start()
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not pod.responds("readinessProbe"):
            self.assertLess(time.monotonic(), deadline, "the pod did not become ready again")
            time.sleep(0.1)
        # Without encryption the password must be found, which shows that the search works.
        self.assertNotEqual(self.files_with_the_password_of_a_sink([pod]), [])


if __name__ == "__main__":
    unittest.main()
