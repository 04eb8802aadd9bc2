#!/usr/bin/env python3
"""Measures how long a contributor waits for the tests, and how reliable they are.

    python3 bench/feedback.py test        `.ci/test` in a fresh clone of HEAD, including its build
    python3 bench/feedback.py gate        `.ci/run` in this checkout, with built dependencies but none of the project's own packages
    python3 bench/feedback.py edit        a changed line in the state machine, until all tests of its package have run
    python3 bench/feedback.py repeat      the failures in five consecutive runs of the gate's tests
    python3 bench/feedback.py excluded    the Rust tests that the gate does not run

`test` includes the download of the dependencies only if Cargo's home is empty, and the build of the test runner only if it is not on the PATH.
`repeat` counts the runs of `.ci/run` that this checkout has just made on the same commit, and makes the missing ones. An interrupted run counts
as a failure. The commands' output goes to standard error. The last line is one JSON object, and the exit status is 1 if a command or a test fails.
"""

import argparse
import itertools
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CACHE = Path(os.environ.get("MATRIXAI_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "matrixai-ci")
RUNS = 5
# The edit changes a constant that no test depends on, so that code is generated again and the tests still pass.
EDITED = ROOT / "coordinator/state/src/market/scan.rs"
EDIT = ("const SKIPPED_MAX: usize = 16;", "const SKIPPED_MAX: usize = 17;")
STATE_TESTS = ["cargo", "nextest", "run", "--package", "matrixai-state", "--locked"]


def timed(command: list[str], directory: Path = ROOT, variables: dict[str, str] | None = None) -> float:
    """Returns the wall time of a command in seconds, and exits if the command fails."""
    started = time.monotonic()
    if subprocess.run(command, cwd=directory, env=variables, stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False).returncode != 0:
        sys.exit(f"`{shlex.join(command)}` failed")
    return round(time.monotonic() - started, 1)


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def test() -> dict[str, object]:
    with tempfile.TemporaryDirectory() as work:
        clone = Path(work) / "clone"
        output("git", "clone", "--quiet", str(ROOT), str(clone))
        variables = {name: value for name, value in os.environ.items() if name != "CARGO_TARGET_DIR"}
        return {"seconds": timed([".ci/test"], clone, variables | {"MATRIXAI_CACHE": f"{work}/cache"})}


def gate() -> dict[str, object]:
    build = TARGET / "debug/build"
    if not any(build.glob("tokio/*/fingerprint")):
        sys.exit("The dependencies are not built yet. Run `.ci/run` once before you measure it.")
    for fingerprint in build.glob("matrixai*/*/fingerprint"):
        shutil.rmtree(fingerprint)
    return {"seconds": timed([".ci/run"])}


def edit() -> dict[str, object]:
    original = EDITED.read_text()
    if EDIT[0] not in original:
        sys.exit(f"{EDITED} no longer has the line `{EDIT[0]}`. Choose another one in this script.")
    timed([*STATE_TESTS, "--no-run"])
    try:
        EDITED.write_text(original.replace(*EDIT))
        return {"seconds": timed(STATE_TESTS)}
    finally:
        EDITED.write_text(original)


def verdicts(commit: str) -> list[str]:
    """Returns the verdicts of the gate's latest consecutive runs on a commit, newest first."""
    runs = sorted((path.parent for path in TARGET.glob("reports/*/verdict")), reverse=True)
    latest = itertools.takewhile(lambda run: (run / "commit").read_text().strip() == commit, runs)
    return [(run / "verdict").read_text().strip() for run in latest]


def repeat() -> dict[str, object]:
    commit = output("git", "rev-parse", "HEAD")
    if output("git", "status", "--short", "--", ".", ":!*.md", ":!bench/results"):
        sys.exit("Commit your changes first, because all runs must test the same code.")
    for _ in range(RUNS - len(verdicts(commit))):
        subprocess.run([".ci/run", "--no-lints"], cwd=ROOT, stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False)
    runs = verdicts(commit)
    if len(runs) < RUNS:
        sys.exit(f"Only {len(runs)} consecutive runs are of the commit {commit[:8]}, because the code has changed meanwhile.")
    return {"failures": sum(verdict != "passed" for verdict in runs), "runs": len(runs)}


def excluded() -> dict[str, object]:
    listing = output("cargo", "nextest", "list", "--workspace", "--tests", "--locked", "--config-file", ".ci/nextest.toml", "--message-format", "json")
    suites = json.loads(listing)["rust-suites"]
    if unlisted := [name for name, suite in suites.items() if suite["status"] != "listed"]:
        sys.exit(f"The gate leaves out whole test programs: {', '.join(unlisted)}")
    tests = {f"{name} {test}": case for name, suite in suites.items() for test, case in suite["testcases"].items()}
    names = [name for name, case in tests.items() if case["filter-match"]["status"] != "matches"]
    return {"tests": len(names), "of": len(tests), "names": names}


def main() -> None:
    cases: dict[str, Callable[[], dict[str, object]]] = {"test": test, "gate": gate, "edit": edit, "repeat": repeat, "excluded": excluded}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("case", choices=cases)
    case = parser.parse_args().case
    if case in ("edit", "excluded"):
        # The scripts may have installed the test runner there.
        os.environ["PATH"] += f"{os.pathsep}{CACHE / 'bin'}"
    result = cases[case]()
    print(json.dumps(result))
    sys.exit(bool(result.get("failures")))


if __name__ == "__main__":
    main()
