"""report.py JUNIT_FILE...: adds up the results of nextest and pytest, and names every test that failed or was skipped.

Rust's test harness cannot skip a test at run time. A Rust test that cannot run on this machine therefore prints a line that starts with
``SKIPPED: `` and returns, and this script counts it as skipped instead of passed. The exit code is 1 if a test failed or none passed.
"""

import sys
from collections import Counter
from xml.etree import ElementTree

MARKER = "SKIPPED: "


def outcome(case: ElementTree.Element) -> tuple[str, str]:
    """Returns "passed", "failed" or "skipped" for a test case, and the reason for a skip."""
    if case.find("failure") is not None or case.find("error") is not None:
        return "failed", ""
    if (skipped := case.find("skipped")) is not None:
        return "skipped", skipped.get("message", "")
    output = "\n".join(case.findtext(stream, "") for stream in ("system-out", "system-err"))
    reasons = [line.removeprefix(MARKER) for line in output.splitlines() if line.startswith(MARKER)]
    return ("skipped", "; ".join(reasons)) if reasons else ("passed", "")


def main() -> int:
    counts: Counter[str] = Counter()
    for path in sys.argv[1:]:
        for case in ElementTree.parse(path).iter("testcase"):
            result, reason = outcome(case)
            counts[result] += 1
            if result != "passed":
                print(f"{result}: {case.get('classname')} {case.get('name')}" + (f" ({reason})" if reason else ""))
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return int(counts["failed"] > 0 or counts["passed"] == 0)


if __name__ == "__main__":
    sys.exit(main())
