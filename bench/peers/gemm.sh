#!/usr/bin/env bash
# Compares `matrixai drill bench` with OpenBLAS sgemm (from numpy) and oneDNN's int8 matrix product on this machine, using the same
# number of threads: bench/peers/gemm.sh [MATRIXAI_BINARY] [ROUNDS]
# The script installs numpy (20 MB) and oneDNN (PyPI's build for GNU OpenMP, 20 MB) into a temporary directory. For every instruction
# set, it prints the median rates and their ratio on one thread and on all threads, with the other libraries limited to the same
# instructions. Note that sgemm may sum in any order, whereas fgemm must keep a fixed order.
set -euo pipefail
cd "$(dirname "$0")/../.."
binary=${1:-target/release/matrixai}
rounds=${2:-5}
# Unset variables that could slow numpy down and bias the comparison.
unset OPENBLAS_CORETYPE OPENBLAS_L2_SIZE
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet numpy
"$work/venv/bin/pip" install --quiet --no-deps onednn-cpu-gomp==2023.2.0
cat > "$work/sgemm.py" <<'PY'
import sys, time
import numpy as np

side, seconds = 1024, 1.0
a, b = (np.random.default_rng(seed).random((side, side), dtype=np.float32) for seed in (1, 2))
out = np.empty((side, side), dtype=np.float32)
np.dot(a, b, out=out)
rates, until = [], time.monotonic() + seconds
while time.monotonic() < until:
    start = time.monotonic()
    np.dot(a, b, out=out)
    rates.append(2 * side**3 / (time.monotonic() - start))
print(sorted(rates)[len(rates) // 2])
PY
cat > "$work/compare.py" <<'PY'
import json, os, statistics, subprocess, sys

binary, rounds, work = sys.argv[1], int(sys.argv[2]), sys.argv[3]
python = f"{work}/venv/bin/python"
peers = {"OpenBLAS": [python, f"{work}/sgemm.py"], "oneDNN": [python, "bench/peers/int8.py", f"{work}/venv"]}
peer_of = {"igemm": "oneDNN", "fgemm fma=0": "OpenBLAS", "fgemm fma=1": "OpenBLAS"}
held_to = {"avx2": {"OPENBLAS_CORETYPE": "Haswell", "ONEDNN_MAX_CPU_ISA": "AVX2"}}
theirs, ours, remarks = {}, {}, {}
for _ in range(rounds):
    bench = subprocess.run([binary, "drill", "bench", "--rounds", "3", "--output", "json"], check=True, capture_output=True, text=True)
    devices = json.loads(bench.stdout.splitlines()[-1])["devices"]
    best = devices[0]["name"]
    for device in devices:
        name, threads = device["name"], device["threads"]
        for kernel in device["kernels"]:
            if kernel["kernel"] in peer_of:
                ours.setdefault((name, threads, kernel["kernel"]), []).append(kernel["ops_per_s"])
        limits = {} if name == best else held_to.get(name, {})
        environment = dict(os.environ, OPENBLAS_NUM_THREADS=str(threads), OMP_NUM_THREADS=str(threads), **limits)
        for peer, command in peers.items():
            run = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, env=environment)
            rate, *remark = run.stdout.split()
            theirs.setdefault((name, threads, peer), []).append(float(rate))
            remarks[peer, name] = " ".join(remark)
for (name, threads, kernel), rates in ours.items():
    peer = peer_of[kernel]
    us, them = statistics.median(rates) / 1e9, statistics.median(theirs[name, threads, peer]) / 1e9
    print(f"{name}, {threads} threads, {kernel}: {us:.1f} Gop/s, {peer} {them:.1f} {remarks[peer, name]}, ratio {us / them:.2f}")
PY
python3 "$work/compare.py" "$binary" "$rounds" "$work"
