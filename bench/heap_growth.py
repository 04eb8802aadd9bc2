#!/usr/bin/env python3
"""Shows which modules' allocations have grown between two heap profiles of `soak.py --heap-profile`.

    python3 bench/heap_growth.py DIRECTORY/coordinator-2 [--minutes 50 110]

It needs jeprof from libjemalloc-dev, and takes the profiles that were written closest to the two times after the first one. Each sampled
allocation belongs to the innermost module of this project on its stack. The sizes are estimates from those samples.
"""

import argparse
import re
import subprocess
from collections import Counter
from pathlib import Path

MIB = 1 << 20
ROWS = 12
MODULE = re.compile(r"matrixai\w*(?:::[a-z_0-9]+)?")


def live_bytes(program: Path, profile: Path) -> Counter[str]:
    """Returns the bytes that each module has allocated and not yet freed."""
    stacks = subprocess.run(["jeprof", "--collapsed", "--show_bytes", program, profile], capture_output=True, text=True, check=True).stdout
    modules: Counter[str] = Counter()
    for line in stacks.splitlines():
        stack, size = line.rsplit(" ", 1)
        found = (MODULE.search(frame) for frame in reversed(stack.split(";")))
        modules[next((module[0] for module in found if module), "libraries")] += int(size)
    return modules


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("node", type=Path, help="the directory of a profiled node")
    parser.add_argument("--minutes", type=float, nargs=2, default=[50, 110])
    args = parser.parse_args()
    written = {path: path.stat().st_mtime for path in args.node.glob("heap/*.heap")}
    if not written:
        parser.error(f"{args.node} has no heap profiles")
    start = min(written.values())
    minutes = {path: (at - start) / 60 for path, at in written.items()}
    profiles = [min((abs(at - wanted), path) for path, at in minutes.items())[1] for wanted in args.minutes]
    earlier, later = (live_bytes(args.node.resolve() / "matrixai", profile) for profile in profiles)
    print(f"{'MiB at minute':40}{minutes[profiles[0]]:8.0f}{minutes[profiles[1]]:8.0f}  growth")
    modules = sorted(earlier | later, key=lambda module: -abs(later[module] - earlier[module]))
    for name, before, after in [("all", earlier.total(), later.total()), *((module, earlier[module], later[module]) for module in modules[:ROWS])]:
        print(f"{name:40}{before / MIB:8.1f}{after / MIB:8.1f}{(after - before) / MIB:+8.1f}")


if __name__ == "__main__":
    main()
