#!/usr/bin/env python3
"""Measures what `--trust` adds to the start of a job, and to the transfer of 1 GiB in each direction.

    python3 bench/encryption.py MATRIXAI

It runs one coordinator and one worker, alternates plain and encrypted jobs, and prints their median times as JSON.
"""

import contextlib
import json
import os
import shutil
import statistics
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from data import GIB, Cluster, seconds, until, write_noise

VARIANTS = {"plain": "", "encrypted": "--trust self"}


def medians(name: str, repetitions: int, measure: Callable[[str], float]) -> dict[str, float]:
    times = [[measure(options) for options in VARIANTS.values()] for _ in range(repetitions)]
    return {f"{name}_{variant}_s": round(statistics.median(column), 3) for variant, column in zip(VARIANTS, zip(*times, strict=True), strict=True)}


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory(prefix="encryption-") as name, contextlib.ExitStack() as stack:
        home = Path(name)
        home.chmod(0o755)
        os.environ["XDG_CACHE_HOME"] = str(home / "cache")
        cluster = Cluster(os.path.abspath(sys.argv[1]), home, stack)
        cluster.add_worker()
        until(lambda: '"encryption": true' in json.dumps(cluster.run("machine list")))

        def round_trip(options: str) -> float:
            # New bytes keep a plain job from reusing an earlier upload, and its output differs from its input.
            write_noise(home / "input", GIB)
            os.sync()
            took = seconds(partial(cluster.run, f"run {options} --name large --input input --keep out -- sh -c", "tail -c +2 input > out"))
            took += seconds(partial(cluster.run, "fetch large -o got"))
            shutil.rmtree(home / "got")
            return took

        start = medians("start", 21, lambda options: seconds(partial(cluster.run, f"run {options} -- true")))
        print(json.dumps(start | medians("round_trip", 3, round_trip)))


if __name__ == "__main__":
    main()
