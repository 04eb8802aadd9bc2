"""A real coordinator and real workers on loopback, set up with the same subcommands that a user would run."""

import itertools
import json
import os
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import matrixai

# This deadline only ends hung tests. It is not a performance requirement.
DEADLINE_S = 120
COLOURS = {"sky": "blue", "grass": "green"}


def until(what: str, holds: Callable[[], object]) -> None:
    """Polls until a condition holds. The pause between polls only leaves the CPU to the cluster."""
    begun = time.monotonic()
    while not holds():
        assert time.monotonic() - begun < DEADLINE_S, f"not within {DEADLINE_S} s: {what}"
        time.sleep(0.05)


class Live:
    """Three accounts: "owner" and "seller" have a machine each, "buyer" has money."""

    def __init__(self, home: Path, children: ExitStack) -> None:
        self.program = os.path.abspath(os.environ["MATRIXAI_BIN"])
        self.home, self.children = home, children
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        ready = self.serve("coordinator", "coordinator", "--grpc=127.0.0.1:0", "--web=127.0.0.1:0")
        self.address: str = ready["grpc"]
        admin = self.run("operator", "account", "key")["key"]
        node = f"{ready['node_key']}@{self.address}@{ready['web']}"
        rules = ["--test", "--beat-ms=200", "--dispute-s=0", "--stake=0", "--no-measuring"]
        self.run("operator", "cluster", "init", *rules, f"--admin={admin}", f"--node={node}")
        for account in ("owner", "seller", "buyer"):
            self.run(account, "account", "new")
        self.run("buyer", "faucet", "100")
        self.machines = {account: self.add_worker(account) for account in ("owner", "seller")}
        until("the machines are online", lambda: [row["status"] != "offline" for row in self.market()] == [True] * 2)

    def key(self, account: str) -> Path:
        return self.home / f"{account}.key"

    def cluster(self, account: str) -> matrixai.Cluster:
        return matrixai.Cluster(self.address, self.key(account))

    def run(self, account: str, *args: str) -> Any:
        options = ["--output=json", f"--cluster={self.address}", f"--key={self.key(account)}"]
        command = [self.program, *options, *args]
        done = subprocess.run(command, cwd=self.home, input=b"", capture_output=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == 0, done.stderr.decode()
        return json.loads(done.stdout.splitlines()[-1])

    def serve(self, name: str, *args: str) -> Any:
        """Starts a process that lives until the tests end, and returns its readiness message."""
        log = self.home / f"{name}.log"
        command = [self.program, *args, f"--data={name}", "--exit-with-parent"]
        with log.open("wb") as file:
            child = subprocess.Popen(command, cwd=self.home, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=file)
        self.children.enter_context(child)
        self.children.callback(child.kill)
        self.processes[name] = child
        assert child.stdout is not None
        ready = child.stdout.readline()
        assert ready, log.read_text()
        return json.loads(ready)

    def add_worker(self, account: str) -> str:
        whose = [f"--join={self.address}", f"--owner={self.key(account)}", "--programs=renters"]
        return str(self.serve(f"worker-{account}", "worker", *whose, "--cores=2", "--cpu-limit=0.5")["machine"])

    def market(self) -> Any:
        return self.run("buyer", "market", "list", "--all")

    def measure(self) -> None:
        """Benchmarks until every machine can be offered. Machines are sampled at random, so no count is certain."""
        # An idle, fast core finishes a short unit within one tick of the ledger's clock, which gives no speed sample.
        lengths = (4 << min(campaign // 2, 5) for campaign in itertools.count())

        def is_measured() -> bool:
            speeds = [row["measured"] for row in self.market()]
            if all(any(one["kernel"] == "fgemm" and not one["provisional"] for one in of) for of in speeds):
                return True
            drilling = self.run("operator", "drill", "status")
            is_open = any(unit["state"] in ("open", "revealing") for unit in drilling["units"])
            if not is_open and all(campaign["drawn"] == campaign["units"] for campaign in drilling["campaigns"]):
                self.run("operator", "drill", "publish", "fgemm", f"384,384,384,{next(lengths)},0", "--units=4")
            return False

        until("every machine is measured", is_measured)
