"""Computing pools, which sell many owners' machines under one name and at one price."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

from . import _options
from ._options import Duration, Money
from ._program import Program

Percent = Decimal | int | float | str


@dataclass(frozen=True)
class Pool:
    """A pool's terms and capacity at the time of the call. Amounts are in MAI, and `income` includes `fees`."""

    name: str
    operator: str
    price_per_hour: Decimal
    fee_percent: Decimal
    admission: str
    machines: int
    online: int
    free: int
    ops_per_s: int
    reliability: float | None
    income: Decimal
    fees: Decimal

    @property
    def query(self) -> str:
        """The value of `where` that selects this pool's machines."""
        return f'pool == "{self.name}"'


@dataclass(frozen=True)
class PoolMember:
    """A machine in a pool, with its owner's limits and its income since it joined, which includes `fees`."""

    machine: str
    owner: str
    status: str
    min_price: Decimal
    max_fee_percent: Decimal
    income: Decimal
    fees: Decimal


@dataclass(frozen=True)
class Pools:
    """The pools of a cluster, as `Cluster.pools`. A method raises `Refused` if the ledger's rules forbid the change."""

    _program: Program = field(repr=False)

    def all(self) -> list[Pool]:
        """Returns all pools in order of name."""
        return [_pool_of(row) for row in self._program.ask("pool", "list")]

    def get(self, name: str) -> Pool:
        """Returns the pool with this name."""
        return _pool_of(self._program.ask("pool", "show", "--", name))

    def members(self, name: str) -> list[PoolMember]:
        """Returns the machines of a pool."""
        return [_member_of(row) for row in self._program.ask("pool", "show", "--", name)["members"]]

    def create(
        self,
        name: str,
        *,
        price: Money,
        fee_percent: Percent = 0,
        admit: str | None = None,
        max_duration: Duration = "1d",
    ) -> Pool:
        """Creates a permanent pool that this account operates. The account can then never join another pool.

        Args:
            name: Up to 32 lowercase letters, digits and hyphens, starting with a letter.
            price: The price of each machine, in MAI per hour.
            fee_percent: The operator's share of the machines' income, from 0 to 50, with at most two decimals.
            admit: A query that a machine must match to join. By default any machine may join.
            max_duration: The longest rental that an order may request.
        """
        terms = {"price": _money(price), "fee": fee_percent, "admit": admit, "max": _options.duration(max_duration)}
        self._submit("create", terms, name)
        return self.get(name)

    def update(
        self, name: str, *, price: Money | None = None, fee_percent: Percent | None = None, admit: str | None = None
    ) -> Pool:
        """Changes the terms of this account's pool, within its members' limits. Running work keeps its terms."""
        self._submit("update", {"price": _money(price), "fee": fee_percent, "admit": admit}, name)
        return self.get(name)

    def join(
        self, name: str, machine: str, *, min_price: Money | None = None, max_fee_percent: Percent | None = None
    ) -> None:
        """Adds one of this account's machines to a pool in place of its own offers, or changes a member's limits.

        Args:
            name: The pool's name.
            machine: The machine's id, or a unique prefix of it.
            min_price: The lowest price that the operator may set. The default is the current price.
            max_fee_percent: The highest fee that the operator may set. The default is the current fee.
        """
        self._submit("join", {"min-price": _money(min_price), "max-fee": max_fee_percent}, name, machine)

    def leave(self, machine: str) -> None:
        """Removes a machine from its pool, as its owner or as the operator. A running rental continues."""
        self._submit("leave", {}, machine)

    def _submit(self, subcommand: str, options: Mapping[str, object], *arguments: str) -> None:
        given = [f"--{name}={value}" for name, value in options.items() if value is not None]
        self._program.ask("pool", subcommand, *given, "--", *arguments)


def _money(amount: Money | None) -> str | None:
    return None if amount is None else _options.money(amount)


def _pool_of(row: Mapping[str, Any]) -> Pool:
    return Pool(
        name=row["name"],
        operator=row["operator"],
        price_per_hour=Decimal(row["price_per_hour"]),
        fee_percent=Decimal(row["fee_bp"]) / 100,
        admission=row["admission"],
        machines=row["machines"],
        online=row["online"],
        free=row["free"],
        ops_per_s=row["ops_per_s"],
        reliability=row["reliability"]["share"],
        income=Decimal(row["income"]),
        fees=Decimal(row["fees"]),
    )


def _member_of(row: Mapping[str, Any]) -> PoolMember:
    return PoolMember(
        machine=row["machine"],
        owner=row["owner"],
        status=row["status"],
        min_price=Decimal(row["price_min"]),
        max_fee_percent=Decimal(row["fee_max_bp"]) / 100,
        income=Decimal(row["income"]),
        fees=Decimal(row["fees"]),
    )
