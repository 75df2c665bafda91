"""The trials of one system: python3 trials.py SYSTEM THING...  `run` calls this. Each result is a line of JSON."""

import json
import signal
import sys
import threading
import time

import rswarm
from kubernetes import Kubernetes, deployment
from nodes import TOP, processes, sh, until
from nomad import Nomad
from rswarm import Rswarm
from swarm import Swarm

SYSTEMS = {"rswarm": Rswarm, "nomad": Nomad, "kubernetes": Kubernetes, "swarm": Swarm}
REPLICAS = 20
LARGE = {"nodes": 1000, "services": 30, "tasks": 5000}
IDLE_SECONDS = 60
WRITE_GAP = "leader killed: longest time without a write"
PLACEMENT = "5,000 tasks on 1,000 nodes"


def report(what, unit, value, system=None):
    print(json.dumps({"system": system or sys.argv[1], "what": what, "unit": unit, "value": value}), flush=True)


def deploy(cluster):
    began = time.monotonic()
    cluster.deploy("deploy", REPLICAS)
    until(lambda: cluster.running("deploy") >= REPLICAS, 120, "20 tasks", every=0.01)
    report("20 replicas, until all run", "s", time.monotonic() - began)


def kubectl(cluster: Kubernetes | Rswarm) -> None:
    client = [f"{TOP}/conda/bin/kubectl", "--kubeconfig", cluster.client_config(),
              "--cache-dir", f"{TOP}/run/kubectl"]
    with open(f"{TOP}/deployment.json", "w") as file:
        json.dump(deployment("applied", REPLICAS), file)
    until(lambda: sh(*client, "apply", "--dry-run=client", "-f", file.name), 30, "the API")  # Fills kubectl's cache.
    began = time.monotonic()
    sh(*client, "apply", "-f", file.name)
    sh(*client, "rollout", "status", "--timeout=120s", "deployment/applied")
    report("20 replicas, from kubectl apply to rollout status", "s", time.monotonic() - began)
    sh(*client, "delete", "-f", file.name)


def idle(cluster):
    """Memory, processor time and writes in a minute without requests, with tasks that do nothing."""
    cluster.deploy("idle", REPLICAS)
    until(lambda: cluster.running("idle") >= REPLICAS, 120, "20 tasks")
    time.sleep(10)
    kinds = {}
    for node in cluster.nodes:
        for pid, words in processes(node.init).items():
            kind = next((kind for mark, kind in cluster.KINDS.items() if mark in words), None)
            if kind == "daemon":
                kind = "manager" if node in cluster.managers else "worker"
            if kind:
                kinds[pid] = (node.name, kind)
    before = {pid: usage(pid) for pid in kinds}
    time.sleep(IDLE_SECONDS)
    after = {pid: usage(pid) for pid in kinds}

    def largest(wanted):
        """The private memory on the node where processes of this kind take most."""
        nodes = {}
        for pid, (node, kind) in kinds.items():
            if kind == wanted:
                nodes[node] = nodes.get(node, 0) + after[pid]["private_mb"]
        return max(nodes.values())

    def spent(key):
        return sum(after[pid][key] - before[pid][key] for pid in kinds)

    report("private memory of a manager", "MB", largest("manager"))
    report("private memory of a worker", "MB", largest("worker"))
    beside = sum(after[pid]["shared_mb"] for pid, (_, kind) in kinds.items() if kind == "task")
    report("memory beside each task, shared pages in part", "MB", beside / REPLICAS)
    report("processor time of four idle nodes", "%", spent("seconds") * 100 / IDLE_SECONDS)
    report("written to disk by four idle nodes in a minute", "MB", spent("written_mb"))


def usage(pid):
    """Memory of a process in MB, its processor time in seconds, and the MB that it has written."""
    with open(f"/proc/{pid}/smaps_rollup") as file:
        memory = {line.split(":")[0]: int(line.split()[1]) * 1024 / 1e6 for line in file if line.endswith("kB\n")}
    with open(f"/proc/{pid}/stat") as file:
        stat = file.read().rsplit(")", 1)[1].split()
    with open(f"/proc/{pid}/io") as file:
        written = dict(line.split(": ") for line in file)["write_bytes"]
    return {"private_mb": memory["Private_Clean"] + memory["Private_Dirty"], "shared_mb": memory["Pss"],
            "seconds": (int(stat[11]) + int(stat[12])) / 100, "written_mb": int(written) / 1e6}


