"""Kubernetes with its default settings, laid out as kubeadm does it: etcd, API server, controller manager and scheduler
on each manager, a kubelet with containerd on each node. The parts speak to etcd in the clear and all prove themselves
by one token, which saves them work."""

import http.client
import ssl
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from nodes import IMAGE, MANAGERS, TOP, Cluster, request, sh, until

TOKEN, TASK_IMAGE = "peers", "docker.io/library/idle:1"
PODS = "/api/v1/namespaces/default/pods"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"

# containerd and the kubelet find their directories, which are new after each start of the node, and a control group.
PREPARE = """
mkdir -p /run/containerd /run/netns /var/lib/kubelet "$1/kubelet"
mount --bind "$1/kubelet" /var/lib/kubelet
cd /sys/fs/cgroup
if [ -e cgroup.controllers ]; then
    mkdir -p "peers/$2"
    for group in . peers; do for controller in $(cat $group/cgroup.controllers); do
        echo "+$controller" >$group/cgroup.subtree_control || true; done; done
else
    for group in */; do [ ! -e $group/cgroup.clone_children ] || mkdir -p "$group/peers/$2"; done
    for file in cpuset.mems cpuset.cpus; do
        cat cpuset/$file >cpuset/peers/$file
        cat cpuset/$file >"cpuset/peers/$2/$file"
    done
fi
"""


def deployment(name: str, replicas: int) -> dict[str, object]:
    labels = {"app": name}
    container = {"name": "idle", "image": TASK_IMAGE, "imagePullPolicy": "Never"}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}}}}


