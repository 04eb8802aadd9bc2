#!/usr/bin/env python3
"""Compares the time of a GRPO step with a Python reward and with the same built-in reward.

    python3 bench/python_rewards.py BINARY MODEL [STEPS]

The trainings run with `--here`, and on one rented machine of one core with a second one that verifies. Each machine's link has 50 Mbit/s and a
delay of 20 ms in each direction, and the buyer is beside the coordinator. Each reward runs twice. A rented step's time is the
aggregator's, without the first step, which loads the sampler. The script prints one JSON object, and its exit status is 1
if the eight adapters are not identical.
"""

import json
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from language import SlowCluster
from steps import DELAY_S, weights_hash

ORDERS = pathlib.Path(__file__).parents[1] / "deploy/examples/rewards/orders.py"
REWARDS = {"built_in": "regex:[0-9]", "python": "has_digit.py"}
# This order cancels a steady drift of the machine's speed.
ORDER = ["built_in", "python", "python", "built_in"]
FUNCTION = """
import re

def has_digit(completions, **kwargs):
    return [float(bool(re.search("[0-9]", text))) for text in completions]
"""
POLL_S = 1.0


def rented_step_ms(cluster: SlowCluster, line: str) -> dict[int, int]:
    """Runs a training, and returns the duration of each step that a poll has seen."""
    durations: dict[int, int] = {}
    with ThreadPoolExecutor(1) as pool:
        training = pool.submit(cluster.run, f"{line} --machines 1")
        while not training.done():
            for job in cluster.run("job list")[:1]:
                progress = cluster.run(f"job status {job['id']}").get("progress") or {}
                latest = progress.get("step_ms", [])
                durations.update(enumerate(latest, progress.get("steps_done", 0) - len(latest)))
            time.sleep(POLL_S)
        training.result()
    return durations


def main(binary: str, model: str, steps: str = "12") -> int:
    train = f"train --model {model} --data orders.jsonl --max-tokens 12 --batch 4 --steps {steps} --learning-rate 0.00002 --seed 1"
    figures: dict[str, Any] = {}
    with tempfile.TemporaryDirectory() as directory:
        home = pathlib.Path(directory)
        (home / "orders.jsonl").write_bytes(subprocess.check_output([sys.executable, ORDERS, "200"]))
        (home / "has_digit.py").write_text(FUNCTION)
        cluster = SlowCluster(binary, directory, [1.0, 1.0], delay_s=DELAY_S)
        runs = [(name, f"{train} --reward {REWARDS[name]} --out", number) for number, name in enumerate(ORDER)]
        try:
            rented = [rented_step_ms(cluster, f"{line} rented-{number}") for _, line, number in runs]
        finally:
            cluster.stop()
        compared = sorted(set.intersection(*map(set, rented)) - {0})
        local = [cluster.run(f"{line} here-{number} --here") for _, line, number in runs]
        figures["rented_steps_ms"] = [[durations[step] for step in compared] for durations in rented]
        for name in REWARDS:
            own = [number for other, _, number in runs if other == name]
            figures[f"rented_{name}_s"] = statistics.mean(rented[number][step] for number in own for step in compared) / 1e3
            figures[f"here_{name}_s"] = statistics.mean(local[number]["seconds"] / local[number]["steps"] for number in own)
        adapters = {weights_hash(home / f"{place}-{number}") for place in ("rented", "here") for *_, number in runs}
    for place in ("rented", "here"):
        figures[f"{place}_ratio"] = figures[f"{place}_python_s"] / figures[f"{place}_built_in_s"]
    print(json.dumps({**figures, "compared_steps": len(compared), "adapters": len(adapters)}))
    return int(len(adapters) > 1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
