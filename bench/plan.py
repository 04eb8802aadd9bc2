#!/usr/bin/env python3
"""Compares the planned time and cost of a training job with the real ones, on a local cluster of three workers.

    python3 bench/plan.py BINARY [--seconds 80] [--workers 0.5,0.5,0.5] [-- OPTIONS OF TRAIN]
    python3 bench/plan.py BINARY --table [--workers 0.5,0.5,0.5]

The number of steps is chosen so that the plan is about `--seconds` long. Without further options the story model is trained. With
`-- --model HuggingFaceTB/SmolLM2-135M-Instruct --data chats.jsonl` it is a fine-tune; the script writes `chats.jsonl` itself.
`--table` instead trains a classifier with two hidden layers of 320 units on 30,000 rows of 60 random numbers.
The last line is one JSON object, and the exit status is 1 if the ratio of the times is outside 0.7 to 1.5.
"""

import argparse
import json
import pathlib
import random
import sys
import tempfile
import time

from language import MODEL, SlowCluster

RATIO_BOUNDS = (0.7, 1.5)
THINGS = ["kettle", "lamp", "radio", "toaster", "printer", "fan", "heater", "clock"]
ROWS, FEATURES = 30_000, 60
TABLE_JOB = """
data = { file = "table.csv", label = "label" }
model = { hidden = [320, 320] }
order = { total_limit = "10" }
"""


def write_chats(path: pathlib.Path) -> None:
    examples = (
        {"prompt": f"My {thing} has not started for {days} days. What now?", "completion": f"Unplug the {thing} and try again."}
        for thing in THINGS
        for days in range(2, 27)
    )
    path.write_text("".join(json.dumps(example) + "\n" for example in examples))


def write_table(path: pathlib.Path) -> None:
    generator = random.Random(1)
    lines = [",".join(f"x{column}" for column in range(FEATURES)) + ",label\n"]
    for _ in range(ROWS):
        row = [generator.gauss(0, 1) for _ in range(FEATURES)]
        lines.append(",".join(f"{value:.3f}" for value in row) + (",high\n" if sum(row) > 0 else ",low\n"))
    path.write_text("".join(lines))


def steps_for(cluster: SlowCluster, train: str, seconds: float) -> int:
    """Returns the smallest number of steps whose planned duration reaches `seconds`, to within 5 %."""
    low, high = 3.0, 1e6
    while high / low > 1.05:
        middle = (low * high) ** 0.5
        if cluster.run(f"{train} --steps {round(middle)} --plan")["expected_s"] < seconds:
            low = middle
        else:
            high = middle
    return round(high)


def prepare(cluster: SlowCluster, args: argparse.Namespace, options: list[str]) -> tuple[str, str]:
    """Writes the job's files, and returns the commands that plan and run it."""
    home = pathlib.Path(cluster.home)
    if args.table:
        write_table(home / "table.csv")
        (home / "table.toml").write_text(TABLE_JOB)
        return "job plan table.toml", "job submit table.toml --wait"
    write_chats(home / "chats.jsonl")
    train = f"train {' '.join(options) or MODEL}"
    train = f"{train} --steps {steps_for(cluster, train, args.seconds)}"
    return f"{train} --plan", train


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--seconds", type=float, default=80)
    parser.add_argument("--workers", default="0.5,0.5,0.5", help="the CPU limits of the three workers")
    parser.add_argument("--table", action="store_true", help="train on a table instead of texts")
    split = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    args = parser.parse_args(sys.argv[1:split])
    with tempfile.TemporaryDirectory() as home:
        cluster = SlowCluster(args.binary, home, [float(limit) for limit in args.workers.split(",")], throttled=False)
        try:
            planning, train = prepare(cluster, args, sys.argv[split + 1 :])
            plan = cluster.run(planning)
            print(plan["summary"], flush=True)
            began = time.monotonic()
            receipt = cluster.run(train)
            real_s = time.monotonic() - began
        finally:
            cluster.stop()
    ratio, paid = plan["expected_s"] / real_s, float(receipt["escrow"]["paid"])
    figures = {
        "planned_s": plan["expected_s"],
        "real_s": round(real_s, 1),
        "ratio": round(ratio, 2),
        "planned_cost": float(plan["expected_cost"]),
        "paid": paid,
        "cost_ratio": round(float(plan["expected_cost"]) / paid, 2),
    }
    print(json.dumps(figures))
    sys.exit(not RATIO_BOUNDS[0] <= ratio <= RATIO_BOUNDS[1])


if __name__ == "__main__":
    main()
