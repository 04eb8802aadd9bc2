#!/usr/bin/env python3
"""Compares the engine's speed with llama.cpp's on random models in the shapes of recent families.

    cargo build --release -p matrixai-inference --example speed
    python3 bench/peers/family_speed.py target/release/examples/speed [FAMILY...] [--llama-bench PATH] [--threads N] [--repeats N]

The script needs the packages gguf and numpy, 4 GB in the temporary folder, and a `llama-bench` that is compiled for this CPU, as llama.cpp's
default CMake build is. It refuses a generic build without vector instructions, which is many times slower.

Each model has layers of the real sizes, but fewer of them, and a vocabulary that is reduced in proportion. Speeds are therefore higher than
those of the whole model.

The two programs take turns on the same file and threads. Each speed is the best of all runs, in tokens per second. MatrixAI's time includes
greedy sampling, while llama.cpp does not sample. Each family prints one JSON object with the model's size and these entries:

    prefill   one prompt of 512 tokens
    decode    one stream of 64 tokens

The exit status is 1 if a ratio misses its target, and 2 if a program fails.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from typing import Any

import random_families
from family_shapes import SHAPES

# These lengths are those of compute/inference/examples/speed.rs.
PREFILL_TOKENS = 512
DECODED_TOKENS = 64
# The first run of a process also pays for page faults, so each process runs twice.
RUNS_PER_PROCESS = 2
TARGETS = {"decode": 1.3, "prefill": 1.6}


def run(*command: object) -> subprocess.CompletedProcess[str]:
    finished = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", check=False)
    if finished.returncode:
        raise RuntimeError(f"{command[0]} exited with status {finished.returncode}: {finished.stderr.strip()[-1000:]}")
    return finished


def check_peer(llama_bench: str, path: str) -> None:
    """Fails unless llama.cpp repacks the file's weights. It does so for Q4_K and MXFP4 if it has kernels for AVX2 or ARM's dot product."""
    log = run(llama_bench, "--model", path, "--threads", 1, "--n-prompt", 0, "--n-gen", 1, "--repetitions", 1, "--no-warmup",
              "--n-gpu-layers", 0, "--verbose").stderr
    if not re.search(r"(CPU_REPACK|AMX) model buffer", log):
        raise RuntimeError(f"{llama_bench} does not use its fast kernels on this CPU. Compile llama.cpp here with its default CMake options.")


def peer_speeds(llama_bench: str, path: str, threads: int) -> dict[str, Any]:
    # Flash attention is the default of llama.cpp's library and server, but not of every version of llama-bench.
    finished = run(llama_bench, "--model", path, "--threads", threads, "--n-prompt", PREFILL_TOKENS, "--n-gen", DECODED_TOKENS,
                   "--repetitions", RUNS_PER_PROCESS, "--no-warmup", "--flash-attn", 1, "--n-gpu-layers", 0, "--output", "json")
    prefill, decode = json.loads(finished.stdout)
    return {"prefill": max(prefill["samples_ts"]), "decode": max(decode["samples_ts"]),
            "build": f"{prefill['build_commit']} ({prefill['backends']})"}


def compare(arguments: argparse.Namespace, family: str) -> dict[str, Any]:
    figures: dict[str, Any] = {"family": family, **SHAPES[family].summary(), "threads": arguments.threads}
    ours, peers = [], []
    with tempfile.TemporaryDirectory() as folder:
        path = os.path.join(folder, f"{family}.gguf")
        random_families.write(SHAPES[family], path)
        # Otherwise the kernel would write the file to disk during the first measurement.
        with open(path, "rb") as file:
            os.fsync(file)
        figures["file_mb"] = round(os.path.getsize(path) / 1e6)
        check_peer(arguments.llama_bench, path)
        for _ in range(arguments.repeats):
            ours.append(json.loads(run(arguments.speed, path, arguments.threads, RUNS_PER_PROCESS).stdout))
            peers.append(peer_speeds(arguments.llama_bench, path, arguments.threads))
    figures["llama.cpp_build"] = peers[0]["build"]
    for name in TARGETS:
        own, other = (max(turn[name] for turn in turns) for turns in (ours, peers))
        figures[name] = {"matrixai": round(own, 1), "llama.cpp": round(other, 1), "ratio": round(own / other, 3)}
    return figures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("speed", help="the executable of the example `speed`")
    parser.add_argument("families", nargs="*", metavar="FAMILY", help=f"one of {', '.join(SHAPES)}; by default all of them")
    parser.add_argument("--llama-bench", default="llama-bench", metavar="PATH", help="by default the one on the search path")
    parser.add_argument("--threads", type=int, default=os.cpu_count())
    parser.add_argument("--repeats", type=int, default=2, help="the number of turns of each program")
    arguments = parser.parse_intermixed_args()
    if unknown := [family for family in arguments.families if family not in SHAPES]:
        parser.error(f"{unknown[0]} is not a known family. Choose from {', '.join(SHAPES)}.")
    if missing := [program for program in (arguments.speed, arguments.llama_bench) if not shutil.which(program)]:
        parser.error(f"{missing[0]} is not an executable. Build or install it, and give its path.")
    status = 0
    for family in arguments.families or SHAPES:
        try:
            figures = compare(arguments, family)
        except RuntimeError as error:
            print(f"{family} was not measured, because {error}", file=sys.stderr)
            status = 2
            continue
        print(json.dumps(figures), flush=True)
        if any(figures[name]["ratio"] < target for name, target in TARGETS.items()):
            status = max(status, 1)
    return status


if __name__ == "__main__":
    sys.exit(main())
