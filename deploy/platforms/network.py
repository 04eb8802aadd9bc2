"""A real Linux coordinator on loopback, with workers and clients of any platform."""

import itertools
import json
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from programs import DEADLINE_S, Program


def until(what: str, holds: Callable[[], object]) -> None:
    """Polls until a condition holds. The pause between polls only leaves the CPU to the cluster."""
    begun = time.monotonic()
    while not holds():
        assert time.monotonic() - begun < DEADLINE_S, f"not within {DEADLINE_S} s: {what}"
        time.sleep(0.25)


class Network:
    """A test network whose administrator is the account "operator". The account "buyer" has 100 MAI."""

    def __init__(self, linux: Program, children: ExitStack, rules: dict[str, str], options: list[str]) -> None:
        self.linux, self.home, self.children = linux, linux.home, children
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        ready = self.serve(linux, "coordinator", "coordinator", "--grpc=127.0.0.1:0", "--web=127.0.0.1:0", *options)
        self.address: str = ready["grpc"]
        self.web: str = ready["web"]
        admin = self.run("operator", "account", "key")["key"]
        node = f"{ready['node_key']}@{self.address}@{self.web}"
        chosen = {"beat_ms": "200", "dispute_s": "0", "stake": "0"} | rules
        flags = [f"--{name.replace('_', '-')}={value}" for name, value in chosen.items()]
        self.run("operator", "cluster", "init", "--test", "--no-measuring", *flags, f"--admin={admin}", f"--node={node}")
        self.accounts: set[str] = set()
        self.add_account("buyer")

    def key(self, account: str) -> Path:
        return self.home / f"{account}.key"

    def options(self, account: str, program: Program | None = None) -> list[str]:
        """Returns the global options with which a program acts for an account."""
        return [f"--cluster={self.address}", f"--key={(program or self.linux).path(self.key(account))}"]

    def run(self, account: str, *args: str, program: Program | None = None) -> Any:
        """Runs a subcommand for an account, by default with the Linux program, and returns its JSON."""
        return (program or self.linux).json(*self.options(account, program), *args)

    def add_account(self, account: str) -> None:
        if account not in self.accounts:
            self.accounts.add(account)
            self.run(account, "account", "new")
            self.run(account, "faucet", "100")

    def serve(self, program: Program, name: str, *args: str) -> Any:
        """Starts a server with the data directory `name` and the log `name.log`, and returns its ready line."""
        log = self.home / f"{name}.log"
        args = (*args, f"--data={program.path(self.home / name)}", "--exit-with-parent")
        with log.open("ab") as file:
            child = program.start(*args, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=file)
        self.children.enter_context(child)
        self.children.callback(child.kill)
        self.processes[name] = child
        assert child.stdout is not None
        ready = child.stdout.readline()
        assert ready, log.read_text(errors="replace")
        return json.loads(ready)

    def add_worker(self, account: str, program: Program | None = None, *options: str) -> str:
        """Starts, or starts again, the server `worker-ACCOUNT` with one core, and returns its machine's ID."""
        program = program or self.linux
        self.add_account(account)
        whose = [f"--join={self.address}", f"--owner={program.path(self.key(account))}"]
        cores = [] if any(option.startswith("--cores") for option in options) else ["--cores=1"]
        return str(self.serve(program, f"worker-{account}", "worker", *whose, *cores, *options)["machine"])

    def market(self) -> Any:
        return self.run("buyer", "market", "list", "--all")

    def measure(self) -> None:
        """Benchmarks until every machine can be offered. Machines are sampled at random, so no count is certain."""
        until("the machines are online", lambda: all(row["status"] != "offline" for row in self.market()))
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

    def offer(self, machines: dict[str, str], price: str = "0.6") -> None:
        """Measures all machines, and offers each account's machine at a price in MAI an hour."""
        self.measure()
        for account, machine in machines.items():
            self.run(account, "offer", "make", machine, f"--price={price}")