def write_gap(cluster):
    """Every 50 ms a manager that does not lead is asked to write, whether or not earlier writes were answered."""
    leader, acknowledged, stop = cluster.leader(), [], threading.Event()
    others = [node for node in cluster.managers if node is not leader]

    def write(number):
        try:
            cluster.write(others[number % len(others)], number)
            acknowledged.append(time.monotonic())
        except Exception:  # An unanswered write is what is measured.
            pass

    def writes():
        number = 0
        while not stop.wait(0.05):
            threading.Thread(target=write, args=(number,), daemon=True).start()
            number += 1

    threading.Thread(target=writes, daemon=True).start()
    try:
        until(lambda: len(acknowledged) > 40, 30, "writes")
        killed = time.monotonic()
        cluster.kill_leader(leader)
        until(lambda: sum(at > killed + 0.2 for at in acknowledged) > 40, 60, "writes after the kill")
    finally:
        stop.set()
    times = sorted(acknowledged)
    report(WRITE_GAP, "s", max(after - at for at, after in zip(times, times[1:]) if after > killed))


def new_service(cluster):
    leader, killed = cluster.scheduler(), time.monotonic()
    cluster.kill_scheduler(leader)

    def accepted():
        try:
            cluster.deploy("new-service", 1)
        except OSError as problem:
            if "exist" not in str(problem):  # An earlier request was carried out, and its answer lost.
                raise
        return True

    until(accepted, 60, "a service")
    until(lambda: cluster.running("new-service"), 90, "a task")
    report("leader killed: until a new service runs", "s", time.monotonic() - killed)


def lose(cluster, node, what):
    """Cuts a node's power, and waits until as many tasks as wanted run on others."""
    cluster.deploy("lose", 8)
    until(lambda: cluster.running("lose") >= 8, 60, "8 tasks")
    time.sleep(3)
    if cluster.running("lose", lost=node) == 8:
        raise RuntimeError(f"no task runs on {node.name}")
    cut = time.monotonic()
    node.off()
    until(lambda: cluster.running("lose", lost=node) >= 8, 900, "replacement")
    report(f"{what} loses power: until its tasks run elsewhere", "s", time.monotonic() - cut)


def node_loss(cluster):
    lose(cluster, cluster.nodes[-1], "a worker")


def leader_loss(cluster):
    lose(cluster, cluster.scheduler(), "the leader's node")


def placement(system):
    """Until all tasks have a node. Nodes are only registered: they neither run tasks nor report them."""
    cluster = SYSTEMS[system].with_registered(LARGE["nodes"])
    try:
        began = time.monotonic()
        for number in range(LARGE["services"]):
            share = LARGE["tasks"] // LARGE["services"] + (number < LARGE["tasks"] % LARGE["services"])
            cluster.deploy(f"placement-{number}", share)
        until(lambda: cluster.all_placed(LARGE["tasks"]), 900, "placement", every=0.1)
        report(PLACEMENT, "/s", LARGE["tasks"] / (time.monotonic() - began))
    finally:
        cluster.down()


def benches(things):
    """Trials that `rswarm bench` makes of rswarm, and of etcd beside it."""
    if "write-gap" in things:
        report(WRITE_GAP, "s", rswarm.bench("leader-kill")["raft.failover.p50_ms"] / 1000)
    if "placement" in things:
        size = [f"--{key}={LARGE[key]}" for key in ("nodes", "tasks")]
        report(PLACEMENT, "/s", LARGE["tasks"] / rswarm.bench("cluster", *size)["cluster.tasks_running_s"])
    if "log" in things:
        figures = rswarm.bench("raft")
        for act, words in {"write": "writes", "read": "linearizable reads"}.items():
            for clients in (1, 64, 256):
                for system, log in {"rswarm": "raft", "etcd": "etcd"}.items():
                    if value := figures.get(f"{log}.{act}.per_s.c{clients}"):
                        report(f"{words} to the log, {clients} clients", "/s", value, system)


def interrupt(*_):
    """Ends the trials. Further signals do not disturb the removal of the cluster."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    sys.exit("interrupted")


def main():
    system, things = sys.argv[1], sys.argv[2:]
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, interrupt)
    if system in ("rswarm", "etcd"):
        benches(things)
        things = [thing for thing in things if thing not in ("write-gap", "log", "placement")]
    elif "placement" in things:
        things.remove("placement")
        placement(system)
    if not things:
        return
    cluster = SYSTEMS[system]()
    try:
        cluster.repair()
        cluster.deploy("first", REPLICAS)  # From here on all nodes have unpacked the image.
        until(lambda: cluster.running("first") >= REPLICAS, 120, "20 tasks")
        for thing in things:
            cluster.repair()
            cluster.clear()
            time.sleep(3)
            globals()[thing.replace("-", "_")](cluster)
    finally:
        cluster.down()


if __name__ == "__main__":
    try:
        main()
    except (OSError, RuntimeError) as error:
        sys.exit(f"Error: {error}")
