"""Runs a real three-machine Kubernetes cluster on this host. Each machine has its own network namespace and /var.

`tests/deploy/run kubernetes` creates the enclosing namespaces. All processes exit when those are removed.
"""

import json
import os
import pathlib
import subprocess

from processes import eventually, run

# The control plane's address on the machine network, and the service and pod networks.
CONTROL_PLANE = "10.77.0.1"
SERVICES = "10.79.0.0/16"
PODS = "10.78.0.0/16"
TOKEN = "the-only-user-of-this-cluster"
# The kubelet would change these sysctls for the whole host. It leaves them alone if they appear to have these values.
SYSTEM_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}


class Cluster:
    def __init__(self, folder, tools):
        """Starts a control plane and three machines, with their data and logs in `folder`."""
        self.folder, self.tools = folder, tools
        self.processes = {}
        self.kubeconfig = folder / "kubeconfig"
        self.kubeconfig.write_text(json.dumps(self.access()))
        self.environment = {**os.environ, "KUBECONFIG": str(self.kubeconfig), "PATH": f"{tools}:{os.environ['PATH']}"}
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "machines", "type", "bridge")
        run("ip", "address", "add", f"{CONTROL_PLANE}/24", "dev", "machines")
        run("ip", "link", "set", "machines", "up")
        self.start_control_plane()
        self.machines = [Machine(self, ordinal) for ordinal in range(3)]
        # Service addresses exist only on the machines, so route them through the first one.
        run("ip", "route", "add", SERVICES, "via", self.machines[0].address)
        for machine in self.machines:
            ready = ["wait", "--for=condition=Ready", f"node/{machine.name}", "--timeout=1s"]
            eventually(f"{machine.name} is ready", lambda: self.succeeds(*ready))

    def access(self):
        server = {"server": f"https://{CONTROL_PLANE}:6443", "insecure-skip-tls-verify": True}
        return {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }

    def start(self, name, command, **options):
        """Starts a process that runs until the test ends, and logs its output to the cluster's folder."""
        with open(self.folder / f"{name}.log", "w", encoding="utf-8") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, **options)
        return self.processes[name]

    def stop(self):
        """Kills the processes that were started. The pods exit when the namespaces are removed."""
        for process in reversed(self.processes.values()):
            process.kill()
            process.wait()

    def check_processes(self):
        """Raises an error with the tail of the log if any process has exited."""
        for name, process in self.processes.items():
            if process.poll() is not None:
                log = (self.folder / f"{name}.log").read_text().splitlines()
                raise AssertionError("\n".join([f"{name} exited with {process.returncode}:", *log[-20:]]))

    def start_control_plane(self):
        self.start("etcd", [self.tools / "etcd", "--data-dir", self.folder / "etcd", "--unsafe-no-fsync"])
        signing = self.folder / "service-accounts.key"
        run("openssl", "genrsa", "-out", signing, "2048")
        tokens = self.folder / "tokens.csv"
        tokens.write_text(f"{TOKEN},test,test,system:masters\n")
        self.start(
            "kube-apiserver",
            [
                self.tools / "kube-apiserver",
                "--etcd-servers=http://127.0.0.1:2379",
                f"--advertise-address={CONTROL_PLANE}",
                f"--cert-dir={self.folder}/certificates",
                f"--token-auth-file={tokens}",
                "--authorization-mode=RBAC",
                "--kubelet-preferred-address-types=InternalIP",
                "--service-account-issuer=https://kubernetes.default.svc",
                f"--service-account-key-file={signing}",
                f"--service-account-signing-key-file={signing}",
                f"--service-cluster-ip-range={SERVICES}",
            ],
        )
        eventually("the API server", lambda: self.succeeds("get", "--raw", "/readyz"))
        access = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false"]
        keys = [f"--service-account-private-key-file={signing}", f"--cert-dir={self.folder}/certificates"]
        self.start("kube-controller-manager", [self.tools / "kube-controller-manager", *access, *keys])
        self.start("kube-scheduler", [self.tools / "kube-scheduler", *access])
        names = self.folder / "Corefile"
        names.write_text(
            f"cluster.local {{\n bind {CONTROL_PLANE}\n errors\n"
            f" kubernetes cluster.local {{\n  kubeconfig {self.kubeconfig} test\n }}\n}}\n"
        )
        self.start("coredns", [self.tools / "coredns", "-conf", names])

    def run(self, *command, **options):
        """Runs a command such as `kubectl` against the cluster and returns its output. Raises an error if it fails."""
        self.check_processes()
        return run(*command, env=self.environment, **options)

    def succeeds(self, *arguments):
        """Returns True if kubectl succeeds."""
        self.check_processes()
        command = ["kubectl", *arguments]
        return subprocess.run(command, env=self.environment, capture_output=True, check=False).returncode == 0


