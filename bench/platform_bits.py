#!/usr/bin/env python3
"""Compares the results and the speed of the Windows program under Wine with those of the Linux program.

    . deploy/platforms/wine.sh DIRECTORY
    PYTHONPATH=deploy/platforms python3 bench/platform_bits.py hashes MATRIXAI MATRIXAI.EXE
    PYTHONPATH=deploy/platforms python3 bench/platform_bits.py speed MATRIXAI MATRIXAI.EXE [--model NAME_OR_DIRECTORY]

`hashes` counts the differences in the known answers of every code path, in drilling work units, and in the answers and trainings of a tiny
model of every family. `speed` alternates between the programs on all cores, and reports the median ratio of adjacent runs in a LoRA
fine-tune and in decoding. Both programs must have been built with the same profile. The speeds exclude the time to start and to load the model.
"""

import argparse
import dataclasses
import json
import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import bits
from programs import Program
from tiny_models import tiny_models, write_tokenizer

# On a shared machine, consecutive runs of one program can differ by a quarter, which is more than the target allows between the two.
ROUNDS = 10
STORY = "The miller's daughter counted {} sacks of flour, loaded them on the cart, and drove to the market in the next town. "


def hashes(linux: Program, windows: Program, scratch: Path) -> dict[str, Any]:
    expected = bits.known_answers(linux)
    # A test's hash is the same on every path, so any of Linux's serves as the reference.
    pairs = {f"{test} on {path}": (found, next(iter(expected[test].values())))
             for test, paths in bits.known_answers(windows).items() for path, found in paths.items()}
    results = [("drilling", bits.work_units(windows), bits.work_units(linux))]
    tokenizer = write_tokenizer(linux, scratch)
    for model in tiny_models():
        model.write(scratch / model.name, tokenizer)
        results.append((model.name, bits.family(windows, model, scratch / model.name), bits.family(linux, model, scratch / model.name)))
    pairs |= {f"{group}: {name}": (found[name], value) for group, found, wanted in results for name, value in wanted.items()}
    return {"compared": len(pairs), "different": [name for name, (found, wanted) in pairs.items() if found != wanted]}


def rates(program: Program, model: str) -> dict[str, Any]:
    """Returns the speeds of one round in tokens per second, and its results."""
    model = program.path(Path(model).absolute()) if Path(model).exists() else model
    (program.home / "texts.jsonl").write_text("".join(json.dumps({"text": STORY.format(number) * 4}) + "\n" for number in range(12)))
    steps = ["--data=texts.jsonl", "--steps=4", "--batch=2", "--sync=step", "--seed=1", "--out=trained"]
    trained = program.json("train", "--here", "--device=cpu", f"--model={model}", *steps)
    generated = program.json("generate", model, "Once upon a time", "--raw", "--device=cpu", "--temperature=0", "--max-tokens=128")
    adapter = bits.digest((program.home / "trained/adapter_model.safetensors").read_bytes())
    return {"training": trained["tokens_per_s"], "decoding": generated["tokens_per_s"], "results": (adapter, *generated["ids"])}


def speed(linux: Program, windows: Program, model: str) -> dict[str, Any]:
    rounds = []
    for number in range(ROUNDS):
        # Each program goes first in half of the rounds, so that a drift of the machine's speed favours neither.
        order = -1 if number % 2 else 1
        rounds.append([rates(program, model) for program in (linux, windows)[::order]][::order])
    assert len({one["results"] for pair in rounds for one in pair}) == 1, "the programs have computed different results"
    figures = {}
    for work in ("training", "decoding"):
        of_linux, of_windows = (statistics.median(one[work] for one in side) for side in zip(*rounds, strict=True))
        ratios = sorted(on_windows[work] / on_linux[work] for on_linux, on_windows in rounds)
        figures[work] = {"linux": of_linux, "windows": of_windows, "ratio": statistics.median(ratios), "ratios": ratios}
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measure", choices=["hashes", "speed"])
    parser.add_argument("linux", type=Path)
    parser.add_argument("windows", type=Path)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    arguments = parser.parse_args()
    # Wine's own processes must not start within a measured program, whose pipes they would inherit. They end a minute after the last one.
    for command in (["wineserver", "-p60"], ["wine", "cmd", "/c", "exit"]):
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        linux = Program([str(arguments.linux.absolute())], scratch / "linux")
        windows = Program(["wine", str(arguments.windows.absolute())], scratch / "windows", is_windows=True)
        for program in (linux, windows):
            program.home.mkdir()
        # The programs share one download of the model.
        shared = {name: windows.path(Path(linux.environment()[name])) for name in ("HF_HOME", "XDG_CACHE_HOME")}
        windows = dataclasses.replace(windows, variables=shared)
        print(json.dumps(hashes(linux, windows, scratch) if arguments.measure == "hashes" else speed(linux, windows, arguments.model)))


if __name__ == "__main__":
    main()
