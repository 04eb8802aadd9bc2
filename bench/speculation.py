#!/usr/bin/env python3
"""Compares the decoding speed of two builds, for an answer that copies its prompt and for answers that do not.

    python3 bench/speculation.py OLD NEW MODEL

MODEL is a chat model for `matrixai generate`. The time of the prompt is measured separately and subtracted. Each figure is the best of
three alternating runs. The exit status is 1 if the builds generate different tokens.
"""

import json
import pathlib
import subprocess
import sys

RUNS, TOKENS = 3, 200
PASSAGE = " ".join(pathlib.Path("/usr/share/common-licenses/Apache-2.0").read_text().split()[60:260])
CASES = {
    "copying": [f"Original: {PASSAGE}\n\nExact copy: {PASSAGE[:40]}", "--raw", "--temperature", "0"],
    "story": ["Write a long story about a lighthouse keeper.", "--seed", "1"],
    "explanation": ["Explain in detail how vaccines work.", "--seed", "2"],
}


def generate(program: str, model: str, arguments: list[str], tokens: int) -> tuple[list[int], float]:
    """Returns the generated tokens, and the seconds that they and the prompt took."""
    command = [program, "generate", model, *arguments, "--max-tokens", str(tokens), "--output", "json"]
    result = json.loads(subprocess.check_output(command, stdin=subprocess.DEVNULL))
    return result["ids"], len(result["ids"]) / result["tokens_per_s"]


def main(old: str, new: str, model: str) -> None:
    for name, arguments in CASES.items():
        runs = [[generate(program, model, arguments, TOKENS) for program in (old, new)] for _ in range(RUNS)]
        prompt_s, ids = min(generate(new, model, arguments, 1)[1] for _ in range(RUNS)), runs[0][0][0]
        if any(found != ids for run in runs for found, _ in run):
            sys.exit(f"{name}: the tokens differ")
        before, after = ((len(ids) - 1) / (min(run[build][1] for run in runs) - prompt_s) for build in (0, 1))
        print(f"{name}: {len(ids)} tokens at {before:.1f} and {after:.1f} per second, ratio {after / before:.2f}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:] if len(sys.argv) == 4 else sys.exit(__doc__))
