#!/usr/bin/env python3
"""Runs many kinds of jobs at once on a cluster of containers, under a seeded schedule of faults, and checks that nothing is lost.

    sudo env PATH="$PATH" HOME="$HOME" [MATRIXAI_WINDOWS_BIN=EXE] python3 bench/soak.py MATRIXAI [--minutes 120] [OPTION...]

It needs Docker, crun, busybox-static, libfaketime, nftables, iproute2, Prometheus, clang with wasi-libc, and the example
`lying_coordinator`, which `cargo build --bins --examples` puts beside the binary. The interpreter needs the package matrixai, and must have
the minor version of the system's Python. Two parts are optional, and the result lists the absent ones under `omitted`:

- If deploy/chain/build.sh has installed `matrixai-local-chain`, the network is backed, and users pay in and withdraw throughout the run.
- If MATRIXAI_WINDOWS_BIN names `matrixai.exe`, a further worker runs under Wine. That needs the packages of deploy/platforms/wine.sh.

The script begins with a trial, which does every kind of work once without faults and ends the run at its first violation. With
`--minutes 0`, only the trial and the final checks run. After the trial, one coordinator, one Linux worker and the Windows worker may have a
fault at any time. In addition, one coordinator always lies to clients and workers, and one worker falsifies verified programs and WASI
tasks. That worker returns under a new account every few minutes. Closed jobs retire at once. The script prints its figures as JSON, and
exits with status 1 if one misses its target. The directory keeps the timeline, the samples of resources, the metrics and the logs.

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
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import soak_money
import soak_prerequisites
from reserve_soak import Chain
from soak_alerts import FORBIDDEN, Alerts
from soak_cluster import START_S, Cluster, CommandError, Node, call, until
from soak_faults import FAULTS, RESTARTING, WORKER_FAULTS, Fault, owner_pause
from soak_findings import Figure, Findings, Violation
from soak_jobs import KINDS, Jobs
from soak_payments import Payments
from soak_windows import WindowsWorker

# Faults and competing buyers can cause these failures. Any other one needs an explanation.
EXPECTED_FAILURES = {
    "no_machines", "unchecked", "not_reproducible", "expired", "machines_failed", "machines_lost", "rent_ended", "task_ended", "no_stream", "http 503",
}
# Every machine is large and cheap enough for every job, so a refusal that names one of these causes is false.
FALSE_CAUSE = re.compile(r"matrixai: .*(of memory|of disk space|budget does not cover|matches --where)")
FAULT_S, CALM_S = (5, 30), (5, 20)
GROWTH_MAX = 0.05
# A shorter run only reports growth, because the caches are still filling, and it may end before a job meets the lying worker.
FULL_MINUTES = 120
# In a shorter run, a kind of job need not finish under faults, and the dispute window is shorter so that the final checks start sooner.
BRIEF_MINUTES = 5
DISPUTE_S, BRIEF_DISPUTE_S = 60, 15
# With more jobs at once, the trial would often have to wait for free machines.
TRIAL_JOBS = 4
# The interval at which the lying worker returns as a new machine.
LIAR_RETURN_S = 180
TRANSFER = Decimal("0.001")
SLOW_TRANSFER_S = 3


class Soak:
    def __init__(self, cluster: Cluster, windows: WindowsWorker | None, kinds: list[str], findings: Findings, seed: int) -> None:
        self.cluster, self.windows, self.findings, self.seed = cluster, windows, findings, seed
        self.note, self.violation = findings.note, findings.violation
        self.honest = [*cluster.honest, *([windows.node] if windows else [])]
        cluster.await_offers(len(self.honest) + 1)
        self.jobs, self.alerts = Jobs(cluster, kinds, windows.node if windows else None), Alerts(cluster)
        self.ended, self.begun = threading.Event(), time.monotonic()
        self.payments = Payments(cluster, cluster.chain, findings, seed, self.ended) if cluster.chain else None
        self.turns = {kind: itertools.count(1) for kind in kinds}
        self.outcomes: dict[str, Counter[str]] = defaultdict(Counter)
        self.faults: Counter[str] = Counter()
        self.acknowledged: set[str] = set()
        self.slowest_transfer_s = 0.0
        # For each process and resource, the samples with their times.
        self.samples: dict[tuple[str, str], list[tuple[float, int]]] = defaultdict(list)
        cluster.open_funded_account("payer")
        self.payee = cluster.run("account new", key="payee")["account"]
        # These nodes are never restarted, because a restart would hide their growth.
        self.long_lived = cluster.coordinators[:2] + cluster.honest[:3]
        self.convicted_liars: set[str] = set()
        self.liars_loss = Decimal(0)

    @contextlib.contextmanager
    def checking(self, subject: str) -> Iterator[None]:
        """Records a failure of the block as a violation, so that the run continues."""
        try:
            yield
        except Violation as error:
            self.violation(f"{subject}: {error}", error.figure)
        except (CommandError, TimeoutError) as error:
            self.violation(f"{subject}: {error}")

    def run_job(self, kind: str) -> bool:
        """Runs the next job of a kind, records its outcome, and returns whether its result was right."""
        turn, outcome = next(self.turns[kind]), "wrong"
        with self.checking(f"{kind} {turn}"):
            try:
                self.jobs.kinds[kind](turn)
                outcome = "right"
                self.note(f"{kind} {turn}: right")
            except CommandError as error:
                outcome = error.code
                if error.code not in EXPECTED_FAILURES or FALSE_CAUSE.search(str(error)):
                    raise
                self.note(f"{kind} {turn}: {error}")
        self.outcomes[kind][outcome] += 1
        return outcome == "right"

    def submit_jobs(self, kind: str) -> None:
        draw = random.Random(f"{self.seed} {kind}")
        while not self.ended.wait(draw.uniform(1, 20)):
            self.run_job(kind)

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

    def inject(self, fault: Fault, node: Node, draw: random.Random, duration_s: float) -> None:
        self.note(f"{fault.__name__} of {node.name} begins")
        with self.checking(f"{fault.__name__} of {node.name}"), fault(self.cluster, node, draw):
            self.ended.wait(duration_s)
        self.note(f"{fault.__name__} of {node.name} ends")
        self.faults[fault.__name__] += 1

    def inject_faults(self, nodes: list[Node], faults: list[Fault]) -> None:
        draw = random.Random(f"{self.seed} {nodes[0].name}")
        while True:
            for fault in draw.sample(faults, len(faults)):
                if self.ended.wait(draw.uniform(*CALM_S)):
                    return
                node = draw.choice([of for of in nodes if not (fault in RESTARTING and of in self.long_lived)])
                self.inject(fault, node, draw, draw.uniform(*FAULT_S))

    def is_convicted(self, node: Node) -> bool:
        """A dispute may have retired with its job, but the suspension that follows a conviction stays."""
        disputes = self.cluster.run(f"dispute list --machine {node.machine}", key="payer")
        sides = [dispute[side] for dispute in disputes for side in ("defender", "challenger")]
        has_lost = any(side and side["convicted"] and side["machine"] == node.machine for side in sides)
        return has_lost or self.cluster.machine_status(node) == "suspended"

    def examine_liar(self) -> None:
        if self.is_convicted(self.cluster.liar):
            self.convicted_liars.add(self.cluster.liar.machine)
        self.liars_loss += soak_money.earnings_and_losses(self.cluster, self.cluster.liar)[1]

    def replace_liars(self) -> None:
        """Replaces the liar even if it is not convicted, because a long rental such as the gateway's gives it no occasion to lie."""
        liar = self.cluster.liar
        while not self.ended.wait(LIAR_RETURN_S):
            with self.checking("replacing the liar"):
                self.examine_liar()
                self.note(f"the lying machine {liar.machine} returns under a new account")
                self.cluster.replace_liar()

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

    def await_in_trial(self, what: str, holds: Callable[[], object]) -> None:
        """Waits for a step of the trial, unless another step has failed already."""
        with self.checking("the trial"):
            until(what, lambda: self.findings.violations or self.ended.is_set() or holds(), deadline_s=START_S, pause_s=3)
            if not self.findings.violations and not self.ended.is_set():
                self.findings.progress(f"In the trial, {what}.")

    def run_trial(self, pool: ThreadPoolExecutor) -> None:
        """Does every kind of work once without faults, so that a broken setup fails at once and a brief run omits nothing."""
        slots = threading.Semaphore(TRIAL_JOBS)

        def try_job(kind: str) -> None:
            with slots:
                self.await_in_trial(f"a job of the kind {kind} has finished", lambda: self.run_job(kind))

        list(pool.map(try_job, self.jobs.kinds))
        if self.payments:
            self.await_in_trial("a user has paid in and withdrawn", self.payments.acknowledged)
        if not self.findings.violations:
            draw = random.Random(self.seed)
            self.inject(owner_pause, self.cluster.honest[-1], draw, 0)
            if self.windows:
                for fault in self.windows.faults:
                    self.inject(fault, self.windows.node, draw, 0)

    def run(self, minutes: float) -> bool:
        """Runs the trial and then the work under faults. Returns False if the trial has failed."""
        schedules = [(self.cluster.coordinators, FAULTS), (self.cluster.honest, WORKER_FAULTS)]
        schedules += [([self.windows.node], self.windows.faults)] if self.windows else []
        loops: list[Callable[[], None]] = [self.transfer_money, self.replace_liars, self.sample_processes]
        loops += [partial(self.submit_jobs, kind) for kind in self.jobs.kinds] + [partial(self.inject_faults, *of) for of in schedules]
        users = [partial(self.payments.use, user) for user in self.payments.users] if self.payments else []
        with ThreadPoolExecutor(len(loops) + len(users)) as pool:

            def start(loop: Callable[[], None]) -> Future[None]:
                future = pool.submit(loop)
                # Only an error of this script ends a loop early.
                future.add_done_callback(lambda _: self.ended.set())
                return future

            try:
                work = [start(user) for user in users]
                self.run_trial(pool)
                if has_passed := not self.findings.violations:
                    self.findings.progress(f"The trial has passed. The faults begin, and last for {minutes:g} minutes.")
                    self.begun = time.monotonic()
                    work += map(start, loops)
                    self.ended.wait(60 * minutes)
            finally:
                self.ended.set()
            for each in work:
                each.result()
        return has_passed

    def check_jobs(self, minutes: float) -> None:
        self.jobs.server.terminate()
        # Rent stays locked for up to two dispute windows. Only then is it certain that a provider keeps it, and its job can retire.
        unlocked_at = time.monotonic() + 2 * self.cluster.dispute_s + 5
        for kind in self.jobs.kinds:
            with self.checking(kind):
                until("the buyer's holds are paid or refunded", lambda: not Decimal(self.cluster.run("account show", key=kind)["held"]))  # noqa: B023
            # The first right result is that of the trial.
            if minutes >= BRIEF_MINUTES and self.outcomes[kind]["right"] < 2:
                self.violation(f"no job of the kind {kind} has finished under faults")
        time.sleep(max(0, unlocked_at - time.monotonic()))
        for job in self.jobs.completed:
            with self.checking("history"):
                self.jobs.check_completed(job)
        if "history" in self.jobs.kinds and not self.run_job("history"):
            self.violation("a job that depends on a retired one has not finished, although the faults have ended")
        with self.checking("team"):
            self.jobs.check_revocations()

    def check_ledger(self) -> dict[str, Any]:
        received = Decimal(self.cluster.run("account show", key="payee")["balance"]) / TRANSFER
        if not len(self.acknowledged) <= received <= len(self.acknowledged) + self.outcomes["transfer"]["unknown"]:
            text = f"{len(self.acknowledged)} transfers were acknowledged, and {received} have arrived"
            self.violation(text, Figure.LOST_COMMANDS, max(len(self.acknowledged) - received, Decimal(0)))
        for node in self.honest:
            if self.is_convicted(node) or self.jobs.rejected[node.machine] or self.cluster.machine_status(node) == "revoked":
                self.violation(f"{node.name} is honest, but was convicted, outvoted or suspended")
        if self.windows and (status := self.windows.server.process.poll()) is not None:
            self.violation(f"the Windows worker has exited by itself with the status {status}")
        figures: dict[str, Any] = {}
        with self.checking("the providers' statements"):
            figures["earnings_mai"] = soak_money.check_providers(self.cluster, self.findings, self.honest)
        if self.payments:
            self.payments.settle()
        supply = soak_money.check_conservation(self.cluster, self.findings)
        return figures | ({"reserve": self.payments.check_reserve(supply)} if self.payments else {})

    def check_lies(self, minutes: float) -> dict[str, Any]:
        with self.checking("examining the liar"):
            self.examine_liar()
        lies: dict[str, Any] = json.loads(self.cluster.front.communicate()[0])
        if not lies["connections"] or lies["ran_invented_task"] or lies["entered_shell"]:
            self.violation(f"the lying coordinator reports {lies}")
        caught = {"convictions_of_the_lying_worker": len(self.convicted_liars), "votes_that_the_lying_worker_lost": self.jobs.rejected.total()}
        if minutes >= FULL_MINUTES and not all(caught.values()):
            self.violation(f"the lying worker has not been caught in both ways: {caught}")
        # The liar's losses show that the same reading of statements would find those of an honest provider.
        if minutes >= FULL_MINUTES and not self.liars_loss:
            self.violation("the statements of the lying worker show no loss")
        return lies | caught | {"money_lost_by_the_lying_worker_mai": float(self.liars_loss)}

    def check_retirement(self, minutes: float) -> int:
        """Returns the number of tiles of records. A shorter run may end before the first tile is full."""
        if not (tiles := self.alerts.record_tiles()) and minutes >= FULL_MINUTES:
            self.violation("no tile of records has been sealed, although closed jobs must retire at once")
        return tiles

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
        memory = {name: pair for name, pair in figures.items() if name.endswith("memory_kib") and all(pair)}
        return {"growth": figures, "memory_growth_percent": {name.split()[0]: 100 * (last / middle - 1) for name, (middle, last) in memory.items()}}

    def check(self, minutes: float) -> dict[str, Any]:
        """Runs the final checks, and returns the result."""
        self.findings.progress("The faults have ended, and the final checks begin.")
        self.check_jobs(minutes)
        details = self.check_ledger()
        details |= {"lies": self.check_lies(minutes), "alerts": self.check_alerts(), "record_tiles": self.check_retirement(minutes)}
        details |= {"revocations": len(self.jobs.revoked), "repeated_proofs": self.jobs.repeated_proofs}
        details |= {"slowest_transfer_s": round(self.slowest_transfer_s, 1), **self.growth(minutes)}
        return self.findings.figures() | details


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--out", type=Path, help="a new directory for the timeline and the logs")
    parser.add_argument("--heap-profile", type=Path, metavar="PROGRAM", help="profile the heaps of one coordinator and one worker, which run this program")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS, metavar="KIND", help=f"run only these kinds of jobs: {', '.join(KINDS)}")
    args = parser.parse_args()
    omitted = {f"{kind} jobs": "--kinds does not name them." for kind in KINDS if kind not in args.kinds}
    windows_program = Path(os.environ.get("MATRIXAI_WINDOWS_BIN", ""))
    if not (has_windows := windows_program.is_file()):
        omitted["Windows worker"] = "MATRIXAI_WINDOWS_BIN is not set, or names no file."
    lying_coordinator = args.binary.resolve().parent / "examples/lying_coordinator"
    if missing := soak_prerequisites.missing(args.binary, lying_coordinator, has_windows):
        sys.exit("\n".join(missing))
    home = args.out.resolve() if args.out else Path(tempfile.mkdtemp(prefix="soak-"))
    home.mkdir(exist_ok=not args.out)
    findings = Findings(home)
    findings.progress(f"The timeline and the logs are in {home}.")
    # Both signals unwind the stack, which removes the containers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    call("strip", "-o", home / "matrixai", args.binary)
    with contextlib.ExitStack() as stack:
        try:
            chain = Chain(home, stack)
        except SystemExit as absence:
            # The constructor exits with a message if the chain's program is not installed.
            chain, omitted["backed network"] = None, str(absence)
        for part, reason in omitted.items():
            findings.progress(f"The run omits the {part}: {reason}")
        dispute_s = DISPUTE_S if args.minutes >= BRIEF_MINUTES else BRIEF_DISPUTE_S
        cluster = Cluster(home / "matrixai", lying_coordinator, home, stack, chain=chain, dispute_s=dispute_s, profiled=args.heap_profile)
        findings.progress("The coordinators and the Linux workers are running.")
        windows = WindowsWorker(cluster, windows_program) if has_windows else None
        kinds = [kind for kind in KINDS if kind in args.kinds and (windows or kind != "windows")]
        soak = Soak(cluster, windows, kinds, findings, args.seed)
        findings.progress("All machines are offered, and the trial begins.")
        if not soak.run(args.minutes):
            # Without a result, nobody can record a run that has measured nothing.
            sys.exit(f"The trial has failed. See {findings.timeline} and the logs beside it.")
        result = soak.check(args.minutes)
    print(json.dumps({"omitted": omitted, "faults": soak.faults, "outcomes": soak.outcomes, **result, "violations": findings.violations}, indent=1))
    sys.exit(bool(findings.violations))


if __name__ == "__main__":
    main()
