"""Passes the metrics that `matrixai train --metrics` writes to a callback, while the training runs."""

import inspect
import json
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeAlias

from ._errors import UsageError
from ._program import log

MetricsCallback: TypeAlias = Callable[[int, dict[str, float]], object]
"""A function of a step's number and its metrics, such as {"train/loss": 1.25}."""


@contextmanager
def forwarded(callback: MetricsCallback | None) -> Iterator[tuple[list[str], Callable[[], None] | None]]:
    """Yields the program's options, and a function that calls the callback for the lines that are new.

    The remaining lines are delivered when the block ends, also after a failed training, but not after Ctrl-C.
    """
    if callback is None:
        yield [], None
        return
    if not callable(callback) or inspect.iscoroutinefunction(callback):
        raise UsageError("callback must be a synchronous function of a step and its metrics")
    with tempfile.TemporaryDirectory() as directory, Path(directory, "metrics.jsonl").open("w+b") as file:
        calls = failures = 0

        def deliver() -> None:
            nonlocal calls, failures
            # A training that is faster than the callback must not keep the caller here beyond its timeout.
            end = Path(file.name).stat().st_size
            while (start := file.tell()) < end:
                line = file.readline()
                if not line.endswith(b"\n"):
                    file.seek(start)  # The program is still writing this line.
                    return
                record = json.loads(line)
                calls += 1
                try:
                    callback(record["step"], record["metrics"])
                except Exception:  # noqa: BLE001 (An outage of a tracking server must not end a paid training.)
                    failures += 1
                    if failures == 1:
                        log.exception("The callback failed at step %d. The training continues.", record["step"])

        try:
            yield [f"--metrics={file.name}"], deliver
        except Exception:
            deliver()
            raise
        else:
            deliver()
        finally:
            if failures > 1:
                log.warning("%d of %d calls of the callback have failed.", failures, calls)
