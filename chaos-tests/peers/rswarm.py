"""rswarm, in a lab of its own and asked through its command line, a process a question. Figures that `rswarm bench`
measures are taken from there."""

import json
import os
import signal
import subprocess

from nodes import IMAGE, MANAGERS, PATH, TOP, sh, until

PROGRAM, LAB = os.environ.get("RSWARM", "rswarm"), "peers"


class Node:
    def __init__(self, name):
        self.name, self.init = name, None

    def off(self):
        sh(PROGRAM, "lab", "kill", "--name", LAB, self.name)
        self.init = None


class Rswarm:
    """`init` of a node is its daemon here."""

    KINDS = {"rswarm daemon ": "daemon", "/proc/self/fd/": "task"}

    def __init__(self, nodes=4, managers=MANAGERS):
        try:
            sh(PROGRAM, "lab", "up", "--name", LAB, "--nodes", str(nodes), "--managers", str(managers))
        except SystemExit:  # It was interrupted. After an error the lab may be somebody else's.
            self.down()
            raise
        self.nodes = [Node(f"n{number}") for number in range(1, nodes + 1)]
        self.managers = self.nodes[:managers]

    def repair(self):
        """Starts what is missing, and waits until the cluster is whole."""
        status = json.loads(sh(PROGRAM, "lab", "status", "--name", LAB, "--format", "json"))
        for node, state in zip(self.nodes, status["nodes"]):
            if not node.init:
                if state["power"] == "off":
                    sh(PROGRAM, "lab", "start", "--name", LAB, node.name)
                elif not self.daemon(status, node):
                    sh(PROGRAM, "lab", "reset", "--name", LAB, node.name)
                node.init = until(lambda: self.daemon(status, node), 20, f"the daemon of {node.name}")
                until(lambda: sh(PROGRAM, "--socket", socket(node), "image", "load", "-i", IMAGE), 20, "the image")
        until(lambda: all(node["Status"] == "Ready" for node in self.list("node", "ls")), 60, "all nodes")

    def daemon(self, status, node):
        """The process id of a node's daemon, which is known by its directory."""
        words = f" daemon --state-dir {status['directory']}/{node.name}/state "
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                with open(f"/proc/{pid}/cmdline") as file:
                    if words in file.read().replace("\0", " "):
                        return int(pid)
            except OSError:
                pass
        return None

    def ask(self, *words, but=None):
        """The answer of the first manager that gives one, leaving out the node `but`."""
        error = None
        for node in self.managers:
            if node.init and node is not but:
                try:
                    return sh("timeout", "5", PROGRAM, "--socket", socket(node), *words)
                except OSError as problem:
                    error = problem
        raise error

    def list(self, *words, **more):
        return [json.loads(line) for line in self.ask(*words, "--format", "json", **more).splitlines()]

    def client_config(self) -> str:
        """Opens the Kubernetes API, and returns the path of a kubeconfig."""
        self.ask("update", "--api-addr", ":2378")
        with open(f"{TOP}/kubeconfig", "w") as file:
            file.write(self.ask("kubeconfig", "--role", "admin"))
        return file.name

    def scheduler(self):
        leader = next(node["Hostname"] for node in self.list("node", "ls") if node["ManagerStatus"] == "Leader")
        return next(node for node in self.nodes if node.name == leader)

    def kill_scheduler(self, node):
        os.kill(node.init, signal.SIGKILL)
        node.init = None

    def deploy(self, service, count):
        self.ask("service", "create", "--detach", "--name", service, "--replicas", str(count), "idle:1")

    def running(self, service, lost=None):
        """The number of tasks that run, without those of a lost node."""
        tasks = self.list("service", "ps", service, but=lost)
        return sum(task["DesiredState"] == "Running" and task["CurrentState"].startswith("Running")
                   and not (lost and task["Node"] == lost.name) for task in tasks)

    def clear(self):
        """Removes all services, and waits until their tasks have ended."""
        if services := self.ask("service", "ls", "--quiet").split():
            self.ask("service", "rm", *services)
        names = [node.name for node in self.nodes]
        until(lambda: not self.ask("node", "ps", "--quiet", *names).strip(), 60, "no tasks")

    def down(self):
        sh(PROGRAM, "lab", "down", "--name", LAB)


def socket(node):
    return f"/proc/{node.init}/root/run/rswarm/rswarm.sock"


def bench(*words):
    """The figures of one trial of `rswarm bench`, which finds etcd on the path. Interrupted, it removes its lab."""
    command = [PROGRAM, "bench", *words, "--trials", "1", "--json", "--name", LAB]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={**os.environ, "PATH": PATH}) as process:
        try:
            text = process.communicate()[0]
        except BaseException:
            process.terminate()
            raise
    if process.returncode:
        raise RuntimeError(f"`{' '.join(command)}` has failed")
    return {figure["goal"]: figure["value"] for figure in map(json.loads, text.splitlines())}
