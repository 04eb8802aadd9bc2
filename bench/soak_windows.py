"""The Windows worker of soak.py. It runs under Wine on the host, in a prefix of its own, and joins through the containers' network."""

import random
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from reserve_soak import Server
from soak_cluster import ROOT, START_S, Cluster, Node, call
from soak_faults import Fault, paused
from soak_findings import Violation

# At this price, buyers prefer the Linux machines, so this one is usually free for the jobs that ask for it.
PRICE = "0.3"


class WindowsWorker:
    def __init__(self, cluster: Cluster, program: Path) -> None:
        self.node = Node("windows-worker", container="", address=f"{cluster.prefix}.1", home=cluster.home / "windows-worker")
        self.node.home.mkdir()
        prefix = self.node.home / "wine"
        # The worker's paths are relative to the cluster's directory, so they are valid on Windows as they are.
        self.data = f"--data={self.node.name}/data"
        script = ["bash", "-ec", '. "$0" "$1"; exec "${@:2}"', str(ROOT / "deploy/platforms/wine.sh"), str(prefix)]
        self.in_prefix = [*cluster.with_environment(), "MATRIXAI_TLS_CA=certs/ca.pem", *script]
        # The copy stays the same when the program is rebuilt between two restarts.
        self.program = [*self.in_prefix, "wine", str(shutil.copy(program, self.node.home / "matrixai.exe"))]
        cluster.stack.callback(shutil.rmtree, prefix, ignore_errors=True)
        cluster.stack.callback(self.run_in_prefix, "wineserver", "--kill", check=False)
        # Wine's own processes start first, because the worker would otherwise pass its pipes on to them.
        self.run_in_prefix("wineserver", "--persistent", check=True)
        self.run_in_prefix("wine", "cmd", "/c", "exit", check=False)
        cluster.create_owner(self.node)
        worker = ["worker", f"--join={cluster.addresses}", self.data, f"--owner={self.node.name}/owner.key", "--cpu-limit=0.25"]
        self.server = Server(cluster.home / f"{self.node.name}.txt", [*self.program, *worker], cluster.stack)
        cluster.offer(self.node, PRICE)
        self.faults: list[Fault] = [self.windows_pause, self.windows_kill]

    def run_in_prefix(self, *command: str, check: bool) -> None:
        with (self.node.home / "wine.txt").open("a") as log:
            subprocess.run([*self.in_prefix, *command], stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=START_S, check=check)

    def windows_pause(self, cluster: Cluster, node: Node, draw: random.Random) -> AbstractContextManager[None]:
        return paused(cluster, node, draw, lambda line: call(*self.program, "worker", *line.split(), self.data))

    @contextmanager
    def windows_kill(self, _: Cluster, __: Node, ___: random.Random) -> Iterator[None]:
        """SIGKILL ends a process under Wine as `TerminateProcess` does."""
        status = self.server.process.poll()
        self.server.kill()
        yield
        self.server.start()
        if status is not None:
            raise Violation(f"the Windows worker had exited by itself with the status {status}: see {self.server.log}")
