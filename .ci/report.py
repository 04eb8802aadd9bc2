"""report.py DIRECTORY: adds up the results of a run, and prints its slowest steps, suites and tests.

The directory holds the JUnit files of nextest and pytest, and ``steps.tsv`` with the time at which each step began. The scripts keep one such
directory for each run below ``target/reports``.

Rust's test harness cannot skip a test at run time. A Rust test that cannot run on this machine therefore prints a line that starts with
``SKIPPED: `` and returns, and this script counts it as skipped instead of passed. The exit code is 1 if a test failed or none passed.
"""

from __future__ import annotations

import sys
from collections import Counter, defaultdict
from pathlib import Path
from xml.etree import ElementTree

MARKER = "SKIPPED: "
SUITES_SHOWN = 15
TESTS_SHOWN = 30


def outcome(case: ElementTree.Element) -> tuple[str, str]:
    """Returns "passed", "failed" or "skipped" for a test case, and the reason for a skip."""
    if case.find("failure") is not None or case.find("error") is not None:
        return "failed", ""
    if (skipped := case.find("skipped")) is not None:
        return "skipped", skipped.get("message", "")
    output = "\n".join(case.findtext(stream, "") for stream in ("system-out", "system-err"))
    reasons = [line.removeprefix(MARKER) for line in output.splitlines() if line.startswith(MARKER)]
    return ("skipped", "; ".join(reasons)) if reasons else ("passed", "")


def suite(case: ElementTree.Element) -> str:
    """Returns the test program or Python module of a test. The cluster tests are one large program, so their module is added."""
    program = case.get("classname", "")
    return f"{program} {case.get('name', '').split('::')[0]}" if program == "matrixai::cluster" else program


def step_seconds(path: Path) -> dict[str, float]:
    """Returns the duration of each step but the last, which is still running."""
    steps = [line.split("\t") for line in path.read_text().splitlines()] if path.exists() else []
    return {steps[at][1]: int(steps[at + 1][0]) - int(steps[at][0]) for at in range(len(steps) - 1)}


def print_slowest(title: str, seconds: dict[str, float], count: int) -> None:
    print(title)
    for name in sorted(seconds, key=lambda name: -seconds[name])[:count]:
        print(f"{seconds[name]:8.1f} s  {name}")


def main() -> int:
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_dir():
        sys.exit("usage: report.py DIRECTORY")
    directory = Path(sys.argv[1])
    cases = [case for path in sorted(directory.glob("*.xml")) for case in ElementTree.parse(path).iter("testcase")]
    tests: dict[str, float] = {}
    suites: dict[str, float] = defaultdict(float)
    counts: Counter[str] = Counter()
    remarks = []
    for case in cases:
        name, (result, reason) = f"{case.get('classname')} {case.get('name')}", outcome(case)
        tests[name] = float(case.get("time", 0))
        suites[suite(case)] += tests[name]
        counts[result] += 1
        if result != "passed":
            remarks.append(f"{result}: {name}" + (f" ({reason})" if reason else ""))
    steps = step_seconds(directory / "steps.tsv")
    print_slowest("The steps, by their duration:", steps, len(steps))
    print_slowest("The slowest suites, by the sum of their tests, which run concurrently:", suites, SUITES_SHOWN)
    print_slowest("The slowest tests:", tests, TESTS_SHOWN)
    print(f"All times are kept in {directory}.", *remarks, sep="\n")
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return int(counts["failed"] > 0 or counts["passed"] == 0)


if __name__ == "__main__":
    sys.exit(main())
