#!/usr/bin/env bash
# Compares the rate at which an array job runs `true` processes with that of HyperQueue on this machine:
# bench/peers/hyperqueue.sh [MATRIXAI_BINARY] [TASKS] [SLOTS] [ROUNDS]
# The `matrixai` and `tasks` binaries must be in the same directory, as after `cargo build --release --workspace --bins`. The script
# installs HyperQueue from PyPI into a temporary directory and runs its LocalCluster, which has one unreplicated server and one worker
# with the same number of slots. HyperQueue's tasks discard their output, whereas ours save it. The last line is a JSON object of
# medians, in which `spawn_ratio` and `hyperqueue_ratio` are relative to spawning the processes directly.
#
# HyperQueue's own results, with a separate server, are 26 to 80 % of direct spawning.
set -euo pipefail
cd "$(dirname "$0")/../.."
binary=${1:-target/release/matrixai}
tasks=${2:-5000}
slots=${3:-2}
rounds=${4:-3}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet hyperqueue
cat > "$work/hyperqueue_rate.py" <<'PY'
import os, sys, time
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

tasks, slots = map(int, sys.argv[1:])
os.chdir(os.path.dirname(os.path.abspath(__file__)))


def seconds(client, count):
    job = Job()
    for _ in range(count):
        job.program(["true"], stdout=None, stderr=None)
    start = time.monotonic()
    client.wait_for_jobs([client.submit(job)])
    return time.monotonic() - start


with LocalCluster() as cluster:
    cluster.start_worker(WorkerConfig(cores=slots))
    client = cluster.client()
    seconds(client, 100)
    rate = tasks / seconds(client, tasks)
print(rate)
PY
cat > "$work/compare.py" <<'PY'
import json, os, statistics, subprocess, sys

binary, tasks, slots, rounds, work = sys.argv[1:]
last = lambda command: subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()[-1]
bench = os.path.join(os.path.dirname(binary), "tasks")
ours = [bench, "--binary", binary, "--kind", "spawn", "--workers", "1", "--rounds", "1", "--tasks", tasks, "--slots", slots]
rates, theirs, raws = [], [], []
for turn in range(int(rounds)):
    result = json.loads(last(ours))
    rates.append(result["tasks_per_s"])
    raws.append(result["raw_spawns_per_s"])
    theirs.append(float(last([f"{work}/venv/bin/python", f"{work}/hyperqueue_rate.py", tasks, slots])))
    print(f"round {turn + 1}: {rates[-1]:.0f} and {theirs[-1]:.0f} of {raws[-1]:.0f}", file=sys.stderr)
us, them, raw = map(statistics.median, (rates, theirs, raws))
print(json.dumps({
    "tasks_per_s": round(us), "hyperqueue_per_s": round(them), "raw_spawns_per_s": round(raw),
    "spawn_ratio": round(us / raw, 3), "hyperqueue_ratio": round(them / raw, 3),
}))
PY
python3 "$work/compare.py" "$binary" "$tasks" "$slots" "$rounds" "$work"
