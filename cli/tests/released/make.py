#!/usr/bin/env python3
"""make.py PROGRAM NAME: keeps a small cluster of a released program as NAME.tar.gz.

It has one coordinator and one worker, which were stopped by SIGINT in the middle of a job. Its keys and its money are worth nothing.
A block was written before that, and its signed statements are in block.json.
Prints the ids of its jobs, by their names; cli/tests/upgrade.rs wants them.
"""

import json
import os
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

COORDINATOR = ["coordinator", "--data", "data", "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0"]
# Some of the tasks are done when the cluster is stopped.
DONE_OF_INTERRUPTED = 2
PATIENCE_S = 300.0


def start(program: Path, folder: Path, arguments: list[str]) -> tuple[subprocess.Popen[str], dict[str, Any]]:
    """Starts a part of the cluster in its folder; answers its first line."""
    folder.mkdir()
    log = (folder / "log").open("w")
    process = subprocess.Popen(
        [program, *arguments], cwd=folder, stdout=subprocess.PIPE, stderr=log, text=True, start_new_session=True
    )
    assert process.stdout is not None
    return process, json.loads(process.stdout.readline())


def main() -> None:
    program, name = Path(sys.argv[1]).resolve(), sys.argv[2]
    archive = Path(__file__).resolve().parent / f"{name}.tar.gz"
    with tempfile.TemporaryDirectory() as made:
        home = Path(made)
        coordinator, ready = start(program, home / "coordinator-1", COORDINATOR)
        environment = os.environ | {"MATRIXAI_CLUSTER": ready["grpc"]}

        def run(*arguments: str) -> Any:
            command = [str(program), "--output", "json", *arguments]
            said = subprocess.run(command, cwd=home, env=environment, check=True, stdout=subprocess.PIPE, text=True)
            return json.loads(said.stdout.splitlines()[-1])

        admin = run("account", "key", "--key", "operator.key")["key"]
        node = f"{ready['node_key']}@{ready['grpc']}@{ready['web']}"
        founding = home / "coordinator-1" / "data" / "founding.key"
        run("cluster", "init", "--test", "--beat-ms", "200", "--dispute-s", "0", "--stake", "0",
            "--admin", admin, "--node", node, "--founding-key", str(founding))  # fmt: skip
        other = run("account", "new", "--key", "other.key")["account"]
        run("account", "new", "--key", "me.key")
        run("faucet", "--key", "me.key", "50")
        run("account", "transfer", "--key", "me.key", other, "12.5")
        join = ["worker", "--data", "data", "--join", ready["grpc"], "--owner", str(home / "me.key")]
        worker, _ = start(program, home / "worker-1", [*join, "--programs", "owner", "--cores", "2"])

        def job(name: str, *arguments: str) -> str:
            return str(run("job", "run", "--key", "me.key", "--name", name, *arguments)["job"])

        def until(what: str, holds: Callable[[], Any]) -> Any:
            began = time.monotonic()
            while not (found := holds()):
                assert time.monotonic() < began + PATIENCE_S, f"it is still not true that {what}"
                time.sleep(0.2)
            return found

        run("admin", "blocks", "5000", "--block-epochs", "1", "--key", "operator.key")
        written = until("a block is written", lambda: [row for row in run("block", "list") if row["stage"] == "written"])
        run("block", "show", str(written[0]["number"]), "--out", "block.json")

        jobs = {"done": job("done", "--wait", "--", "echo", "done")}
        jobs["interrupted"] = job("interrupted", "--tasks", "40", "--", "sh", "-c", "echo $MATRIXAI_INDEX; sleep 0.5")
        jobs["waits"] = job("waits", "--after", jobs["interrupted"], "--held", "--", "true")
        jobs["yearly"] = job("yearly", "--every", "0 0 1 1 *", "--", "true")
        until("its tasks run", lambda: run("job", "status", jobs["interrupted"])["done"] >= DONE_OF_INTERRUPTED)
        coordinator.send_signal(signal.SIGINT)
        coordinator.wait()
        worker.kill()
        worker.wait()
        # The rows of drilling units are large, and a worker computes them again when it is asked for them.
        for unneeded in [*home.glob("*/log"), *home.glob("worker-1/data/rows/*")]:
            unneeded.unlink()
        with tarfile.open(archive, "w:gz") as packed:
            packed.add(home, ".")
    print(json.dumps(jobs, indent=4))


if __name__ == "__main__":
    main()
