#!/usr/bin/env python3
"""Compares the reward `number` with the package math-verify on a model's answers to mathematical problems.

    python3 bench/peers/number_reward.py ANSWERS [SCORER]

ANSWERS is a JSON array or a JSON Lines file. Each of its objects has the correct answer in `answer`, and the model's reply in `prediction`.
SCORER is the executable of compute/rewards/examples/score.rs, which Cargo builds by default.

The disagreement is the share of the accepted prompts for which only one of the two programs calls the reply right. The script also counts the
prompts that the reward leaves out although math-verify reads their answer as one real number. It lists both kinds on standard error, and prints
the same figures for the older reward `last-number`. The exit status is 1 if `number` disagrees on more than 1 % or leaves out a number.

The script needs math-verify.
"""

import importlib
import json
import pathlib
import subprocess
import sys
from typing import Any

math_verify = importlib.import_module("math_verify")

ROOT = pathlib.Path(__file__).parents[2]
CARGO_SCORER = ["cargo", "run", "--quiet", "--locked", "-p", "matrixai-rewards", "--example", "score"]
DISAGREEMENT_PERCENT_MAX = 1


def read_pairs(path: pathlib.Path) -> list[tuple[str, str]]:
    text = path.read_text(encoding="utf-8").strip()
    rows = json.loads(text) if text.startswith("[") else [json.loads(line) for line in text.split("\n")]
    return [(str(row["answer"]), row["prediction"]) for row in rows]


def is_real_number(parsed: list[Any]) -> bool:
    return bool(parsed) and getattr(parsed[0], "is_number", False) is True and parsed[0].is_real is True


def main() -> int:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    pairs = read_pairs(pathlib.Path(sys.argv[1]))
    scorer = [str(pathlib.Path(path).resolve()) for path in sys.argv[2:]] or CARGO_SCORER
    verdicts = json.loads(subprocess.check_output(scorer, input=json.dumps(pairs), text=True, cwd=ROOT))
    answers = [math_verify.parse(f"${answer}$") for answer, _ in pairs]
    expected = [math_verify.verify(answer, math_verify.parse(reply)) for answer, (_, reply) in zip(answers, pairs)]
    results = {}
    for reward, given in verdicts.items():
        accepted = [index for index, verdict in enumerate(given) if verdict is not None]
        differing = [index for index in accepted if given[index] != expected[index]]
        left_out = [index for index, verdict in enumerate(given) if verdict is None and is_real_number(answers[index])]
        results[reward] = {"prompts": len(pairs), "accepted": len(accepted), "disagreements": len(differing),
                           "disagreement_percent": 100 * len(differing) / max(len(accepted), 1), "numbers_left_out": len(left_out)}
        if reward == "number":
            for index in differing + left_out:
                answer, reply = pairs[index]
                print(f"answer {answer!r}, reply {reply[-80:]!r}: number {given[index]}, math-verify {expected[index]}", file=sys.stderr)
    print(json.dumps(results))
    return int(results["number"]["disagreement_percent"] > DISAGREEMENT_PERCENT_MAX or results["number"]["numbers_left_out"] > 0)


if __name__ == "__main__":
    sys.exit(main())
