#!/usr/bin/env python3
"""make.py PROGRAM NAME [--tolerant]: keeps a small cluster of a released program as NAME.tar.gz.

It has one coordinator and one worker, which were stopped by SIGINT in the middle of a job. Its keys and its money are worth nothing.
A block was written before that, and its signed statements are in block.json. The cluster also has the volume `notes` and the
encrypted job `private`, and receipt.json is the signed receipt of the job `done`.

With --tolerant, four coordinators found the cluster with `--tolerate 1`. Coordinator 5 then replaces coordinator 4, and
coordinator 3 stops early, so that its log lacks the last entries.

Prints the ids of its jobs, by their names; cli/tests/upgrade.rs wants them.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

# Coordinators find each other at the addresses in the ledger, so cli/tests/upgrade.rs uses the same ports. Coordinator N
# adds N to them. They are below the range from which the system assigns ports.
GRPC_PORT, WEB_PORT = 27600, 27680
# Some of the tasks are done when the cluster is stopped.
DONE_OF_INTERRUPTED = 2
PATIENCE_S = 300.0


def until(what: str, holds: Callable[[], Any]) -> Any:
    """Polls a condition, and returns its first true value."""
    began = time.monotonic()
    while not (found := holds()):
        assert time.monotonic() < began + PATIENCE_S, f"it is still not true that {what}"
        time.sleep(0.2)
    return found


class Cluster:
    """The processes of a cluster below one directory. The exit stack kills those that still run."""

    def __init__(self, program: Path, home: Path, is_tolerant: bool, stack: ExitStack) -> None:
        self.program, self.home, self.is_tolerant, self.stack = program, home, is_tolerant, stack
        self.coordinators: dict[int, subprocess.Popen[str]] = {}
        self.addresses: dict[int, str] = {}
        self.environment = os.environ | {"XDG_CACHE_HOME": stack.enter_context(tempfile.TemporaryDirectory())}

    def start(self, name: str, *arguments: str) -> tuple[subprocess.Popen[str], dict[str, Any]]:
        """Starts a process in its own folder, and returns it with its first line."""
        folder = self.home / name
        folder.mkdir()
        with (folder / "log").open("w") as log:
            process = subprocess.Popen(
                [self.program, *arguments], cwd=folder, env=self.environment,
                stdout=subprocess.PIPE, stderr=log, text=True, start_new_session=True,
            )  # fmt: skip
        self.stack.callback(process.kill)
        assert process.stdout is not None
        return process, json.loads(process.stdout.readline())

    def start_coordinator(self, node: int, *flags: str) -> str:
        """Starts a coordinator, and returns it as KEY@GRPC@WEB."""
        grpc, web = (f"127.0.0.1:{port + node if self.is_tolerant else 0}" for port in (GRPC_PORT, WEB_PORT))
        arguments = ["coordinator", "--data", "data", "--grpc", grpc, "--web", web, *flags]
        self.coordinators[node], ready = self.start(f"coordinator-{node}", *arguments)
        self.addresses[node] = ready["grpc"]
        return f"{ready['node_key']}@{ready['grpc']}@{ready['web']}"

    def stop_coordinators(self, *nodes: int) -> None:
        for node in nodes:
            self.coordinators[node].send_signal(signal.SIGINT)
        for node in nodes:
            self.coordinators.pop(node).wait()
            del self.addresses[node]

    def join(self) -> str:
        return ",".join(self.addresses.values())

    def run(self, *arguments: str) -> Any:
        command = [str(self.program), "--output", "json", *arguments]
        environment = self.environment | {"MATRIXAI_CLUSTER": self.join()}
        said = subprocess.run(command, cwd=self.home, env=environment, check=True, stdout=subprocess.PIPE, text=True)
        return json.loads(said.stdout.splitlines()[-1])

    def decide(self, *arguments: str) -> None:
        """Carries out an administrative action."""
        proposed = self.run(*arguments, "--key", "operator.key")
        if self.is_tolerant:
            self.run("admin", "approve", proposed["proposal"], "--key", "second.key")

    def found(self) -> None:
        flags = ["--admin", self.run("account", "key", "--key", "operator.key")["key"]]
        for node in range(1, 5 if self.is_tolerant else 2):
            flags += ["--node", self.start_coordinator(node)]
        if self.is_tolerant:
            flags += ["--admin", self.run("account", "key", "--key", "second.key")["key"], "--admin-threshold", "2"]
            flags += ["--tolerate", "1", "--voter-notice", "2s"]
        else:
            flags += ["--founding-key", str(self.home / "coordinator-1" / "data" / "founding.key")]
        self.run("cluster", "init", "--test", "--beat-ms", "200", "--dispute-s", "0", "--stake", "0", *flags)

    def replace_coordinator(self) -> None:
        """Replaces coordinator 4 with coordinator 5."""

        def fifth() -> Any:
            return next((node for node in self.run("cluster", "status")["nodes"] if node["node"] == 5), {})

        self.decide("cluster", "add", self.start_coordinator(5, "--join", self.join()))
        self.decide("cluster", "promote", "5")
        until("the learner votes", lambda: fifth().get("standing") == "voter")
        self.decide("cluster", "remove", "4")
        self.coordinators.pop(4).wait(PATIENCE_S)
        del self.addresses[4]
        shutil.rmtree(self.home / "coordinator-4")


def record(cluster: Cluster) -> dict[str, str]:
    """Founds and uses a cluster, stops it, and returns the ids of its jobs."""
    run, home = cluster.run, cluster.home

    def job(name: str, *arguments: str) -> str:
        return str(run("job", "run", "--key", "me.key", "--name", name, *arguments)["job"])

    cluster.found()
    other = run("account", "new", "--key", "other.key")["account"]
    run("account", "new", "--key", "me.key")
    run("faucet", "--key", "me.key", "50")
    run("account", "transfer", "--key", "me.key", other, "12.5")
    if cluster.is_tolerant:
        cluster.replace_coordinator()
    join = ["worker", "--data", "data", "--join", cluster.join(), "--owner", str(home / "me.key")]
    worker, _ = cluster.start("worker-1", *join, "--programs", "owner", "--cores", "2")

    cluster.decide("admin", "blocks", "5000", "--block-epochs", "1")
    written = until("a block is written", lambda: [row for row in run("block", "list") if row["stage"] == "written"])
    run("block", "show", str(written[0]["number"]), "--out", "block.json")

    jobs = {"done": job("done", "--wait", "--", "echo", "done")}
    (home / "receipt.json").write_text(json.dumps(run("job", "result", jobs["done"], "--key", "me.key")))
    jobs["private"] = job("private", "--trust", "self", "--wait", "--", "echo", "private")
    (home / "note.txt").write_text("kept\n")
    run("volume", "create", "notes", "--key", "me.key")
    run("volume", "put", "notes", "note.txt", "--key", "me.key")
    if cluster.is_tolerant:
        cluster.stop_coordinators(3)

    jobs["interrupted"] = job("interrupted", "--tasks", "40", "--", "sh", "-c", "echo $MATRIXAI_INDEX; sleep 0.5")
    jobs["waits"] = job("waits", "--after", jobs["interrupted"], "--held", "--", "true")
    jobs["yearly"] = job("yearly", "--every", "0 0 1 1 *", "--", "true")
    until("its tasks run", lambda: run("job", "status", jobs["interrupted"])["done"] >= DONE_OF_INTERRUPTED)
    cluster.stop_coordinators(*cluster.coordinators)
    worker.kill()
    worker.wait()
    return jobs


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("name")
    parser.add_argument("--tolerant", action="store_true")
    arguments = parser.parse_args()
    archive = Path(__file__).resolve().parent / f"{arguments.name}.tar.gz"
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        jobs = record(Cluster(arguments.program.resolve(), home, arguments.tolerant, stack))
        # The rows of drilling units are large, and a worker computes them again when it is asked for them.
        for unneeded in [*home.glob("*/log"), *home.glob("worker-1/data/rows/*")]:
            unneeded.unlink()
        with tarfile.open(archive, "w:gz") as packed:
            packed.add(home, ".")
    print(json.dumps(jobs, indent=4))


if __name__ == "__main__":
    main()