class Kubernetes(Cluster):
    KINDS = {"etcd --name": "manager", "kube-apiserver ": "manager", "kube-controller-manager ": "manager",
             "kube-scheduler ": "manager", "kubelet ": "worker", "containerd --config": "worker",
             "containerd-shim": "task"}

    def __init__(self, nodes=4, managers=MANAGERS, kubelets=True, controller_flags=(), client_flags=()):
        super().__init__("kubernetes", nodes, managers)
        self.workers = self.nodes if kubelets else []
        self.controller_flags, self.client_flags = controller_flags, client_flags
        self.cert, self.key, self.tokens = (f"{self.dir}/{name}" for name in ("cert.pem", "key.pem", "tokens.csv"))
        addresses = ["127.0.0.1", "10.96.0.1"] + [node.address for node in self.nodes]
        names = "subjectAltName=" + ",".join(f"IP:{address}" for address in addresses)
        sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "9", "-subj", "/CN=peers",
           "-addext", names, "-keyout", self.key, "-out", self.cert)
        self.tls = ssl.create_default_context(cafile=self.cert)
        with open(self.tokens, "w") as file:
            file.write(f"{TOKEN},admin,admin,system:masters\n")

    def repair(self):
        """Starts what is missing, and waits until the cluster is whole."""
        for node in self.nodes:
            if not node.init:
                node.on()
        for node in self.managers:
            self.start_etcd(node)
        for node in self.managers:
            self.start_manager(node)
        until(lambda: self.api("GET", "/api/v1/namespaces/default/serviceaccounts/default"), 120, "the API")
        for node in self.workers:
            self.start_worker(node)
        until(lambda: self.leader() and self.ready() >= len(self.workers), 180, "all nodes")

    def start_etcd(self, node):
        peer, client = f"http://{node.address}:2380", "http://127.0.0.1:2379"
        peers = ",".join(f"{node.name}=http://{node.address}:2380" for node in self.managers)
        node.start("etcd", "etcd", "--name", node.name, "--data-dir", f"{node.dir}/etcd", "--log-level", "warn",
                   "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer,
                   "--initial-advertise-peer-urls", peer, "--initial-cluster", peers,
                   "--listen-metrics-urls", f"http://{node.address}:2381")

    def start_manager(self, node):
        config = self.kubeconfig(node, node)
        node.start("apiserver", "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
                   f"--bind-address={node.address}", f"--advertise-address={node.address}",
                   "--service-cluster-ip-range=10.96.0.0/24", "--kubelet-preferred-address-types=InternalIP",
                   "--service-account-issuer=https://peers", f"--service-account-key-file={self.key}",
                   f"--service-account-signing-key-file={self.key}", "--authorization-mode=Node,RBAC",
                   f"--token-auth-file={self.tokens}", f"--tls-cert-file={self.cert}",
                   f"--tls-private-key-file={self.key}")
        node.start("controllers", "kube-controller-manager", f"--kubeconfig={config}", "--bind-address=127.0.0.1",
                   f"--service-account-private-key-file={self.key}", f"--root-ca-file={self.cert}",
                   "--use-service-account-credentials=true", *self.controller_flags, *self.client_flags)
        node.start("scheduler", "kube-scheduler", f"--kubeconfig={config}", "--bind-address=127.0.0.1",
                   *self.client_flags)

    def start_worker(self, node):
        if node.runs("kubelet"):
            return
        node.run("sh", "-ec", PREPARE, "prepare", node.dir, node.name)
        node.write("cni/peers.conflist", {"cniVersion": "0.4.0", "name": "peers", "plugins": [{
            "type": "bridge", "bridge": "cni0", "isGateway": True, "ipam": {
                "type": "host-local", "subnet": f"10.244.{node.number}.0/24", "dataDir": f"{node.dir}/ipam"}}]})
        # Some machines let nobody lower an `oom_score_adj`, hence the restriction.
        node.start("containerd", "containerd", "--config", node.write("containerd.toml", f"""
version = 2
root = "{node.dir}/containerd"
state = "/run/containerd"
[grpc]
address = "/run/containerd/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{TASK_IMAGE}"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{TOP}/debian/usr/lib/cni"
conf_dir = "{node.dir}/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
"""))
        until(lambda: node.run("ctr", "-n", "k8s.io", "images", "import", IMAGE) or True, 30, "containerd")
        config = node.write("kubelet.json", {
            "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "address": node.address,
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"}, "cgroupDriver": "cgroupfs", "failCgroupV1": False,
            "cgroupRoot": f"/peers/{node.name}", "enforceNodeAllocatable": [], "makeIPTablesUtilChains": False,
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock", "resolvConf": "",
            "clusterDomain": "cluster.local",
            # By default, pods are evicted when less than 15% of the disk is free, however large it is.
            "evictionHard": {"memory.available": "100Mi"}, "imageGCHighThresholdPercent": 100,
            "registerWithTaints": []})
        server = node if node in self.managers else self.managers[-1]
        node.start("kubelet", "kubelet", f"--config={config}", f"--hostname-override={node.name}",
                   f"--node-ip={node.address}", f"--kubeconfig={self.kubeconfig(node, server)}")

    def kubeconfig(self, node, server):
        """How the parts on a node find an API server."""
        return node.write("kubeconfig", {
            "apiVersion": "v1", "kind": "Config", "current-context": "peers",
            "clusters": [{"name": "peers", "cluster": {
                "server": f"https://{server.address}:6443", "certificate-authority": self.cert}}],
            "users": [{"name": "peers", "user": {"token": TOKEN}}],
            "contexts": [{"name": "peers", "context": {"cluster": "peers", "user": "peers"}}]})

    def ask(self, node, method, path, body=None, timeout=10):
        connection = http.client.HTTPSConnection(node.address, 6443, timeout=timeout, context=self.tls)
        return request(connection, method, path, body, {"Authorization": f"Bearer {TOKEN}"})

    def ready(self):
        nodes = self.api("GET", "/api/v1/nodes")["items"]
        return sum(any(state["type"] == "Ready" and state["status"] == "True" for state in node["status"]["conditions"])
                   and not node["spec"].get("taints") for node in nodes)

    def leader(self):
        """The node whose etcd leads."""
        for node in self.managers:
            with urllib.request.urlopen(f"http://{node.address}:2381/metrics", timeout=5) as answer:
                if b"\netcd_server_is_leader 1" in answer.read():
                    return node
        return None

    def kill_leader(self, node):
        node.kill("etcd")

    def scheduler(self, part="controller-manager"):
        """The node whose controllers, or another part, hold the lease."""
        lease = self.api("GET", f"/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-{part}")
        return next(node for node in self.managers if lease["spec"]["holderIdentity"].startswith(f"{node.name}_"))

    def kill_scheduler(self, node):
        placing = self.scheduler("scheduler")
        node.kill("controllers")
        placing.kill("scheduler")

    def write(self, node, number):
        self.ask(node, "POST", "/api/v1/namespaces/default/configmaps", {
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "peers-"},
            "data": {"number": str(number)}}, timeout=20)

    def deploy(self, service, count):
        self.api("POST", DEPLOYMENTS, deployment(service, count))

    def client_config(self) -> str:
        return self.kubeconfig(self.managers[0], self.managers[0])

    def running(self, service, lost=None):
        """The number of tasks that run, without those of a lost node."""
        pods = self.api("GET", f"{PODS}?labelSelector=app={service}", but=lost, timeout=1)["items"]
        return sum(pod["status"]["phase"] == "Running" and "deletionTimestamp" not in pod["metadata"]
                   and not (lost and pod["spec"]["nodeName"] == lost.name) for pod in pods)

    def clear(self):
        """Removes all services, and waits until their tasks have ended."""
        self.api("DELETE", DEPLOYMENTS)
        until(lambda: not self.api("GET", PODS)["items"], 120, "no pods")

    @classmethod
    def with_registered(cls, count):
        """A cluster with this many nodes that exist in the API only, and one manager, so that nothing is replicated.
        Controllers and scheduler may ask as often as they like, instead of 20 and 50 times a second."""
        cluster = cls(1, 1, kubelets=False, controller_flags=["--node-monitor-grace-period=1h"],
                      client_flags=["--kube-api-qps=5000", "--kube-api-burst=5000"])
        try:
            cluster.repair()
            room = {"cpu": "32", "memory": "64Gi", "pods": "110"}
            ready = [{"type": "Ready", "status": "True", "reason": "KubeletReady"}]

            def register(number):
                name = f"registered-{number}"
                cluster.api("POST", "/api/v1/nodes", {
                    "apiVersion": "v1", "kind": "Node",
                    "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
                    "status": {"capacity": room, "allocatable": room, "conditions": ready}})

            with ThreadPoolExecutor(8) as pool:
                list(pool.map(register, range(count)))
            until(lambda: cluster.ready() >= count, 300, "all nodes", every=0.5)
        except BaseException:
            cluster.down()
            raise
        return cluster

    def all_placed(self, tasks):
        """Whether this many tasks have a node."""
        some = self.api("GET", f"{PODS}?limit=1")
        count = len(some["items"]) + some["metadata"].get("remainingItemCount", 0)
        return count >= tasks and not self.api("GET", f"{PODS}?fieldSelector=spec.nodeName%3D&limit=1")["items"]
