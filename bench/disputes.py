#!/usr/bin/env python3
"""Measures disputes: python3 bench/disputes.py MATRIXAI [CASE...] [--baseline OLD]

Each case prints one JSON object. Without a case, all of them run, except that `speed` needs a baseline. The exit status is 1 if a figure
misses its target. The first three cases build their programs with Cargo, in the profile that `--profile` names.

    money     10,000 simulated disputes between an honest provider and a buyer with 2 to 50 accounts, on the real state machine.
    games     1,000 games between two players, one of which changes one bit at a random place.
    referee   The referee's input, memory and time for the largest steps of an 8B model at 4,096 tokens.
    verdict   SmolLM2-135M serves in two stages on workers with half a core and 50 Mbit/s each, and the weights of one stage change on its
              disk. The case measures the time from the mismatch to the verdict, and the latency of transfers meanwhile. The model must be in
              the Hugging Face cache.
    speed     The speed of undisputed training and inference on a cluster, relative to the baseline binary. The case needs two cores.
"""

import argparse
import contextlib
import functools
import itertools
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from inference import Market, completion, post, snapshot, write_requests
from language import SlowCluster

ROOT = pathlib.Path(__file__).resolve().parent.parent
DISPUTES = 10_000
GAMES = 1_000
IDLE_TRANSFERS = 300
ANSWER_TOKENS = 32
TIMEOUT_S = 600
SPEED_RUNS = 3

Figures = dict[str, Any]


class ThrottledMarket(Market):
    """A market whose workers reach the coordinator over links of 50 Mbit/s."""

    def __init__(self, binary: str, home: str, limits: list[float]) -> None:
        self.memory_bytes, self.relay, self.cgroups = None, None, []
        SlowCluster.__init__(self, binary, home, limits)


def cargo(line: str, args: argparse.Namespace, **environment: str) -> subprocess.CompletedProcess[str]:
    subcommand, *rest = line.split()
    command = ["cargo", subcommand, "--profile", args.profile, *rest]
    return subprocess.run(command, cwd=ROOT, env={**os.environ, **environment}, stdout=subprocess.PIPE, text=True, check=False)


def referee_test(name: str, args: argparse.Namespace, **environment: str) -> Figures:
    """Runs one test of the referee, which asserts its own targets, and returns the figure that it prints."""
    done = cargo(f"test -p matrixai-referee --lib -- --exact tests::{name} --include-ignored --nocapture", args, **environment)
    figure = re.search(r"figure: (.*)", done.stdout)
    return {"figure": figure and figure[1], "met": bool(figure) and done.returncode == 0}


def money(args: argparse.Namespace, _: pathlib.Path) -> Figures:
    done = cargo(f"run -p matrixai-bench --bin incentives -- disputes --count {DISPUTES} --json", args)
    return {"figure": json.loads(done.stdout.splitlines()[-1]), "met": done.returncode == 0}


def games(args: argparse.Namespace, _: pathlib.Path) -> Figures:
    return referee_test("the_party_that_changes_one_bit_loses", args, MATRIXAI_GAMES=str(GAMES))


def referee(args: argparse.Namespace, _: pathlib.Path) -> Figures:
    return referee_test("large::the_largest_steps_of_an_8b_model_fit_the_referee", args)


def timed(action: Callable[[], object]) -> float:
    started = time.monotonic()
    action()
    return time.monotonic() - started


def p99_ms(seconds: list[float]) -> float:
    return round(1e3 * statistics.quantiles(seconds, n=100, method="inclusive")[-1], 1)


def damage_weights(path: pathlib.Path) -> None:
    """Changes weights in each 64 KiB of a stage's sparse file, except in its holes and its header.

    The flipped bits are a multiple of the polynomial of CRC-32, so the worker's check of its files cannot notice them.
    """
    exponents = (32, 26, 23, 22, 16, 12, 11, 10, 8, 7, 5, 4, 2, 1, 0)
    with path.open("r+b") as file:
        for offset in range(1 << 20, path.stat().st_size - 132, 1 << 16):
            window = bytearray(os.pread(file.fileno(), 132, offset))
            if any(window[:4]) and any(window[-4:]):
                for exponent in exponents:
                    window[4 * (32 - exponent)] ^= 64
                os.pwrite(file.fileno(), window, offset)


