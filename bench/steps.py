#!/usr/bin/env python3
"""Benchmarks step-synchronous training over links of 50 Mbit/s with a delay of 20 ms in each direction.

    python3 bench/steps.py BINARY CASE... -- TRAIN_OPTION...

Every case runs the same training, with `--sync step --seed 1` and the given options.

    here          `train --here` on one thread, whose throughput is that of one core without any overhead.
    rate          The same for only 8 steps, which measures the throughput sooner but gives other weights.
    0.8,0.5,0.25  A cluster whose workers have these CPU limits, all of which are rented.
    0.5,0.5,0.5+0.5
                  The same, but the busiest worker is frozen during the sixth step, and the one after the + is on the market.

A cluster's time runs from the start of the first step until the verified model has been downloaded. Each case prints one JSON object.
It includes the part of the machines' summed speed that went into the training itself, and the speed-up over the fastest machine. Both use the
speeds at which the machines computed examples during the run, because the speed of a shared CPU drifts. If `here` or `rate` comes first, the later
cases also give those two figures relative to its throughput, for a machine of half a core. The exit status is 1 if the cases' weights differ.
"""

import hashlib
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

from language import SlowCluster

DELAY_S = 0.02
POLL_S = 3.0
FINAL_POLL_S = 0.5
# The first steps have the finest scale, and the bits are counted without them.
SETTLED_STEP = 4
KILLED_STEP = 5
RATE_STEPS = 8


def weights_file(directory: pathlib.Path) -> bytes:
    return next(directory.glob("*model.safetensors")).read_bytes()


def weights_hash(directory: pathlib.Path) -> str:
    return hashlib.sha256(weights_file(directory)).hexdigest()[:16]


def trained_parameters(directory: pathlib.Path) -> int:
    """Returns the number of f32 values after the safetensors header."""
    file = weights_file(directory)
    return (len(file) - 8 - int.from_bytes(file[:8], "little")) // 4


def with_steps(options: list[str], steps: int) -> list[str]:
    at = options.index("--steps") if "--steps" in options else len(options)
    return [*options[:at], "--steps", str(steps), *options[at + 2:]]


def here(binary: str, options: list[str], home: pathlib.Path) -> dict[str, Any]:
    command = [binary, "train", *options, "--here", "--threads", "1", "--out", str(home / "model"), "--output", "json"]
    result = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL).stdout)
    return {"core_tokens_per_s": result["tokens_per_s"], "weights": weights_hash(home / "model")}


def follow(cluster: SlowCluster, job: str, kills: bool) -> tuple[float, Any, list[float]]:
    """Waits until the job is closed.

    Returns the time at which its first step began, its last progress, and each machine's mean speed while it computed, in tokens per second.
    """
    began, progress = float("inf"), None
    speeds: dict[str, dict[int, float]] = {}
    while not (status := cluster.run(f"job status {job}"))["closed_ms"]:
        if (status.get("progress") or {}).get("step_ms"):
            progress = status["progress"]
            if len(progress["step_ms"]) == progress["steps_done"]:
                began = min(began, time.monotonic() - sum(progress["step_ms"]) / 1e3)
            for machine in progress["machines"]:
                if machine["tokens_per_s"]:
                    speeds.setdefault(machine["machine"], {})[progress["steps_done"]] = machine["tokens_per_s"]
            if kills and progress["steps_done"] >= KILLED_STEP:
                # Most work is lost if the machine dies shortly before it would have sent its share.
                time.sleep(max(0.0, began + (sum(progress["step_ms"]) + 0.7 * usual_step_ms(progress)) / 1e3 - time.monotonic()))
                # A frozen process closes no connection, like a machine that has lost its power.
                cluster.workers[max(progress["machines"], key=lambda machine: machine["tokens"])["machine"]].send_signal(signal.SIGSTOP)
                kills = False
        is_ending = progress is not None and progress["steps_done"] == progress["steps"]
        time.sleep(FINAL_POLL_S if is_ending else POLL_S)
    if progress is None:
        sys.exit(f"the job closed before any step was seen: {status['reason']}")
    return began, progress, [statistics.harmonic_mean(samples.values()) for samples in speeds.values()]


