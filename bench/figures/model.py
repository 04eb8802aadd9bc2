"""The definitions of benchmarks and figures, and the ways to read a benchmark's output."""

import json
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

# A value is one number, or the lowest and the highest of several.
Value = float | list[float]


class FigureError(Exception):
    """A failure that the command line reports without a traceback."""


def span(numbers: Iterable[float]) -> list[float]:
    ordered = sorted(numbers)
    return [ordered[0], ordered[-1]]


def ends(value: Value) -> list[float]:
    return value if isinstance(value, list) else [value]


@dataclass(frozen=True)
class Output:
    """The standard output of one run of a benchmark, and its wall time. Every reader raises LookupError if the output lacks what it asks for."""

    text: str
    seconds: float = 0.0

    def objects(self, **fields: object) -> list[dict[str, Any]]:
        """Returns the JSON objects that begin at the start of a line and have the given field values."""
        found = []
        for start in re.finditer(r"(?m)^\{", self.text):
            try:
                found.append(json.JSONDecoder().raw_decode(self.text, start.start())[0])
            except json.JSONDecodeError:
                continue
        if matching := [one for one in found if fields.items() <= one.items()]:
            return matching
        raise LookupError(f"no JSON object with {fields}" if fields else "no JSON object")

    def where(self, **fields: object) -> dict[str, Any]:
        return self.objects(**fields)[-1]

    def __getitem__(self, key: str) -> Any:
        """Returns a field of the last JSON object that has it."""
        return {name: value for one in self.objects() for name, value in one.items()}[key]

    def numbers(self, pattern: str) -> list[float]:
        """Returns the number at each match of a regular expression, in which `#` stands for that number."""
        if found := re.findall(pattern.replace("#", r"([-+]?\d[\d,]*(?:\.\d+)?)"), self.text, re.MULTILINE):
            return [float(number.replace(",", "")) for number in found]
        raise LookupError(f"no line that matches {pattern!r}")

    def number(self, pattern: str) -> float:
        return self.numbers(pattern)[0]

    def column(self, row: str, column: int) -> list[float]:
        """Returns the number at the start of a cell, for each Markdown table row whose first cells match `row`. Columns count from 0."""
        return self.numbers(rf"^(?=\| {row} \|)(?:\|[^|\n]*){{{column}}}\| #")


@dataclass(frozen=True)
class Figure:
    """One row of a table.

    `read` gives the value in `unit`, and `note` gives a remark that stands in brackets after it. `digits` is the number of decimals that are shown.
    A headline figure stands in the page's first table, and one with `in_readme` also stands in the top-level README.
    """

    name: str
    text: str
    read: Callable[[Output], Value]
    unit: str = ""
    digits: int = 0
    at_least: float | None = None
    at_most: float | None = None
    note: Callable[[Output], str] | None = None
    headline: bool = False
    in_readme: bool = False

    def is_missed(self, value: Value) -> bool:
        too_low = self.at_least is not None and min(ends(value)) < self.at_least
        return too_low or (self.at_most is not None and max(ends(value)) > self.at_most)


@dataclass(frozen=True)
class Benchmark:
    """A command and the figures that it measures.

    `section` is the anchor of the page's section that describes the method. `command` runs in the repository's root without a shell, but may use
    `&&`, `*` and `$VARIABLE`. `code` lists the files and directories, besides the benchmark's own program, whose changes can affect the figures.
    With several `runs`, each figure is the range over them. `reports_misses` says that exit status 1 means a missed target, so that the figures are
    still recorded. `vnni` restricts the benchmark to CPUs with or without those instructions.
    """

    name: str
    section: str
    command: str
    code: tuple[str, ...]
    figures: list[Figure]
    runs: int = 1
    reports_misses: bool = False
    vnni: bool | None = None
