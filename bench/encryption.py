#!/usr/bin/env python3
"""Measures what `--trust` adds to the start of a job, to the transfer of 1 GiB in each direction, and to a fine-tune.

    python3 bench/encryption.py MATRIXAI [programs] [fine_tune]

`programs` runs one coordinator and one worker, alternates plain and encrypted jobs, and prints their median times. `fine_tune` runs the
tutorial's training twice, on its three machines with links of 50 Mbit/s. Each part prints a JSON object.
"""

import contextlib
import json
import os
import re
import shutil
import statistics
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from data import GIB, Cluster, seconds, write_noise
from language import BASE, SlowCluster
from waiting import until

VARIANTS = {"plain": "", "encrypted": "--trust self"}


def medians(name: str, repetitions: int, measure: Callable[[str], float]) -> dict[str, float]:
    times = [[measure(options) for options in VARIANTS.values()] for _ in range(repetitions)]
    return {f"{name}_{variant}_s": round(statistics.median(column), 3) for variant, column in zip(VARIANTS, zip(*times, strict=True), strict=True)}


def programs(binary: str, home: Path, stack: contextlib.ExitStack) -> dict[str, float]:
    home.chmod(0o755)
    os.environ["XDG_CACHE_HOME"] = str(home / "cache")
    cluster = Cluster(binary, home, stack)
    cluster.add_worker()
    until("the machine is ready", lambda: '"encryption": true' in json.dumps(cluster.run("machine list")))

    def round_trip(options: str) -> float:
        # New bytes keep a plain job from reusing an earlier upload, and its output differs from its input.
        write_noise(home / "input", GIB)
        os.sync()
        took = seconds(partial(cluster.run, f"run {options} --name large --input input --keep out -- sh -c", "tail -c +2 input > out"))
        took += seconds(partial(cluster.run, "fetch large -o got"))
        shutil.rmtree(home / "got")
        return took

    start = medians("start", 21, lambda options: seconds(partial(cluster.run, f"run {options} -- true")))
    return start | medians("round_trip", 3, round_trip)


def fine_tune(binary: str, home: Path, stack: contextlib.ExitStack) -> dict[str, float]:
    tutorial = (Path(__file__).parent.parent / "docs/tutorials/fine-tune.md").read_text()
    (home / "chats.jsonl").write_text("".join(re.findall(r'(?m)^{"prompt": .*"completion": .*\n', tutorial)[:16]))
    cluster = SlowCluster(binary, str(home), (1, 0.5, 0.25))
    stack.callback(cluster.stop)
    owners = ",".join(cluster.run(f"account show --key {number}.key")["account"] for number in range(3))
    train = f"train --model {BASE} --data chats.jsonl --precision int8 --batch 16 --steps 16 --learning-rate 0.001 --seed 1 --sync step --machines 3 --yes"
    figures = {}
    # The encrypted job runs first, so that it is the one that finds the caches cold.
    for variant, options in (("encrypted", f"--trust {owners}"), ("plain", "")):
        figures[f"fine_tune_{variant}_s"] = round(seconds(partial(cluster.run, f"{train} {options} --out {variant}")), 1)
    if len({(home / variant / "adapter_model.safetensors").read_bytes() for variant in VARIANTS}) != 1:
        sys.exit("the two trainings gave different adapters")
    return figures


def main() -> None:
    parts = {"programs": programs, "fine_tune": fine_tune}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(parts):
        sys.exit(__doc__)
    for part in sys.argv[2:] or parts:
        with tempfile.TemporaryDirectory(prefix="encryption-") as name, contextlib.ExitStack() as stack:
            print(json.dumps(parts[part](os.path.abspath(sys.argv[1]), Path(name), stack)), flush=True)


if __name__ == "__main__":
    main()