class Machine:
    """A Kubernetes node with a kubelet, containerd, kube-proxy, a disk and its own veth link."""

    def __init__(self, cluster, ordinal):
        self.cluster, self.name = cluster, f"machine-{ordinal}"
        self.address, self.pods = f"10.77.0.{ordinal + 10}", f"10.78.{ordinal}"
        self.folder = cluster.folder / self.name
        for name in ["var/lib", "run", "network"]:
            (self.folder / name).mkdir(parents=True)
        self.control_group = f"{os.environ['CONTROL_GROUP']}/{self.name}"
        for hierarchy in pathlib.Path("/sys/fs/cgroup").glob("*/"):
            if not hierarchy.is_symlink():
                (hierarchy / self.control_group).mkdir(parents=True, exist_ok=True)
        (self.folder / "var/run").symlink_to("/run")
        self.connect()
        self.start("containerd", "containerd", "--config", self.write("containerd.toml", self.containerd()))
        self.start(
            "kubelet",
            cluster.tools / "kubelet",
            f"--config={self.write('kubelet.json', json.dumps(self.kubelet()))}",
            f"--kubeconfig={cluster.kubeconfig}",
            f"--hostname-override={self.name}",
            f"--node-ip={self.address}",
        )
        # The conntrack limits apply to the whole host, so do not change them.
        connections = ["max-per-core", "tcp-timeout-established", "tcp-timeout-close-wait"]
        self.start(
            "kube-proxy",
            cluster.tools / "kube-proxy",
            f"--kubeconfig={cluster.kubeconfig}",
            f"--hostname-override={self.name}",
            f"--cluster-cidr={PODS}",
            *(f"--conntrack-{limit}=0" for limit in connections),
        )

    def connect(self):
        """Creates the machine's namespaces, which a sleeping process keeps alive, and connects them to the bridge."""
        holder = self.cluster.start(
            self.name, ["unshare", "--net", "--mount", "sh", "-c", "echo ready && exec sleep infinity"]
        )
        log = self.cluster.folder / f"{self.name}.log"
        eventually(f"the namespaces of {self.name}", lambda: "ready" in log.read_text())
        self.inside = ["nsenter", f"--target={holder.pid}", "--net", "--mount"]
        run("ip", "link", "add", self.name, "type", "veth", "peer", "name", "uplink", "netns", str(holder.pid))
        run("ip", "link", "set", self.name, "master", "machines", "up")
        run("ip", "route", "add", f"{self.pods}.0/24", "via", self.address)
        self.run("ip", "link", "set", "lo", "up")
        self.run("ip", "address", "add", f"{self.address}/24", "dev", "uplink")
        self.run("ip", "link", "set", "uplink", "up")
        self.run("ip", "route", "add", "default", "via", CONTROL_PLANE)
        for name in ["var", "run"]:
            self.run("mount", "--bind", self.folder / name, f"/{name}")
        for name, value in SYSTEM_SETTINGS.items():
            self.run("mount", "--bind", self.write(name.replace("/", "-"), f"{value}\n"), f"/proc/sys/{name}")

    def run(self, *command):
        return run(*self.inside, *command)

    def start(self, name, *command):
        self.cluster.start(f"{self.name}-{name}", [*self.inside, *command])

    def write(self, name, text):
        path = self.folder / name
        path.write_text(text)
        return path

    def load_images(self, archive):
        """Imports the images in a `docker save` archive into containerd."""
        self.run("ctr", "--namespace", "k8s.io", "images", "import", archive)

    def containerd(self):
        network = {
            "cniVersion": "1.0.0",
            "name": "pods",
            "plugins": [
                {
                    "type": "bridge",
                    "bridge": "pods",
                    "isGateway": True,
                    "hairpinMode": True,
                    "ipam": {
                        "type": "host-local",
                        "ranges": [[{"subnet": f"{self.pods}.0/24"}]],
                        "routes": [{"dst": "0.0.0.0/0"}],
                    },
                }
            ],
        }
        self.write("network/pods.conflist", json.dumps(network))
        return f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:latest"
# The test may not be permitted to lower OOM scores below its own.
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{self.cluster.tools.parent}/lib/cni"
conf_dir = "{self.folder}/network"
"""

    def kubelet(self):
        return {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": f"/{self.control_group}",
            "clusterDNS": [CONTROL_PLANE],
            "clusterDomain": "cluster.local",
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
            "failCgroupV1": False,
            "failSwapOn": False,
            "resolvConf": "",
            # Disable eviction, because the host's disk may be fuller than the default thresholds allow.
            "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%", "nodefs.inodesFree": "0%"},
            "imageGCHighThresholdPercent": 100,
        }
