#!/usr/bin/env python3
"""Measures how many bytes are uploaded for a checkpoint that differs only slightly from the previous one.

    python3 bench/checkpoint.py BINARY [FOLDER]

A program on a real worker writes 500 MB and then rewrites 5 % of it in 25 places, making every other place one byte longer. The
coordinator's artifact store shows how much was uploaded. The cluster runs in a temporary directory inside FOLDER (by default /dev/shm,
which takes 2 GB of memory). The last line of output is a JSON object, and the exit status is 0 only if the second checkpoint
uploaded at most a tenth of its size.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from typing import Any

SENT_MAX = 0.1
TIMEOUT_S = 900
KEY = "me.key"

# The task's program. It saves the second checkpoint once the file `go` appears in the directory given as its argument.
TRAIN = r"""
import os, random, sys, time
folder, size, places = os.environ["MATRIXAI_CHECKPOINT"], 500_000_000, 25
noise = random.Random(1)
weights = bytearray(b"".join(noise.randbytes(1_000_000) for _ in range(size // 1_000_000)))
def save():
    with open(folder + "/new", "wb") as file:
        file.write(weights)
    os.rename(folder + "/new", folder + "/weights")
save()
while not os.path.exists(sys.argv[1] + "/go"):
    time.sleep(0.5)
changed = size * 5 // 100 // places
for place in reversed(range(places)):
    at = place * (size // places) + 12_345
    weights[at : at + changed] = noise.randbytes(changed + place % 2)
save()
time.sleep(3600)
"""


class Cluster:
    """One coordinator and one worker, which exit with this script."""

    def __init__(self, binary: str, home: str) -> None:
        self.binary, self.home, self.address = os.path.abspath(binary), home, ""
        self.children: list[subprocess.Popen[str]] = []
        serve = ["coordinator", "--data", "data", "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0"]
        coordinator = self.start("coordinator", serve)
        self.address = coordinator["grpc"]
        admin = self.run("account", "key", "--key", "operator.key")["key"]
        node = "@".join(coordinator[part] for part in ("node_key", "grpc", "web"))
        self.run("cluster", "init", "--test", "--stake", "0", "--admin", admin, "--node", node)
        self.run("account", "new", "--key", KEY)
        owner = os.path.join(home, KEY)
        works = ["worker", "--join", self.address, "--data", "data", "--owner", owner, "--cores", "1"]
        self.start("worker", works + ["--programs", "owner"])

    def start(self, name: str, args: list[str]) -> Any:
        folder = os.path.join(self.home, name)
        os.makedirs(folder)
        with open(os.path.join(folder, "log.txt"), "w") as log:
            child = subprocess.Popen(
                [self.binary, *args, "--exit-with-parent"],
                cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True,
            )
        self.children.append(child)
        assert child.stdout
        return json.loads(child.stdout.readline())

    def run(self, *args: str) -> Any:
        known = {**os.environ, "MATRIXAI_CLUSTER": self.address}
        command = [self.binary, "--output", "json", *args]
        done = subprocess.run(
            command, check=False, cwd=self.home, env=known, stdin=subprocess.DEVNULL, capture_output=True, text=True
        )
        if done.returncode:
            sys.exit(f"{' '.join(args[:2])}: {done.stderr}")
        return json.loads(done.stdout.splitlines()[-1])

    def saved(self, job: str, after_ms: int) -> tuple[int, float]:
        """Waits for a checkpoint newer than `after_ms`. Returns the time at which it was stored and the wait in seconds."""
        began = time.monotonic()
        while time.monotonic() - began < TIMEOUT_S:
            status = self.run("job", "status", job)
            saved_ms = status["checkpoint"]["saved_ms"] or 0
            if saved_ms > after_ms:
                return saved_ms, time.monotonic() - began
            if status["closed"]:
                sys.exit(f"the task has ended: {self.run('job', 'tasks', job)}")
            time.sleep(1)
        sys.exit(f"no checkpoint was stored in {TIMEOUT_S} s")

    def stored(self) -> int:
        """Returns the total size of the coordinator's artifacts, in bytes."""
        store = os.walk(os.path.join(self.home, "coordinator/data/artifacts"))
        return sum(os.path.getsize(os.path.join(folder, file)) for folder, _, files in store for file in files)

    def end(self) -> None:
        for child in self.children:
            child.kill()
            child.wait()


def main() -> int:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    home = tempfile.mkdtemp(prefix="checkpoint-", dir=sys.argv[2] if len(sys.argv) == 3 else "/dev/shm")
    # Tasks run as the user `nobody` when this script runs as root, so they need access to the directory.
    os.chmod(home, 0o755)
    cluster = None
    try:
        cluster = Cluster(sys.argv[1], home)
        task = ["--", "/usr/bin/python3", "-c", TRAIN, home]
        job = cluster.run("job", "run", "--key", KEY, "--checkpoint", "kept", *task)["job"]
        first_ms, first_s = cluster.saved(job, 0)
        first = cluster.stored()
        open(os.path.join(home, "go"), "w").close()
        _, second_s = cluster.saved(job, first_ms)
        second = cluster.stored() - first
        part = round(second / 500_000_000, 3)
        figures = {"first_bytes": first, "first_s": round(first_s), "second_bytes": second, "second_s": round(second_s)}
        print(json.dumps({**figures, "part_sent": part}))
        return 0 if part <= SENT_MAX else 1
    finally:
        if cluster:
            cluster.end()
        shutil.rmtree(home, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
