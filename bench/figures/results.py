"""Stores figures in bench/results/, with one JSON file for each benchmark and one line for each figure."""

import json
from pathlib import Path
from typing import NotRequired, TypedDict

from .model import Benchmark, FigureError, Value

DIRECTORY = "bench/results"


class Cpu(TypedDict):
    """A processor. `name` is the short name that the tables show, and `cores` counts those that the benchmark was allowed to use."""

    name: str
    model: str
    cores: int


class Result(TypedDict):
    """A recorded figure.

    `dirty` marks a tree that differed from the commit, `test_build` the executables of the gate, and `exit_status` a benchmark that reported a missed
    target. A `transcribed` figure was copied by hand, from a table or from output. Only such a figure can have a range `OLDEST..NEWEST` as its commit,
    or no CPU.
    """

    value: Value
    unit: str
    note: NotRequired[str]
    command: str
    commit: str
    cpu: Cpu | None
    dirty: NotRequired[bool]
    test_build: NotRequired[bool]
    exit_status: NotRequired[int]
    transcribed: NotRequired[bool]


def path(root: Path, benchmark: Benchmark) -> Path:
    return root / DIRECTORY / f"{benchmark.name}.json"


def load(root: Path, benchmark: Benchmark) -> dict[str, Result]:
    """Returns a benchmark's results by the names of its figures. A figure that has never been recorded is absent."""
    file = path(root, benchmark)
    try:
        results: dict[str, Result] = json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}
    except json.JSONDecodeError as error:
        raise FigureError(f"{file} is not valid JSON: {error}") from error
    return results


def update(root: Path, benchmark: Benchmark, new: dict[str, Result]) -> None:
    """Replaces the given figures, and removes those that the benchmark no longer defines."""
    results = load(root, benchmark) | new
    names = [figure.name for figure in benchmark.figures if figure.name in results]
    lines = [f"  {json.dumps(name)}: {json.dumps(results[name], ensure_ascii=False)}" for name in names]
    path(root, benchmark).parent.mkdir(parents=True, exist_ok=True)
    path(root, benchmark).write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
