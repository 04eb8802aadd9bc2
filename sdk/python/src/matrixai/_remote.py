"""Runs one task of `map` on a machine: `python3 _remote.py VERSION plain|trusted stop|continue`.

This file is sent with the job, together with the other `_parcel.RUNTIME_FILES`, cloudpickle, FUNCTION and ITEMS. Those
files import nothing else from the package, and must run far enough on any Python from 3.7 onwards to report a version
mismatch.

It writes the file OUTCOME. With exit status 0, that file is the pickled list of results. Otherwise it is one line with
a JSON list of failures, followed by the pickled list of the results so far, with None for each failed item. With
`stop`, the first exception ends the task.
"""

from __future__ import annotations

import json
import os
import pickle
import struct
import sys
import warnings
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING or __package__:
    from ._remote_reports import failure, warning
    from ._remote_setup import HERE, extend_path, require_version
    from ._remote_values import PROTOCOL, NotPlain, dump_plain
else:
    from _remote_reports import failure, warning
    from _remote_setup import HERE, extend_path, require_version
    from _remote_values import PROTOCOL, NotPlain, dump_plain

__all__ = ["PROTOCOL", "NotPlain", "dump_plain", "failure", "warning"]

FUNCTION = "function.pickle"
# The items file has one ENTRY per task, followed by the chunks, so that a task reads only its own chunk.
ITEMS = "items.bin"
# The index of the chunk's first item in the whole list, and the chunk's offset and length in bytes.
ENTRY = struct.Struct("<QQQ")
OUTCOME = "matrixai-outcome"
# On standard error, the text from this character (ASCII's record separator) to the end of the line is not relayed to
# the user. It is the JSON of a warning, or a line of a traceback, which the caller also receives in OUTCOME.
RECORD = "\x1e"


def main(wanted: str, mode: str, on_failure: str) -> int:
    # Resolve the path now, because the function may change the working directory.
    outcome = os.path.abspath(OUTCOME)
    mismatch = require_version(wanted)
    failures, results = compute(mode == "trusted", on_failure == "continue") if mismatch is None else ([mismatch], b"")
    for report in failures:
        sys.stderr.writelines(f"{RECORD}{line}\n" for line in report["traceback"].splitlines())
    with open(outcome, "wb") as file:
        if failures:
            file.write(json.dumps(failures).encode() + b"\n")
        file.write(results)
    return 1 if failures else 0


def compute(trusted: bool, continues: bool) -> tuple[list[dict[str, Any]], bytes]:
    """Runs this task's chunk, and returns the failures and the pickled results."""
    import cloudpickle

    warnings.showwarning = report_warning
    extend_path()
    try:
        with open(os.path.join(HERE, FUNCTION), "rb") as file:
            function = pickle.load(file)
        with open(os.path.join(HERE, ITEMS), "rb") as file:
            file.seek(ENTRY.size * int(os.environ["MATRIXAI_INDEX"]))
            first, offset, length = ENTRY.unpack(file.read(ENTRY.size))
            file.seek(offset)
            items = pickle.loads(file.read(length))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - every exception is reported to the caller
        return [failure(error, None)], b""

    failures: list[dict[str, Any]] = []
    results: list[object] = []
    for index, item in enumerate(items, first):
        try:
            results.append(function(item))
        except (Exception, SystemExit) as error:  # noqa: BLE001 - as above
            failures.append(failure(error, index))
            results.append(None)
            if not continues:
                break

    def dump(value: object) -> bytes:
        return bytes(cloudpickle.dumps(value, PROTOCOL)) if trusted else dump_plain(value)

    try:
        return failures, dump(results)
    except Exception:  # noqa: BLE001 - the loop below finds the results that cannot be sent
        sendable = list(results)
    for place, result in enumerate(results):
        try:
            dump([result])
        except Exception as error:  # noqa: BLE001 - as above
            failures.append(failure(error, first + place))
            sendable[place] = None
    return failures, dump(sendable)


def report_warning(
    message: Warning | str, category: type, filename: str, lineno: int, file: object = None, line: object = None
) -> None:
    """Replaces `warnings.showwarning`, so that the caller can issue the warning again under its own filters."""
    sys.stderr.write(f"{RECORD}{json.dumps(warning(message, category, filename, lineno))}\n")
    sys.stderr.flush()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
