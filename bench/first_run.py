#!/usr/bin/env python3
"""Measures how long a new user waits for the first receipt.

    python3 bench/first_run.py clone COMMIT [--download] [--keep DIRECTORY] -- cargo run --profile quick -- up --exit
    python3 bench/first_run.py up EXECUTABLE... [--runs N]

`clone` makes a fresh clone of this repository at COMMIT, and runs the command there with an empty target directory. The command must end by
itself. Cargo's downloaded packages are reused, unless --download gives it an empty home too. Variables that would change the build, such as
RUSTFLAGS and CARGO_PROFILE_*, are removed from the environment.

`up` runs `up --exit` with each executable in turn, so that a drifting machine affects them all, and compares each median with the first one.

Wall time ends when the receipt is printed. CPU time covers the command and all processes that it waited for, until it exits. The last line is
one JSON object, and the exit status is 1 if a command fails or prints no receipt.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# The first line of a receipt as text, or the whole receipt as JSON.
RECEIPT = re.compile(r'Job [0-9a-f]{40} |\{.*"measuring_seconds"')
# Cargo prints this when it has built the program.
BUILT = re.compile(r" +Finished ")
BUILD_VARIABLES = re.compile(r"CARGO_(TARGET_DIR|INCREMENTAL|ENCODED_RUSTFLAGS|(BUILD|PROFILE|TERM|UNSTABLE|RESOLVER)_.*)|RUSTFLAGS|RUSTC_WRAPPER|MATRIXAI_.*")


@dataclass(frozen=True)
class Timing:
    """The times of one command, in seconds from its start. `build_s` is 0 if cargo did not run."""

    build_s: float
    receipt_s: float
    cpu_s: float


def environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not BUILD_VARIABLES.fullmatch(name)}


def measure(command: list[str], directory: Path, variables: dict[str, str]) -> Timing:
    """Runs a command to its end, and copies its output to standard error."""
    before, started = os.times(), time.monotonic()
    build_s, receipt_s = 0.0, None
    with subprocess.Popen(
        command, cwd=directory, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace"
    ) as process:
        for line in process.stdout or ():
            if BUILT.match(line):
                build_s = time.monotonic() - started
            elif receipt_s is None and RECEIPT.match(line):
                receipt_s = time.monotonic() - started
            sys.stderr.write(line)
    if process.returncode != 0:
        sys.exit(f"`{shlex.join(command)}` exited with status {process.returncode}")
    if receipt_s is None:
        sys.exit(f"`{shlex.join(command)}` printed no receipt")
    after = os.times()
    return Timing(build_s, receipt_s, after.children_user + after.children_system - before.children_user - before.children_system)


def git(directory: Path, *arguments: str) -> str:
    result = subprocess.run(["git", "-C", str(directory), *arguments], stdout=subprocess.PIPE, text=True, check=False)
    if result.returncode != 0:
        sys.exit(f"`git {' '.join(arguments)}` failed")
    return result.stdout.strip()


def from_clone(revision: str, command: list[str], download: bool, work: Path) -> dict[str, object]:
    commit = git(ROOT, "rev-parse", "--verify", f"{revision}^{{commit}}")
    clone, variables = work / "clone", environment()
    git(work, "clone", "--quiet", "--no-checkout", str(ROOT), str(clone))
    git(clone, "checkout", "--quiet", "--detach", commit)
    variables["CARGO_TARGET_DIR"] = str(clone / "target")
    if download:
        # The configuration is kept, because it may name the registry's mirror.
        configuration = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "config.toml"
        (work / "cargo").mkdir()
        if configuration.exists():
            shutil.copy(configuration, work / "cargo")
        variables["CARGO_HOME"] = str(work / "cargo")
    timing = measure(command, clone, variables)
    return {"commit": commit[:8], "command": shlex.join(command)} | {name: round(value, 1) for name, value in vars(timing).items()}


def from_start(executables: list[Path], runs: int, work: Path) -> dict[str, object]:
    timings: list[list[Timing]] = [[] for _ in executables]
    for run in range(runs):
        # Every other round is reversed, so that no executable always runs first.
        for position in sorted(range(len(executables)), reverse=run % 2 == 1):
            timings[position].append(measure([str(executables[position].resolve()), "up", "--exit"], work, environment()))
    medians = [statistics.median(timing.receipt_s for timing in own) for own in timings]
    return {
        "executables": [
            {
                "path": str(executable),
                "receipt_s": round(median, 1),
                "receipt_s_of_runs": [round(timing.receipt_s, 1) for timing in own],
                "cpu_s": round(statistics.median(timing.cpu_s for timing in own), 1),
                "relative_to_first": round(median / medians[0], 2),
            }
            for executable, own, median in zip(executables, timings, medians, strict=True)
        ]
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    modes = parser.add_subparsers(dest="mode", required=True)
    clone = modes.add_parser("clone", help="build and run in a fresh clone; the command follows --")
    clone.add_argument("commit")
    clone.add_argument("--download", action="store_true", help="include the download of the dependencies")
    clone.add_argument("--keep", type=Path, metavar="DIRECTORY", help="work in this new directory, and keep the build for `up`")
    up = modes.add_parser("up", help="compare executables that are already built")
    up.add_argument("executables", nargs="+", type=Path)
    up.add_argument("--runs", type=int, default=3, help="runs of each executable (default: 3)")
    # The command has a `--` of its own, which argparse would drop.
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    arguments, command = parser.parse_args(sys.argv[1:end]), sys.argv[end + 1 :]
    if (arguments.mode == "clone") != bool(command):
        parser.error("`clone` needs a command after --, and `up` takes none")
    if arguments.mode == "up" and arguments.runs < 1:
        parser.error("--runs must be at least 1")
    with tempfile.TemporaryDirectory() as work:
        try:
            if arguments.mode == "clone":
                if arguments.keep:
                    arguments.keep.mkdir(parents=True)
                result = from_clone(arguments.commit, command, arguments.download, (arguments.keep or Path(work)).resolve())
            else:
                result = from_start(arguments.executables, arguments.runs, Path(work))
        except OSError as error:
            sys.exit(f"cannot run the command: {error}")
    print(json.dumps(result))


if __name__ == "__main__":
    main()
