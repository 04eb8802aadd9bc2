"""Machines that are rented for the length of a `with` block."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field

from ._errors import MatrixAIError, Refused
from ._program import Program
from ._records import Agreement, agreement_of

_LOOK_EVERY_S = 0.5
# While a rent is being ended its order may find a machine, and a lost machine may be replaced. Each takes a round more.
_END_ROUNDS_MAX = 5


@dataclass(frozen=True)
class Rent:
    """An order for machines, with what it led to. The account's jobs run on them as on its own."""

    order: str
    _program: Program = field(repr=False, compare=False)

    def agreements(self) -> list[Agreement]:
        """One for each machine, as they stand now: also those that are over, and those that replaced a lost machine."""
        return self._look()[1]

    def end(self) -> None:
        """Takes back what still waits and ends every agreement. Does nothing if all is over.

        Raises:
            MatrixAIError: Something may still be rented; `matrixai order list` shows it.
        """
        failure: MatrixAIError = Refused(f"order {self.order} keeps finding machines: `matrixai order list`")
        for _ in range(_END_ROUNDS_MAX):
            waiting, agreements = self._look()
            verbs = [["cancel", order] for order in waiting]
            verbs += [["end", "--yes", agreement.id] for agreement in agreements if not agreement.closed]
            if not verbs:
                return
            for verb in verbs:
                try:
                    self._program.ask("order", *verb)
                except MatrixAIError as error:
                    # It may have ended by itself meanwhile, and the others cost money: the next look decides.
                    failure = error
        raise failure

    def _look(self) -> tuple[list[str], list[Agreement]]:
        """The ids of its orders that wait, and its agreements."""
        listed = self._program.ask("order", "list", "--all")
        orders, rows = [self.order], []
        for order in orders:
            found = [row for row in listed["agreements"] if row["order"] == order]
            rows += found
            orders += [row["again"] for row in found if row["again"]]
        waiting = [row["order"] for row in listed["orders"] if row["order"] in orders]
        return waiting, [agreement_of(row) for row in rows]


@contextmanager
def rented(program: Program, args: Sequence[str]) -> Iterator[Rent]:
    """Places an order, yields once it has its machines, and ends it whatever happens."""
    # Ctrl-C interrupts only the main thread. An order that is under way must come back with its id, or nobody ends it.
    with ThreadPoolExecutor(1) as pool:
        placing = pool.submit(lambda: Rent(program.ask("order", "place", *args, remarks=True)["id"], program))
        try:
            rent = placing.result()
            while True:
                waiting, agreements = rent._look()
                if agreements:
                    break
                if not waiting:
                    raise Refused("no machine that fits was offered in time; nothing is paid", "no_machines")
                time.sleep(_LOOK_EVERY_S)
            yield rent
        finally:
            if placing.exception() is None:
                placing.result().end()