def usual_step_ms(progress: Any) -> float:
    """Returns the median duration of the three steps before the one in which a machine is killed."""
    return float(statistics.median(progress["step_ms"][KILLED_STEP - 3:KILLED_STEP]))


def on_cluster(binary: str, case: str, options: list[str], home: pathlib.Path) -> dict[str, Any]:
    rented, _, spare = case.partition("+")
    limits = [float(limit) for limit in rented.split(",")]
    cluster = SlowCluster(binary, str(home), limits + ([float(spare)] if spare else []), delay_s=DELAY_S)
    try:
        line = f"train {' '.join(options)} --machines {len(limits)} --link 50"
        plan = cluster.run(f"{line} --plan")
        job = cluster.run(f"{line} --detach")["job"]
        began, progress, speeds = follow(cluster, job, kills=bool(spare))
        receipt = cluster.run(f"job result {job} --model model")
        seconds = time.monotonic() - began
    finally:
        cluster.stop()
    step_s = [ms / 1e3 for ms in progress["step_ms"]]
    up, down = (statistics.mean(progress[sizes][SETTLED_STEP:]) for sizes in ("share_bytes", "total_bytes"))
    parameters = trained_parameters(home / "model")
    verification = sum(float(share["paid_verification"]) for share in receipt["shares"])
    # The machines' speeds count the most tokens that their examples can have, which in GRPO are more than the billed ones.
    dealt = receipt["steps"]["tokens"] if "objective" not in receipt else sum(machine["tokens"] for machine in progress["machines"])
    figures = {
        "seconds": round(seconds, 1),
        "planned_s": plan["expected_s"],
        "cores": sum(limits),
        "tokens": receipt["steps"]["tokens"],
        "step_s": [round(one, 1) for one in step_s[:64]],
        "after_last_step_s": round(seconds - sum(step_s), 1),
        "machine_tokens_per_s": [round(speed, 1) for speed in speeds],
        "speed_used": round(dealt / sum(speeds) / seconds, 3),
        "speedup_over_fastest": round(dealt / max(speeds) / seconds, 2),
        "examples": [share["tasks"] for share in receipt["shares"]],
        "bits_up": round(8 * up / len(limits) / parameters, 2),
        "bits_down": round(8 * down / parameters, 2),
        "verification": round(verification / (sum(float(share["paid"]) for share in receipt["shares"]) - verification), 3),
        "validation_loss": receipt["held_back_losses"],
        "weights": weights_hash(home / "model"),
    }
    if spare:
        # The freeze may come after the machine has sent its share, and then delays the next step. This bound covers both cases.
        figures["pause_s"] = round(max(step_s[KILLED_STEP:]) - min(step_s[KILLED_STEP - 3:KILLED_STEP]), 1)
    return figures


def main() -> None:
    if "--" not in sys.argv[3:]:
        sys.exit(__doc__)
    split = sys.argv.index("--")
    binary, cases = os.path.abspath(sys.argv[1]), sys.argv[2:split]
    options = [os.path.abspath(word) if os.path.exists(word) else word for word in sys.argv[split + 1:]]
    options += ["--sync", "step", "--seed", "1"]
    core_tokens_per_s, hashes = None, set()
    for case in cases:
        with tempfile.TemporaryDirectory() as directory:
            home = pathlib.Path(directory)
            if case in ("here", "rate"):
                figures = here(binary, options if case == "here" else with_steps(options, RATE_STEPS), home)
                core_tokens_per_s = figures["core_tokens_per_s"]
            else:
                figures = on_cluster(binary, case, options, home)
        if core_tokens_per_s and "tokens" in figures:
            core_s = figures["tokens"] / core_tokens_per_s
            figures["speedup_over_here"] = round(core_s / 0.5 / figures["seconds"], 2)
            figures["speed_used_of_here"] = round(core_s / figures["cores"] / figures["seconds"], 3)
        if case != "rate":
            hashes.add(figures["weights"])
        print(json.dumps({"case": case, **figures}), flush=True)
    sys.exit(len(hashes) > 1)


if __name__ == "__main__":
    main()
