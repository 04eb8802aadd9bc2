#!/usr/bin/env python3
"""Runs many kinds of jobs at once on a cluster of containers, under a seeded schedule of faults, and checks that nothing is lost.

    sudo python3 bench/soak.py MATRIXAI [--minutes 120] [--seed 1] [--out DIRECTORY] [--heap-profile PROGRAM]

It needs Docker, crun, busybox-static, libfaketime, nftables, iproute2, Prometheus, clang with wasi-libc, and the example
`lying_coordinator`, which `cargo build --bins --examples` puts beside the binary. At any time, one coordinator and one worker may have a
fault. In addition, one coordinator always lies to clients and workers, and one worker falsifies verified programs and WASI tasks. That
worker returns under a new account every few minutes. The script prints its figures as JSON, and exits with status 1 if one misses its
target. The directory keeps the timeline, the samples of resources, the metrics and the logs.

The nodes inherit the variables MIMALLOC_*. With MIMALLOC_PURGE_DELAY=0 and MIMALLOC_ALLOW_THP=0, the samples show the memory that is in use.

With --heap-profile, the second coordinator and the second worker run PROGRAM, a build with the Cargo feature `system-allocator`, and their
clocks never jump. This needs libjemalloc-dev. heap_growth.py then shows what has grown between two of their profiles.
For comparison, the third worker then runs with MIMALLOC_PURGE_DELAY=0 and MIMALLOC_ALLOW_THP=0, and the first one keeps the defaults.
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

from soak_alerts import FORBIDDEN, Alerts
from soak_cluster import Cluster, CommandError, Node, call, until
from soak_faults import FAULTS, RESTARTING
from soak_jobs import Jobs, WrongResult

# Faults and competing buyers can cause these failures. Any other one needs an explanation.
EXPECTED_FAILURES = {"no_machines", "unchecked", "not_reproducible", "expired", "machines_failed", "rent_ended", "task_ended", "no_stream", "http 503"}
# Every machine is large and cheap enough for every job, so a refusal that names one of these causes is false.
FALSE_CAUSE = re.compile(r"matrixai: .*(of memory|of disk space|budget does not cover|matches --where)")
FAULT_S, CALM_S = (5, 30), (5, 20)
GROWTH_MAX = 0.05
# A shorter run only reports growth, because the caches are still filling, and it may end before a job meets the lying worker.
FULL_MINUTES = 120
# The interval at which the lying worker returns as a new machine.
LIAR_RETURN_S = 180
TRANSFER = Decimal("0.001")
SLOW_TRANSFER_S = 3


class Soak:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.seed, self.jobs, self.alerts = cluster, seed, Jobs(cluster), Alerts(cluster)
        self.ended, self.begun = threading.Event(), time.monotonic()
        self.outcomes: dict[str, Counter[str]] = defaultdict(Counter)
        self.faults: Counter[str] = Counter()
        self.violations: list[str] = []
        self.acknowledged: set[str] = set()
        self.slowest_transfer_s = 0.0
        # For each process and resource, the samples with their times.
        self.samples: dict[tuple[str, str], list[tuple[float, int]]] = defaultdict(list)
        cluster.run("account new", key="payer")
        cluster.run("faucet 100", key="payer")
        self.payee = cluster.run("account new", key="payee")["account"]
        # These nodes are never restarted, because a restart would hide their growth.
        self.long_lived = cluster.coordinators[:2] + cluster.honest[:3]
        self.convicted_liars: set[str] = set()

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
                is_expected = error.code in EXPECTED_FAILURES and not FALSE_CAUSE.search(str(error))
                (self.note if is_expected else self.violation)(f"{kind} {turn}: {error}")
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
            self.slowest_transfer_s = max(self.slowest_transfer_s, took_s)

    def inject_faults(self, nodes: list[Node]) -> None:
        draw = random.Random(f"{self.seed} {nodes[0].name}")
        while True:
            for fault in draw.sample(FAULTS, len(FAULTS)):
                if self.ended.wait(draw.uniform(*CALM_S)):
                    return
                node = draw.choice([of for of in nodes if not (fault in RESTARTING and of in self.long_lived)])
                self.note(f"{fault.__name__} of {node.name} begins")
                with fault(self.cluster, node, draw):
                    self.ended.wait(draw.uniform(*FAULT_S))
                self.note(f"{fault.__name__} of {node.name} ends")
                self.faults[fault.__name__] += 1

    def is_convicted(self, node: Node) -> bool:
        disputes = self.cluster.run(f"dispute list --machine {node.machine}", key="payer")
        sides = [dispute[side] for dispute in disputes for side in ("defender", "challenger")]
        return any(side and side["convicted"] and side["machine"] == node.machine for side in sides)

    def replace_liars(self) -> None:
        """Replaces the liar even if it is not convicted, because a long rental such as the gateway's gives it no occasion to lie."""
        liar = self.cluster.liar
        while not self.ended.wait(LIAR_RETURN_S):
            try:
                if self.is_convicted(liar):
                    self.convicted_liars.add(liar.machine)
                self.note(f"the lying machine {liar.machine} returns under a new account")
                self.cluster.replace_liar()
            except CommandError as error:
                self.violation(f"replacing the liar: {error}")

    def sample_processes(self) -> None:
        processes = [(node.name, node.pid()) for node in self.long_lived] + [("gateway", self.jobs.server.pid)]
        while not self.ended.wait(10):
            for name, pid in processes:
                with contextlib.suppress(OSError, KeyError):
                    status = dict(re.findall(r"(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
                    used = {"memory_kib": int(status["RssAnon"]), "threads": int(status["Threads"]), "files": len(os.listdir(f"/proc/{pid}/fd"))}
                    pages = dict(re.findall(r"(\w+):\s+(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text()))
                    sample = {"second": round(time.monotonic() - self.begun), "process": name, **used, "huge_pages_kib": int(pages["AnonHugePages"])}
                    with (self.cluster.home / "samples.jsonl").open("a") as samples:
                        print(json.dumps(sample), file=samples)
                    for resource, amount in used.items():
                        self.samples[name, resource].append((time.monotonic() - self.begun, amount))

    def run(self, minutes: float) -> None:
        with ThreadPoolExecutor(len(self.jobs.kinds) + 5) as pool:
            work = [pool.submit(self.submit_jobs, kind) for kind in self.jobs.kinds]
            work += [pool.submit(self.inject_faults, nodes) for nodes in (self.cluster.coordinators, self.cluster.honest)]
            work += [pool.submit(each) for each in (self.transfer_money, self.replace_liars, self.sample_processes)]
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
        for node in self.cluster.honest:
            if self.is_convicted(node) or self.jobs.rejected[node.machine] or run("machine list", key=node.name)[0]["status"] in ("suspended", "revoked"):
                self.violation(f"{node.name} is honest, but was convicted, outvoted or suspended")

    def check_lies(self, minutes: float) -> dict[str, Any]:
        lies: dict[str, Any] = json.loads(self.cluster.front.communicate()[0])
        if not lies["connections"] or lies["ran_invented_task"] or lies["entered_shell"]:
            self.violation(f"the lying coordinator reports {lies}")
        if self.is_convicted(self.cluster.liar):
            self.convicted_liars.add(self.cluster.liar.machine)
        caught = {"convictions_of_the_lying_worker": len(self.convicted_liars), "votes_that_the_lying_worker_lost": self.jobs.rejected.total()}
        if minutes >= FULL_MINUTES and not all(caught.values()):
            self.violation(f"the lying worker has not been caught in both ways: {caught}")
        return lies | caught

    def check_alerts(self) -> list[str]:
        if len(scraped := self.alerts.scraped()) != len(self.cluster.coordinators):
            self.violation(f"Prometheus has only read the metrics of {scraped}")
        fired = self.alerts.fired()
        for alert in sorted(fired & FORBIDDEN):
            self.violation(f"the alert {alert} has fired")
        return sorted(fired)

    def growth(self, minutes: float) -> dict[str, Any]:
        """Compares each resource's median in the last sixth of the run with that in the sixth before its middle."""
        for node in self.long_lived:
            if node.starts() != 1:
                self.violation(f"{node.name} has restarted although no fault required it")
        figures = {}
        for (name, resource), samples in self.samples.items():
            middle, last = (statistics.median([of for at, of in samples if first <= at / 10 / minutes < first + 1] or [0]) for first in (2, 5))
            figures[f"{name} {resource}"] = [middle, last]
            if minutes >= FULL_MINUTES and last > middle * (1 + GROWTH_MAX):
                self.violation(f"the {resource} of {name} grew from {middle} to {last}")
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--out", type=Path, help="a new directory for the timeline and the logs")
    parser.add_argument("--heap-profile", type=Path, metavar="PROGRAM", help="profile the heaps of one coordinator and one worker, which run this program")
    args = parser.parse_args()
    home = args.out.resolve() if args.out else Path(tempfile.mkdtemp(prefix="soak-"))
    home.mkdir(exist_ok=not args.out)
    print(f"The timeline and the logs are in {home}.", file=sys.stderr)
    # Both signals unwind the stack, which removes the containers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    call("strip", "-o", home / "matrixai", args.binary)
    with contextlib.ExitStack() as stack:
        lying_coordinator = args.binary.resolve().parent / "examples/lying_coordinator"
        soak = Soak(Cluster(home / "matrixai", lying_coordinator, home, stack, args.heap_profile), args.seed)
        soak.run(args.minutes)
        soak.check_ledger()
        figures: dict[str, Any] = {"lies": soak.check_lies(args.minutes), "alerts": soak.check_alerts(), "growth": soak.growth(args.minutes)}
        figures |= {"repeated_proofs": soak.jobs.repeated_proofs, "slowest_transfer_s": round(soak.slowest_transfer_s, 1)}
    print(json.dumps({"faults": soak.faults, "outcomes": soak.outcomes, **figures, "violations": soak.violations}, indent=1))
    sys.exit(bool(soak.violations))


if __name__ == "__main__":
    main()
