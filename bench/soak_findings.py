"""The timeline of soak.py, its violations, and the figures that add them up."""

import sys
import threading
import time
from decimal import Decimal
from enum import StrEnum
from pathlib import Path


class Figure(StrEnum):
    """A figure whose target is 0. The value is its key in the result."""

    MONEY = "money_created_or_lost_mai"
    LOST_COMMANDS = "acknowledged_commands_lost"
    WRONG_RESULTS = "wrong_results"
    PROVIDERS_LOSS = "money_lost_by_honest_providers_mai"


class Violation(Exception):
    """The product has broken one of its guarantees. The violation counts once towards `figure`, if its class has one."""

    figure: Figure | None = None


class WrongResult(Violation):
    figure = Figure.WRONG_RESULTS


class LostCommand(Violation):
    figure = Figure.LOST_COMMANDS


class Findings:
    def __init__(self, home: Path) -> None:
        self.timeline, self.lock = home / "timeline.txt", threading.Lock()
        self.violations: list[str] = []
        self.totals = dict.fromkeys(Figure, Decimal(0))

    def note(self, text: str) -> None:
        with self.timeline.open("a") as timeline:
            timeline.write(f"{time.strftime('%T', time.gmtime())} {text}\n")

    def progress(self, text: str) -> None:
        """Writes a line to both the timeline and standard error."""
        self.note(text)
        print(f"{time.strftime('%T', time.gmtime())} {text}", file=sys.stderr)

    def violation(self, text: str, figure: Figure | None = None, amount: Decimal | int = 1) -> None:
        self.progress(f"VIOLATION {text}")
        self.violations.append(text)
        if figure:
            self.add(figure, amount)

    def add(self, figure: Figure, amount: Decimal | int) -> None:
        with self.lock:
            self.totals[figure] += amount

    def figures(self) -> dict[str, float]:
        return {figure: float(total) for figure, total in self.totals.items()}