def verdict(args: argparse.Namespace, home: pathlib.Path) -> Figures:
    with contextlib.ExitStack() as stack:
        market = ThrottledMarket(args.binary, str(home), [0.5] * 3)
        stack.callback(market.stop)
        to = market.run("account new --key other.key")["account"]

        def transfer() -> float:
            return timed(lambda: market.run(f"account transfer {to} 0.001"))

        idle = [transfer() for _ in range(IDLE_TRANSFERS)]
        url = stack.enter_context(market.serve("--budget 20 --replicas 1 --stages 2"))
        largest = max(home.glob("[0-9]/**/model-stages/*"), key=lambda path: path.stat().st_blocks)
        liar = list(market.workers)[int(largest.relative_to(home).parts[0])]
        damage_weights(largest)
        deadline, work_s = time.monotonic() + TIMEOUT_S, list[float]()
        while not market.run("dispute list") and time.monotonic() < deadline:
            work_s.append(timed(lambda: post(url, completion(len(work_s), ANSWER_TOKENS)).read()))
        busy: list[float] = []
        # The liar's other disputes end without a game once it has lost the first.
        while not (decided := [of for of in market.run("dispute list") if of["decided_ms"] and of["rounds"]]):
            if time.monotonic() > deadline:
                sys.exit("no dispute was decided in time")
            busy += [transfer() for _ in range(10)]
        rounds = market.run(f"audit dispute {decided[0]['id']}")["rounds"]
    seconds, target_s = (decided[0]["decided_ms"] - decided[0]["opened_ms"]) / 1e3, 2 * min(work_s) + 60
    convicted = [decided[0][side]["machine"] for side in ("defender", "challenger") if decided[0][side]["convicted"]]
    return {
        "work_s": round(min(work_s), 1),
        "verdict_s": round(seconds, 1),
        "target_s": round(target_s, 1),
        "rounds": len(rounds),
        "transfer_p99_ms": {"idle": p99_ms(idle), "during": p99_ms(busy), "transfers": len(busy)},
        "met": convicted == [liar] and seconds <= target_s and p99_ms(busy) <= 2 * p99_ms(idle),
    }


def job_seconds(binary: str, home: pathlib.Path, core: int, barrier: threading.Barrier) -> dict[str, list[float]]:
    """Times trainings and batches on a new cluster of two machines that share one core. Each job starts when the barrier opens."""
    os.sched_setaffinity(0, {core})
    home.mkdir()
    write_requests(home / "in.jsonl", 24, ANSWER_TOKENS)
    lines = {
        "training": "train --data example:stories --layers 3 --width 128 --sequence 64 --steps 64 --seed 1 --sync step --machines 2 --out model",
        "inference": f"infer --model {snapshot('135M')} --input in.jsonl --context 128 --machines 2 --out answers",
    }
    seconds: dict[str, list[float]] = {job: [] for job in lines}
    with contextlib.ExitStack() as stack:
        market = Market(binary, str(home), [0.45, 0.45])
        stack.callback(market.stop)
        for run, job in itertools.product(range(SPEED_RUNS), lines):
            barrier.wait(TIMEOUT_S)
            seconds[job].append(round(timed(functools.partial(market.run, f"{lines[job]}-{run}")), 1))
    return seconds


def speed(args: argparse.Namespace, home: pathlib.Path) -> Figures:
    """Runs both binaries at the same time on a core each, and then swaps the cores. A shared host's speed drifts by far more than 2 %
    between consecutive runs, and this way the drift affects both binaries alike."""
    binaries, cores = {"baseline": args.baseline, "current": args.binary}, sorted(os.sched_getaffinity(0))[:2]
    seconds: dict[str, dict[str, list[float]]] = {job: {name: [] for name in binaries} for job in ("training", "inference")}
    for assigned in (cores, cores[::-1]):
        barrier = threading.Barrier(len(binaries))
        with ThreadPoolExecutor(len(binaries)) as pool:
            started = {name: pool.submit(job_seconds, binaries[name], home / f"{name}-{core}", core, barrier) for name, core in zip(binaries, assigned, strict=True)}
        for name, job in itertools.product(binaries, seconds):
            seconds[job][name] += started[name].result()[job]
    ratios = {job: [old / new for old, new in zip(of["baseline"], of["current"], strict=True)] for job, of in seconds.items()}
    medians = {job: round(statistics.median(of), 3) for job, of in ratios.items()}
    return {"seconds": seconds, "relative_speed": medians, "met": min(medians.values()) >= 0.98}


def main() -> None:
    cases: dict[str, Callable[[argparse.Namespace, pathlib.Path], Figures]] = {case.__name__: case for case in (money, games, referee, verdict, speed)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="MATRIXAI", type=os.path.abspath)
    parser.add_argument("cases", metavar="CASE", nargs="*")
    parser.add_argument("--baseline", metavar="OLD", type=os.path.abspath, help="the binary with which `speed` compares")
    parser.add_argument("--profile", default="release", help="the Cargo profile of the programs that the cases build")
    args = parser.parse_args()
    names = args.cases or [name for name in cases if name != "speed" or args.baseline]
    if not set(names) <= set(cases) or ("speed" in names and not args.baseline):
        parser.error(f"the cases are {', '.join(cases)}, and speed needs --baseline")
    met = True
    for name in names:
        with tempfile.TemporaryDirectory() as directory:
            figures = cases[name](args, pathlib.Path(directory))
        met &= figures["met"]
        print(json.dumps({"case": name, **figures}), flush=True)
    sys.exit(not met)


if __name__ == "__main__":
    main()
