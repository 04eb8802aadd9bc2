"""Records the figures of benchmarks in bench/results/, and generates the tables of bench/README.md and README.md from them."""

import argparse
import sys
from pathlib import Path

from . import provenance, record, results, tables
from .model import Benchmark, FigureError


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(prog="python3 -m bench.figures", description=__doc__)
    commands = top.add_subparsers(dest="action", required=True)
    listing = commands.add_parser("list", help="show benchmarks with their commands and figures")
    stale = commands.add_parser("stale", help="show the benchmarks whose code has changed since their figures were recorded")
    recording = commands.add_parser("record", help="run benchmarks, store their figures and update the tables")
    trying = commands.add_parser("try", help="run benchmarks and print their figures, but store nothing")
    for command in (listing, stale, recording, trying):
        command.add_argument("names", nargs="*", metavar="BENCHMARK")
        command.add_argument("--headline", action="store_true", help="select the benchmarks of the headline figures")
    for command in (recording, trying):
        command.add_argument("--test-build", action="store_true", help="use the slower executables of the gate instead of a release, and mark the figures")
    recording.add_argument("--allow-dirty", action="store_true", help="accept uncommitted changes, and mark the figures as dirty")
    trying.add_argument("--executables", type=Path, metavar="DIRECTORY", help="use these executables instead of building a release")
    generating = commands.add_parser("generate", help="rewrite the tables from the stored figures")
    generating.add_argument("--check", action="store_true", help="change nothing, and fail if a table is out of date")
    return top


def select(catalog: list[Benchmark], names: list[str], headline: bool) -> list[Benchmark]:
    if unknown := sorted(set(names) - {benchmark.name for benchmark in catalog}):
        raise FigureError(f"There is no benchmark named {' or '.join(unknown)}. The command `list` shows all of them.")
    return [one for one in catalog if one.name in names or (headline and any(figure.headline for figure in one.figures))]


def show(row: tables.Row) -> None:
    remarks = [row.recorded(), row.target() and f"target {row.target()}", "headline" if row.figure.headline else ""]
    if row.result and row.figure.is_missed(row.result["value"]):
        remarks.append("missed")
    print(f"    {row.figure.text}: {row.value().replace('**', '')} [{'; '.join(filter(None, remarks))}]")


def show_stale(root: Path, benchmark: Benchmark) -> None:
    recorded = results.load(root, benchmark)
    reasons = ["a figure has not been recorded"] if any(figure.name not in recorded for figure in benchmark.figures) else []
    if any(result.get("dirty") for result in recorded.values()):
        reasons.append("it was recorded with uncommitted changes")
    for commit in sorted({result["commit"] for result in recorded.values()}):
        try:
            if changed := provenance.changed_code(root, benchmark, commit):
                reasons.append(f"changed since {commit}: {'the repository' if '.' in changed else ', '.join(changed)}")
        except FigureError:
            reasons.append(f"this clone lacks the commit {commit}")
    if reasons:
        print(f"{benchmark.name}: {'; '.join(reasons)}")


def measure(root: Path, catalog: list[Benchmark], chosen: list[Benchmark], arguments: argparse.Namespace) -> list[str]:
    """Runs the chosen benchmarks. One that fails does not stop the others, and the messages of all failures are returned."""
    if not chosen:
        raise FigureError("Name at least one benchmark, or pass --headline.")
    stores, commit = arguments.action == "record", provenance.head(root)
    if stores and not arguments.allow_dirty and (changed := provenance.uncommitted(root, commit)):
        raise FigureError(f"The tree has uncommitted changes, such as {changed[0]}. Commit them, or pass --allow-dirty to mark the figures as dirty.")
    for benchmark in chosen:
        record.check_requirements(benchmark)
    executables = None if stores else arguments.executables
    if executables is None and any(record.needs_build(root, benchmark) for benchmark in chosen):
        executables = record.build(root, chosen, arguments.test_build)
    problems = []
    for benchmark in chosen:
        try:
            measured, missing = record.measure(root, benchmark, (executables or root).resolve(), commit, arguments.test_build)
        except FigureError as error:
            measured, missing = {}, [f"{benchmark.name} has failed: {error}"]
        problems += missing
        if stores and measured:
            results.update(root, benchmark, measured)
        print(f"{benchmark.name}:")
        for figure in benchmark.figures:
            if figure.name in measured:
                show(tables.Row(benchmark, figure, measured[figure.name]))
        if any("exit_status" in result for result in measured.values()):
            print("    The benchmark exited with status 1, so check its output for a missed target or a violation that no figure shows.")
    if stores:
        tables.generate(root, catalog)
    return problems


def perform(root: Path, catalog: list[Benchmark], arguments: argparse.Namespace) -> list[str]:
    if arguments.action == "generate":
        if arguments.check:
            return [f"The tables of {document} are out of date. Run `python3 -m bench.figures generate`." for document in tables.outdated(root, catalog)]
        tables.generate(root, catalog)
        return []
    chosen = select(catalog, arguments.names, arguments.headline)
    if arguments.action in ("record", "try"):
        return measure(root, catalog, chosen, arguments)
    for benchmark in chosen or catalog:
        if arguments.action == "stale":
            show_stale(root, benchmark)
        else:
            print(f"{benchmark.name}: {benchmark.command}")
            for row in tables.rows(root, [benchmark]):
                show(row)
    return []


def main(root: Path, catalog: list[Benchmark], words: list[str]) -> int:
    try:
        problems = perform(root, catalog, parser().parse_args(words))
    except FigureError as error:
        problems = [str(error)]
    for problem in problems:
        print(f"error: {problem}", file=sys.stderr)
    return 1 if problems else 0
