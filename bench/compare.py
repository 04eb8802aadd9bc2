#!/usr/bin/env python3
"""Compares the ledger's and the scheduler's speed in two builds: python3 bench/compare.py OLD NEW [RUNS [BENCHMARK...]]

OLD and NEW are directories with the release builds of `matrixai`, `apply`, `market`, `jobs` and `tasks`. The builds take turns, so that a drifting machine
affects both. For each rate, the script prints the range and the median in each build, and the ratio of the medians.
"""

import json
import pathlib
import statistics
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

BENCHMARKS = [
    "apply --accounts 100000 --rounds 3",
    "market --commands 200000 --rounds 3 --check 1000 --explain 10",
    "jobs --rounds 1 --timed 50 --binary {build}/matrixai",
    "tasks --kind null --binary {build}/matrixai",
]


def rates(figures: dict[str, Any], prefix: str) -> Iterator[tuple[str, float]]:
    for name, value in figures.items():
        if isinstance(value, dict):
            yield from rates(value, f"{prefix}.{name}")
        elif "per_s" in f"{prefix}.{name}" and isinstance(value, int | float):
            yield f"{prefix}.{name}", value


def main() -> None:
    if len(sys.argv) < 3 or not set(sys.argv[4:]) <= {line.split()[0] for line in BENCHMARKS}:
        sys.exit(__doc__)
    builds = [pathlib.Path(directory).resolve() for directory in sys.argv[1:3]]
    for benchmark in BENCHMARKS:
        name, *options = benchmark.split()
        if sys.argv[4:] and name not in sys.argv[4:]:
            continue
        samples: dict[str, tuple[list[float], list[float]]] = {}
        for run in range(int(sys.argv[3]) if sys.argv[3:] else 3):
            for side in (run % 2, 1 - run % 2):
                command = [str(builds[side] / name), *(option.format(build=builds[side]) for option in options)]
                printed = subprocess.run(command, check=True, capture_output=True, text=True).stdout
                for rate, value in rates(json.loads(printed.splitlines()[-1]), name):
                    samples.setdefault(rate, ([], []))[side].append(value)
        for rate, (old, new) in samples.items():
            if old and new:
                spans = [f"{statistics.median(values):,.0f} ({min(values):,.0f} to {max(values):,.0f})" for values in (old, new)]
                print(f"{rate}: {spans[0]} -> {spans[1]}, ratio {statistics.median(new) / statistics.median(old):.2f}", flush=True)


if __name__ == "__main__":
    main()
