"""Builds and runs a benchmark, and reads its figures from its output."""

import glob
import json
import math
import os
import shlex
import string
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from . import provenance
from .model import Benchmark, Figure, FigureError, Output, ends, span
from .results import Result

BUILD = "cargo build --release --locked --workspace --bins"
# With the tests, the packages have the same features as in the gate, whose build is therefore reused.
TEST_BUILD = "cargo build --profile test --locked --workspace --tests"
# The recorder sets these variables itself, and takes all others from the environment.
OWN_VARIABLES = {"MATRIXAI", "RELEASE", "SCRATCH"}


def variables(benchmark: Benchmark) -> set[str]:
    return set(string.Template(benchmark.command).get_identifiers())


def is_rust_program(root: Path, word: str) -> bool:
    return (root / "bench/src/bin" / f"{word}.rs").is_file()


def needs_build(root: Path, benchmark: Benchmark) -> bool:
    return is_rust_program(root, benchmark.command.split()[0]) or bool(variables(benchmark) & {"MATRIXAI", "RELEASE"})


def check_requirements(benchmark: Benchmark) -> None:
    """Fails if the benchmark cannot run here. This is checked for all benchmarks before the first one starts, because a series takes hours."""
    if missing := sorted(name for name in variables(benchmark) - OWN_VARIABLES if not os.environ.get(name)):
        raise FigureError(f"{benchmark.name} needs a path in {' and '.join(missing)}. bench/README.md describes these environment variables.")
    if benchmark.vnni not in (None, provenance.has_vnni(provenance.cpuinfo())):
        raise FigureError(f"{benchmark.name} needs a CPU {'with' if benchmark.vnni else 'without'} VNNI.")


def build(root: Path, benchmarks: list[Benchmark], test_build: bool) -> Path:
    """Builds the executables, so that no figure comes from those of another commit. Returns their directory."""
    first_words = {benchmark.command.split()[0] for benchmark in benchmarks}
    programs = [f"--bin={word}" for word in sorted(first_words) if is_rust_program(root, word)]
    run([*TEST_BUILD.split(), *programs] if test_build else BUILD.split(), root, allowed=(0,))
    metadata = subprocess.check_output(["cargo", "metadata", "--format-version=1", "--no-deps"], cwd=root)
    return Path(json.loads(metadata)["target_directory"], "debug" if test_build else "release")


def expand(root: Path, command: str, executables: Path, scratch: str) -> list[str]:
    values = {**os.environ, "MATRIXAI": str(executables / "matrixai"), "RELEASE": str(executables), "SCRATCH": scratch}
    words: list[str] = []
    for word in shlex.split(command):
        expanded = string.Template(word).substitute(values)
        matches = sorted(glob.glob(expanded, root_dir=root)) if "*" in word else [expanded]
        if not matches:
            raise FigureError(f"No file matches {expanded}.")
        words += matches
    if is_rust_program(root, words[0]):
        words[0] = str(executables / words[0])
    return words[1:] if words[0] == "sudo" and os.geteuid() == 0 else words


def run(words: list[str], root: Path, allowed: tuple[int, ...]) -> tuple[str, int]:
    """Runs a command, and copies its output to standard error as it arrives. Returns that output and the exit status."""
    print(f"$ {shlex.join(words)}", file=sys.stderr, flush=True)
    lines = []
    try:
        with subprocess.Popen(words, cwd=root, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, encoding="utf-8", errors="replace") as process:
            for line in process.stdout or ():
                lines.append(line)
                print(line, end="", file=sys.stderr, flush=True)
    except OSError as error:
        raise FigureError(f"Cannot run {words[0]}: {error.strerror}.") from error
    if process.returncode not in allowed:
        raise FigureError(f"`{shlex.join(words)}` exited with status {process.returncode}.")
    return "".join(lines), process.returncode


def run_once(root: Path, benchmark: Benchmark, executables: Path) -> tuple[Output, int]:
    allowed = (0, 1) if benchmark.reports_misses else (0,)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        # Tasks run as the user `nobody` when a cluster runs as root.
        os.chmod(scratch, 0o755)
        started = time.monotonic()
        runs = [run(expand(root, command, executables, scratch), root, allowed) for command in benchmark.command.split(" && ")]
        return Output("\n".join(text for text, _ in runs), time.monotonic() - started), max(status for _, status in runs)


def read(figure: Figure, outputs: list[Output]) -> list[float]:
    numbers = [float(number) for output in outputs for number in ends(figure.read(output))]
    if not all(map(math.isfinite, numbers)):
        raise ValueError(f"{numbers} is not finite")
    # More digits are kept than the tables show, so that rounding cannot hide a missed target.
    return [float(f"{number:.7g}") for number in span(numbers)]


def measure(root: Path, benchmark: Benchmark, executables: Path, commit: str, test_build: bool) -> tuple[dict[str, Result], list[str]]:
    """Runs a benchmark. Returns the figures that its output contains, and a message for each one that it lacks."""
    was_dirty = bool(provenance.uncommitted(root, commit))
    runs = [run_once(root, benchmark, executables) for _ in range(benchmark.runs)]
    outputs, status = [output for output, _ in runs], max(status for _, status in runs)
    is_dirty = was_dirty or bool(provenance.uncommitted(root, commit))
    cpu = provenance.cpu(provenance.cpuinfo())
    results, problems = {}, []
    for figure in benchmark.figures:
        try:
            low, high = read(figure, outputs)
            note = figure.note(outputs[-1]) if figure.note else ""
        except (LookupError, TypeError, ValueError, ZeroDivisionError) as error:
            problems.append(f"The output of {benchmark.name} lacks the figure {figure.name} ({type(error).__name__}: {error}).")
            continue
        result: Result = {"value": low if low == high else [low, high], "unit": figure.unit, "command": benchmark.command, "commit": commit, "cpu": cpu}
        if note:
            result["note"] = note
        if is_dirty:
            result["dirty"] = True
        if test_build and needs_build(root, benchmark):
            result["test_build"] = True
        if status:
            result["exit_status"] = status
        results[figure.name] = result
    return results, problems
