"""Waits for conditions that another process brings about."""

import time
from collections.abc import Callable

# This deadline only ends hung tests. It is not a performance requirement.
DEADLINE_S = 240


def until(what: str, holds: Callable[[], object]) -> None:
    """Polls until a condition holds. The pause between polls only leaves the CPU to the containers."""
    begun = time.monotonic()
    while not holds():
        assert time.monotonic() - begun < DEADLINE_S, f"not within {DEADLINE_S} s: {what}"
        time.sleep(0.25)
