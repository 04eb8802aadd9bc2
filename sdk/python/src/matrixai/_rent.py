"""Machines that are rented for the length of a `with` block."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field

from ._errors import MatrixAIError, Refused
from ._program import Program
from ._records import Agreement, agreement_of

_POLL_INTERVAL_S = 0.5
# While a rental is being ended, its order may match or a lost machine may be replaced. Each case needs another round.
_END_ROUNDS_MAX = 5


@dataclass(frozen=True)
class Rent:
    """An order for machines, and the resulting agreements. The account's jobs can run on the rented machines."""

    order: str
    _program: Program = field(repr=False, compare=False)

    def agreements(self) -> list[Agreement]:
        """Returns the current agreement of each machine, including ended ones and replacements of lost machines."""
        return self._poll()[1]

    def end(self) -> None:
        """Cancels waiting orders and ends every agreement. It does nothing if they have all ended.

        Raises:
            MatrixAIError: A machine may still be rented. Check with `matrixai order list`.
        """
        failure: MatrixAIError = Refused(f"order {self.order} keeps renting machines: see `matrixai order list`")
        for _ in range(_END_ROUNDS_MAX):
            waiting, agreements = self._poll()
            commands = [["cancel", order] for order in waiting]
            commands += [["end", "--yes", agreement.id] for agreement in agreements if not agreement.closed]
            if not commands:
                return
            for command in commands:
                try:
                    self._program.ask("order", *command)
                except MatrixAIError as error:
                    # This one may have ended already, and the others still cost money. The next poll decides.
                    failure = error
        raise failure

    def _poll(self) -> tuple[list[str], list[Agreement]]:
        """Returns the ids of this rental's waiting orders, and its agreements."""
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
    """Places an order, yields once it is matched, and always ends the rental afterwards."""
    # Place the order on another thread, which Ctrl-C does not interrupt. Without the id, the order could not be ended.
    with ThreadPoolExecutor(1) as pool:
        placing = pool.submit(lambda: Rent(program.ask("order", "place", *args, remarks=True)["id"], program))
        try:
            rent = placing.result()
            while True:
                waiting, agreements = rent._poll()
                if agreements:
                    break
                if not waiting:
                    raise Refused("no matching machine was offered in time; nothing was paid", "no_machines")
                time.sleep(_POLL_INTERVAL_S)
            yield rent
        finally:
            if placing.exception() is None:
                placing.result().end()
