"""Waits for conditions that another process brings about."""

import time
from collections.abc import Callable


def until(what: str, holds: Callable[[], object], deadline_s: float = 900, pause_s: float = 0.05) -> None:
    """Polls until a condition holds. Raises TimeoutError after the deadline, which only ends a run that hangs."""
    deadline = time.monotonic() + deadline_s
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {deadline_s} s: {what}")
        time.sleep(pause_s)
