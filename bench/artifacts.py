#!/usr/bin/env python3
"""Measures the start-up of a coordinator that stores a million artifacts.

    python3 bench/artifacts.py BINARY [--artifacts N]

The script founds a cluster of one, and stops it. It then writes the artifacts straight into the catalog, because uploading them
would take an hour. Each is private, has 200 bytes and one holder, and 10,000 accounts share them. It measures the time from the
start of the process until `cluster status` is answered, and the peak memory until then. The last line is one JSON object.
"""

import argparse
import hashlib
import json
import os
import sqlite3
import subprocess
import tempfile
import time
from contextlib import closing
from pathlib import Path

ACCOUNTS = 10_000
SIZE = 200


def fill(catalog: Path, count: int) -> None:
    """Adds artifacts to the catalog of a stopped coordinator."""
    now_ms = int(time.time() * 1000)
    with closing(sqlite3.connect(catalog)) as database, database:
        database.execute("PRAGMA cache_size = -1000000")
        for number in range(count):
            data = number.to_bytes(SIZE, "little")
            digest, owner = hashlib.sha256(data).digest(), (number % ACCOUNTS).to_bytes(20, "little")
            database.execute("INSERT INTO objects (hash, area, size, stored_ms, data) VALUES (?, 0, ?, ?, ?)", (digest, SIZE, now_ms, data))
            database.execute("INSERT INTO audiences VALUES (?, 1, ?, ?, 'made')", (digest, owner, digest[:16]))
            database.execute("INSERT INTO holders VALUES (?, ?, ?, ?)", (digest, owner, digest[:20], SIZE))


def start(binary: str, home: Path, command: list[str]) -> tuple[float, float]:
    """Starts the coordinator, runs a command against it and kills it. Returns the seconds that this took, and the peak memory in MiB."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("MATRIXAI_")}
    env |= {f"XDG_{kind}_HOME": str(home / kind) for kind in ("CACHE", "CONFIG", "STATE")}
    arguments = [binary, "coordinator", "--data", "data", "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0"]
    started = time.monotonic()
    with subprocess.Popen(arguments, cwd=home, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdout is not None
            env["MATRIXAI_CLUSTER"] = json.loads(process.stdout.readline())["grpc"]
            subprocess.run([binary, *command], cwd=home, env=env, check=True, stdout=subprocess.DEVNULL)
            status = Path(f"/proc/{process.pid}/status").read_text()
            return time.monotonic() - started, int(status.split("VmHWM:")[1].split()[0]) / 1024
        finally:
            process.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--artifacts", type=int, default=1_000_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        catalog = home / "data/artifacts/catalog.db"
        start(options.binary, home, ["cluster", "init", "--test", "--key", "operator.key"])
        empty_s, _ = start(options.binary, home, ["cluster", "status"])
        fill(catalog, options.artifacts)
        start_s, memory_mib = start(options.binary, home, ["cluster", "status"])
        overhead = catalog.stat().st_size // options.artifacts - SIZE
    result = {"artifacts": options.artifacts, "empty_s": empty_s, "start_s": start_s, "memory_mib": memory_mib, "overhead_bytes": overhead}
    print(json.dumps(result))


if __name__ == "__main__":
    main()
