"""Generates the tables of measurements, which stand between `<!--figures:NAME-->` and `<!--/figures-->` in a document."""

import re
from dataclasses import dataclass
from pathlib import Path

from . import results
from .model import Benchmark, Figure, FigureError, ends
from .results import Result

PAGE, README = "bench/README.md", "README.md"
BLOCK = re.compile(r"<!--figures:([\w-]+)-->\n(?:(?!<!--figures:).)*?<!--/figures-->", re.DOTALL)
# The page states this number of cores once, and a row names any other.
USUAL_CORES = 2


@dataclass(frozen=True)
class Row:
    benchmark: Benchmark
    figure: Figure
    result: Result | None

    def target(self) -> str:
        low, high = self.figure.at_least, self.figure.at_most
        if low is not None and high is not None:
            bounds = f"{low:,g} to {high:,g}"
        elif low is not None:
            bounds = f"≥{low:,g}"
        elif high is not None:
            bounds = f"≤{high:,g}" if high else "0"
        else:
            return ""
        return f"{bounds} {self.figure.unit}".strip().replace("-", "−")

    def value(self) -> str:
        if self.result is None:
            return "not recorded"
        numbers = dict.fromkeys(f"{number:z,.{self.figure.digits}f}".replace("-", "−") for number in ends(self.result["value"]))
        text = f"{' to '.join(numbers)} {self.result['unit']}".strip()
        if self.figure.is_missed(self.result["value"]):
            text = f"**{text}**"
        return f"{text} ({self.result['note']})" if "note" in self.result else text

    def recorded(self) -> str:
        if self.result is None:
            return ""
        parts = [self.result["commit"].replace("..", " to ") + ("-dirty" if self.result.get("dirty") else "")]
        if cpu := self.result["cpu"]:
            parts.append(cpu["name"])
            if cpu["cores"] != USUAL_CORES:
                parts.append("1 core" if cpu["cores"] == 1 else f"{cpu['cores']} cores")
        if self.result.get("test_build"):
            parts.append("test build")
        return ", ".join(parts)

    def cells(self, text: str) -> list[str]:
        name = self.benchmark.name
        return [text, self.target(), self.value(), self.recorded(), f"[{name}](results/{name}.json)" if self.result else name]


def rows(root: Path, benchmarks: list[Benchmark]) -> list[Row]:
    found = []
    for benchmark in benchmarks:
        recorded = results.load(root, benchmark)
        found += [Row(benchmark, figure, recorded.get(figure.name)) for figure in benchmark.figures]
    for row in found:
        if row.result and row.result["unit"] != row.figure.unit:
            raise FigureError(f"{row.benchmark.name} has recorded {row.figure.name} in another unit than {row.figure.unit!r}. Record it again.")
    return found


def table(header: list[str], lines: list[list[str]]) -> str:
    def line(cells: list[str]) -> str:
        return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells)

    return "\n".join([line(header), "|---" * len(header) + "|", *map(line, lines)])


def page_blocks(all_rows: list[Row]) -> dict[str, str]:
    """Returns the page's tables by name. A headline figure stands only in the first one, and its section refers to it."""
    header = ["figure", "target", "result", "recorded", "benchmark"]
    headlines = [row.cells(f"[{row.figure.text}](#{row.benchmark.section})") for row in all_rows if row.figure.headline]
    blocks = {"headline": table(header, headlines)}
    for section in dict.fromkeys(row.benchmark.section for row in all_rows):
        own = [row for row in all_rows if row.benchmark.section == section]
        others = [row.cells(row.figure.text) for row in own if not row.figure.headline]
        parts = [table(header, others)] if others else []
        if len(others) < len(own):
            parts.append("See also the [headline figures](#headline-figures).")
        blocks[section] = "\n\n".join(parts)
    return blocks


def readme_blocks(all_rows: list[Row]) -> dict[str, str]:
    chosen = [row for row in all_rows if row.figure.in_readme]
    lines = [[f"[{row.figure.text}]({PAGE}#{row.benchmark.section})", row.target(), row.value(), row.recorded()] for row in chosen]
    return {"performance": table(["figure", "target", "result", "recorded"], lines)} if lines else {}


def fill(document: str, text: str, blocks: dict[str, str]) -> str:
    names = BLOCK.findall(text)
    if wrong := sorted(name for name in {*names, *blocks} if name not in blocks or names.count(name) != 1):
        raise FigureError(f"{document} must have one pair of markers for each table of the catalog and no others, but differs for: {', '.join(wrong)}.")
    return BLOCK.sub(lambda match: f"<!--figures:{match[1]}-->\n\n{blocks[match[1]]}\n\n<!--/figures-->", text)


def outdated(root: Path, benchmarks: list[Benchmark]) -> dict[str, str]:
    """Returns the new text of each document whose tables differ from the results."""
    all_rows, changed = rows(root, benchmarks), {}
    for document, blocks in ((PAGE, page_blocks(all_rows)), (README, readme_blocks(all_rows))):
        text = (root / document).read_text(encoding="utf-8")
        if (new := fill(document, text, blocks)) != text:
            changed[document] = new
    return changed


def generate(root: Path, benchmarks: list[Benchmark]) -> None:
    for document, text in outdated(root, benchmarks).items():
        (root / document).write_text(text, encoding="utf-8")
