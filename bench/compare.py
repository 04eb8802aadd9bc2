#!/usr/bin/env python3
"""Compares the ledger's and the scheduler's speed in two builds: python3 bench/compare.py OLD NEW [RUNS [BENCHMARK...]]

OLD and NEW are directories with the release builds of `matrixai`, `apply`, `market`, `load`, `jobs` and `tasks`. The benchmarks are `apply`, `market`,
`load`, `jobs`, `tasks` and `spawn`. The last four start `matrixai`, and use NEW's load generator if OLD has none. In `load-tolerant` and `jobs-tolerant`,
NEW has four coordinators that tolerate a dishonest one. `jobs-retiring` compares NEW without the retirement of closed jobs to NEW with it.
The builds take turns, so that a drifting machine affects both.
For each figure, the script prints the median and the range in each build, and the ratio of the medians.
"""

import json
import pathlib
import statistics
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

BENCHMARKS = {
    "apply": "apply --accounts 100000 --rounds 3",
    "market": "market --commands 200000 --rounds 3 --check 1000 --explain 10",
    "load": "load --seconds 6 --warm 2 --binary {build}/matrixai",
    "jobs": "jobs --timed 10 --binary {build}/matrixai",
    "jobs-retiring": "jobs --timed 10 --binary {build}/matrixai",
    "tasks": "tasks --kind null --binary {build}/matrixai",
    "spawn": "tasks --kind spawn --tasks 4000 --rounds 1 --workers 1 --slots 2 --binary {build}/matrixai",
}
TOLERANT = {"load-tolerant": "load", "jobs-tolerant": "jobs"}
# A figure is compared if its name contains one of these. Only `cpu_us_per_task` is better when it is lower.
COMPARED = ("per_s", "spawn_ratio", "cpu_us_per_task")


def figures(report: dict[str, Any], prefix: str) -> Iterator[tuple[str, float]]:
    for key, value in report.items():
        name = f"{prefix}.{key}"
        if isinstance(value, dict):
            yield from figures(value, name)
        elif isinstance(value, int | float) and any(part in name for part in COMPARED):
            yield name, value


def command(benchmark: str, build: pathlib.Path, new: pathlib.Path) -> list[str]:
    program, *options = BENCHMARKS[TOLERANT.get(benchmark, benchmark)].split()
    if benchmark in TOLERANT and build == new:
        options += ["--tolerate", "1"]
    if benchmark == "jobs-retiring" and build != new:
        build, options = new, [*options, "--no-retirement"]
    uses_new_generator = "--binary" in options and not (build / program).exists()
    return [str((new if uses_new_generator else build) / program), *(option.format(build=build) for option in options)]


def span(values: list[float]) -> str:
    style = ",.0f" if max(values) >= 100 else ".2f"
    return f"{statistics.median(values):{style}} ({min(values):{style}} to {max(values):{style}})"


def main() -> None:
    if len(sys.argv) < 3 or not set(sys.argv[4:]) <= {*BENCHMARKS, *TOLERANT}:
        sys.exit(__doc__)
    builds = [pathlib.Path(directory).resolve() for directory in sys.argv[1:3]]
    for benchmark in sys.argv[4:] or BENCHMARKS:
        samples: dict[str, tuple[list[float], list[float]]] = {}
        for run in range(int(sys.argv[3]) if sys.argv[3:] else 3):
            for side in (run % 2, 1 - run % 2):
                printed = subprocess.run(command(benchmark, builds[side], builds[1]), check=True, capture_output=True, text=True).stdout
                for name, value in figures(json.loads(printed.splitlines()[-1]), benchmark):
                    samples.setdefault(name, ([], []))[side].append(value)
        for name, (old, new) in samples.items():
            if old and new and statistics.median(old):
                print(f"{name}: {span(old)} -> {span(new)}, ratio {statistics.median(new) / statistics.median(old):.2f}", flush=True)


if __name__ == "__main__":
    main()
