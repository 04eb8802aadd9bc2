#!/usr/bin/env python3
"""Measures how much an idle coordinator's data directory grows in a day.

    python3 bench/idle.py BINARY [OPTIONS OF `cluster init`]

Three coordinators and three workers run on loopback in a temporary directory. Once the workers are measured and the
cluster has become idle, the script watches the data directories for four minutes, which is one epoch of an idle cluster,
and scales the largest growth to a day. The growth of `raft` is estimated from that of the archive files. The last line
is one JSON object. The exit status is 0 if the growth is at most 10 MB and 50 files a day.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

DAY_S = 86_400
WINDOW_S = 240
# A cluster is idle once it has logged nothing for this long. A cluster that emits rewards never becomes idle and is measured after SETTLING_S_MAX.
QUIET_S = 10
SETTLING_S_MAX = 240
BYTES_MAX = 10_000_000
FILES_MAX = 50


def usage(folder: Path) -> tuple[Counter[str], int]:
    """Returns the bytes in each top-level entry of a directory, and the number of files."""
    sizes: Counter[str] = Counter()
    files = 0
    for path in folder.rglob("*"):
        try:
            if path.is_file():
                sizes[path.relative_to(folder).parts[0]] += path.stat().st_size
                files += 1
        except FileNotFoundError:
            # The coordinator has just packed or renamed the file.
            continue
    return sizes, files


def measure(binary: str, home: Path, processes: list[subprocess.Popen[str]]) -> dict[str, Any]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("MATRIXAI_")}
    env["XDG_CACHE_HOME"] = str(home / "cache")

    def start(*args: str) -> Any:
        process = subprocess.Popen(
            [binary, *args], cwd=home, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
        processes.append(process)
        assert process.stdout is not None
        return json.loads(process.stdout.readline())

    def call(*args: str) -> Any:
        return json.loads(subprocess.check_output([binary, "--output", "json", *args], cwd=home, env=env))

    folders = [home / f"coordinator-{number}" for number in range(3)]
    ready = [start("coordinator", "--data", str(at), "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0") for at in folders]
    env["MATRIXAI_CLUSTER"] = ",".join(line["grpc"] for line in ready)
    call("cluster", "init", "--test", "--key", "operator.key", *sys.argv[2:])
    for number in range(3):
        key = f"owner-{number}.key"
        call("account", "new", "--key", key)
        start("worker", "--join", env["MATRIXAI_CLUSTER"], "--data", f"worker-{number}", "--owner", key, "--cores", "1")

    applied, deadline = None, time.monotonic() + SETTLING_S_MAX
    while applied != (applied := call("cluster", "status")["applied"]) and time.monotonic() < deadline:
        time.sleep(QUIET_S)
    print(f"Measuring for {WINDOW_S} s.", file=sys.stderr)
    before = [usage(folder) for folder in folders]
    time.sleep(WINDOW_S)
    after = [usage(folder) for folder in folders]
    scale = DAY_S // WINDOW_S
    growth = max((new[0] - old[0] for old, new in zip(before, after, strict=True)), key=Counter.total)
    # The log's files are extended in large steps, which a short window misses or overstates. The log holds the same entries as the
    # archive files, and its framing at most doubles their size.
    growth["raft"] = 2 * growth["segments"]
    return {
        "bytes_per_day": growth.total() * scale,
        "files_per_day": max(new[1] - old[1] for old, new in zip(before, after, strict=True)) * scale,
        "entries_per_day": (call("cluster", "status")["applied"] - applied) * scale,
        "bytes_per_day_by_folder": {name: size * scale for name, size in sorted(growth.items())},
    }


def main() -> int:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    processes: list[subprocess.Popen[str]] = []
    with tempfile.TemporaryDirectory() as home:
        try:
            result = measure(os.path.abspath(sys.argv[1]), Path(home), processes)
        finally:
            for process in processes:
                process.kill()
                process.wait()
    print(json.dumps(result))
    return 0 if result["bytes_per_day"] <= BYTES_MAX and result["files_per_day"] <= FILES_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
