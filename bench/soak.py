#!/usr/bin/env python3
"""Runs many kinds of jobs at once on a cluster of containers, under a seeded schedule of faults, and checks that nothing is lost.

    sudo python3 bench/soak.py MATRIXAI [--minutes 120] [--seed 1] [--out DIRECTORY]

It needs Docker, crun, busybox-static, libfaketime, nftables, iproute2, clang with wasi-libc, and the example `lying_coordinator`, which
`cargo build --bins --examples` puts beside the binary. At any time, one coordinator and one worker may have a fault. In addition, one
worker always falsifies verified programs, and one coordinator always lies to clients and workers. The script prints its figures as JSON,
and exits with status 1 if one misses its target. The directory keeps the timeline, the samples of resources and the logs.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import re
import signal
import statistics
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from typing import Any

from soak_cluster import Cluster, CommandError, Node, call, until
from soak_faults import FAULTS
from soak_jobs import Jobs, WrongResult

# Faults and competing buyers can cause these failures. Any other one needs an explanation.
EXPECTED_FAILURES = {"no_machines", "unchecked", "expired", "machines_failed", "rent_ended", "task_ended", "no_stream", "http 503"}
FAULT_S, CALM_S = (5, 30), (5, 20)
GROWTH_MAX = 0.05
# Growth means little before the caches have filled, so shorter runs only report it.
GROWTH_MINUTES_MIN = 120
TRANSFER = Decimal("0.001")
SLOW_TRANSFER_S = 3


class Soak:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.seed, self.jobs = cluster, seed, Jobs(cluster)
        self.ended, self.begun = threading.Event(), time.monotonic()
        self.outcomes: dict[str, Counter[str]] = defaultdict(Counter)
        self.faults: Counter[str] = Counter()
        self.violations: list[str] = []
        self.acknowledged: set[str] = set()
        # For each process and resource, the samples with their times.
        self.samples: dict[tuple[str, str], list[tuple[float, int]]] = defaultdict(list)
        cluster.run("account new", key="payer")
        cluster.run("faucet 100", key="payer")
        self.payee = cluster.run("account new", key="payee")["account"]
        # These two are never restarted, so that their growth can be measured.
        self.long_lived = [cluster.coordinators[0], cluster.workers[0]]

    def note(self, text: str) -> None:
        with (self.cluster.home / "timeline.txt").open("a") as timeline:
            timeline.write(f"{time.strftime('%T', time.gmtime())} {text}\n")

    def violation(self, text: str) -> None:
        self.note(f"VIOLATION {text}")
        self.violations.append(text)

    def submit_jobs(self, kind: str) -> None:
        draw = random.Random(f"{self.seed} {kind}")
        for turn in itertools.count(1):
            if self.ended.wait(draw.uniform(1, 20)):
                return
            outcome = "right"
            try:
                self.jobs.kinds[kind](turn)
                self.note(f"{kind} {turn}: right")
            except WrongResult as error:
                outcome = "wrong"
                self.violation(f"{kind} {turn}: {error}")
            except CommandError as error:
                outcome = error.code
                (self.note if error.code in EXPECTED_FAILURES else self.violation)(f"{kind} {turn}: {error}")
            self.outcomes[kind][outcome] += 1

    def transfer_money(self) -> None:
        for turn in itertools.count(1):
            if self.ended.wait(2):
                return
            begun = time.monotonic()
            try:
                self.cluster.run(f"account transfer {self.payee} {TRANSFER} --memo soak-{turn}", key="payer")
                self.acknowledged.add(f"soak-{turn}")
                self.outcomes["transfer"]["right"] += 1
            except CommandError as error:
                # A quorum is always running, so no transfer may fail.
                self.outcomes["transfer"][error.code] += 1
                self.violation(f"transfer {turn}: {error}")
            if (took_s := time.monotonic() - begun) > SLOW_TRANSFER_S:
                self.note(f"transfer {turn} took {took_s:.1f} s")

    def inject_faults(self, nodes: list[Node]) -> None:
        draw = random.Random(f"{self.seed} {nodes[0].name}")
        while True:
            for fault in draw.sample(FAULTS, len(FAULTS)):
                if self.ended.wait(draw.uniform(*CALM_S)):
                    return
                restarts = fault.__name__ in ("kill", "outage")
                node = draw.choice([of for of in nodes if not (restarts and of in self.long_lived)])
                self.note(f"{fault.__name__} of {node.name} begins")
                with fault(self.cluster, node, draw):
                    self.ended.wait(draw.uniform(*FAULT_S))
                self.note(f"{fault.__name__} of {node.name} ends")
                self.faults[fault.__name__] += 1

    def sample_processes(self) -> None:
        while not self.ended.wait(10):
            for name, pid in [(node.name, node.pid()) for node in self.long_lived] + [("gateway", self.jobs.server.pid)]:
                with contextlib.suppress(OSError, KeyError):
                    status = dict(re.findall(r"(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
                    used = {"memory_kib": int(status["RssAnon"]), "threads": int(status["Threads"]), "files": len(os.listdir(f"/proc/{pid}/fd"))}
                    with (self.cluster.home / "samples.jsonl").open("a") as samples:
                        print(json.dumps({"second": round(time.monotonic() - self.begun), "process": name, **used}), file=samples)
                    for resource, amount in used.items():
                        self.samples[name, resource].append((time.monotonic() - self.begun, amount))

    def run(self, minutes: float) -> None:
        with ThreadPoolExecutor(len(self.jobs.kinds) + 4) as pool:
            work = [pool.submit(self.submit_jobs, kind) for kind in self.jobs.kinds]
            work += [pool.submit(self.inject_faults, nodes) for nodes in (self.cluster.coordinators, self.cluster.workers[:-1])]
            work += [pool.submit(self.transfer_money), pool.submit(self.sample_processes)]
            for each in work:
                # Only an error of this script ends one of them early.
                each.add_done_callback(lambda _: self.ended.set())
            try:
                self.ended.wait(60 * minutes)
            finally:
                self.ended.set()
            for each in work:
                each.result()

    def check_ledger(self) -> None:
        run = self.cluster.run
        self.jobs.server.terminate()
        for buyer in self.jobs.kinds:
            try:
                until(f"the holds of {buyer} are paid or refunded", lambda: not Decimal(run("account show", key=buyer)["held"]))  # noqa: B023
            except TimeoutError as error:
                self.violation(str(error))
            if not self.outcomes[buyer]["right"]:
                self.violation(f"no job of the kind {buyer} has finished")
        received = Decimal(run("account show", key="payee")["balance"]) / TRANSFER
        if not len(self.acknowledged) <= received <= len(self.acknowledged) + self.outcomes["transfer"]["unknown"]:
            self.violation(f"{len(self.acknowledged)} transfers were acknowledged, and {received} have arrived")
        # The audit replays the whole log, and checks the signatures, the state roots and that money is conserved.
        try:
            run("audit --from genesis", key="payer")
        except CommandError as error:
            self.violation(str(error))
        sides = [dispute[side] for dispute in run("dispute list", key="payer") for side in ("defender", "challenger")]
        convicted = {side["machine"] for side in sides if side and side["convicted"]} | set(self.jobs.rejected)
        for node in self.cluster.workers[:-1]:
            if node.machine in convicted or run("machine list", key=node.name)[0]["status"] in ("suspended", "revoked"):
                self.violation(f"{node.name} is honest, but was convicted, outvoted or suspended")

    def check_lies(self) -> dict[str, Any]:
        lies: dict[str, Any] = json.loads(self.cluster.front.communicate()[0])
        if not lies["connections"] or lies["ran_invented_task"] or lies["entered_shell"]:
            self.violation(f"the lying coordinator reports {lies}")
        return lies | {"jobs_that_caught_the_lying_worker": self.jobs.rejected[self.cluster.liar.machine]}

    def growth(self, minutes: float) -> dict[str, Any]:
        """Compares each resource's median in the last sixth of the run with that in the sixth before its middle."""
        figures = {}
        for (name, resource), samples in self.samples.items():
            middle, last = (statistics.median([of for at, of in samples if first <= at / 10 / minutes < first + 1] or [0]) for first in (2, 5))
            figures[f"{name} {resource}"] = [middle, last]
            if minutes >= GROWTH_MINUTES_MIN and last > middle * (1 + GROWTH_MAX):
                self.violation(f"the {resource} of {name} grew from {middle} to {last}")
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--out", type=Path, help="a new directory for the timeline and the logs")
    args = parser.parse_args()
    home = args.out.resolve() if args.out else Path(tempfile.mkdtemp(prefix="soak-"))
    home.mkdir(exist_ok=not args.out)
    print(f"The timeline and the logs are in {home}.", file=sys.stderr)
    # Both signals unwind the stack, which removes the containers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    call("strip", "-o", home / "matrixai", args.binary)
    with contextlib.ExitStack() as stack:
        soak = Soak(Cluster(home / "matrixai", args.binary.resolve().parent / "examples/lying_coordinator", home, stack), args.seed)
        soak.run(args.minutes)
        soak.check_ledger()
        lies, growth = soak.check_lies(), soak.growth(args.minutes)
    print(json.dumps({"faults": soak.faults, "outcomes": soak.outcomes, "lies": lies, "growth": growth, "violations": soak.violations}, indent=1))
    sys.exit(bool(soak.violations))


if __name__ == "__main__":
    main()
