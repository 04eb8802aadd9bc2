"""The members of an account, and reports of its usage."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime, timezone
from decimal import Decimal
from typing import Any, Literal, TypeAlias

from ._program import Program

UsageColumn: TypeAlias = Literal["member", "project", "machine", "day", "account"]
"""A column by which usage can be grouped."""


@dataclass(frozen=True)
class Member:
    """A member of an account, which signs with keys of its own. Amounts are in MAI."""

    name: str
    role: Literal["read", "submit", "admin"]
    daily_budget: Decimal
    spent_today: Decimal
    available_today: Decimal
    """The money that the member can still reserve today, within the budgets of those that added it too."""
    sellers: tuple[str, ...]
    """The ids of the only accounts that the member may pay. If there are none, it may pay any."""
    cores_max: int | None
    gpus_max: int | None
    weight: int
    added_by: str | None
    """The member that has added this one, or None for the account's own key."""
    expires: datetime | None
    """The time at which the member's last key expires, or None if that never happens."""


@dataclass(frozen=True)
class UsageRow:
    """The usage of one group. The columns by which the report is not grouped are None."""

    jobs: int
    core_hours: float
    gpu_hours: float
    cpu_hours: float
    """The CPU time that the machines have reported. The core-hours count allocated cores, busy or not."""
    storage_gib_days: float
    cost: Decimal
    """The MAI spent, less refunds."""
    account: str | None = None
    member: str | None = None
    """The member's name, which is empty for the account's own key."""
    project: str | None = None
    machine: str | None = None
    day: date | None = None


@dataclass(frozen=True)
class Usage:
    """A usage report for the UTC days from `start` to `end`, both included."""

    start: date
    end: date
    rows: tuple[UsageRow, ...]
    total: UsageRow


def members(program: Program) -> dict[str, Member]:
    return {value["name"]: _member_of(value) for value in program.ask("access", "list")}


def usage(program: Program, by: str | Sequence[str], filters: Mapping[str, date | str | None]) -> Usage:
    """Runs `matrixai usage`. `filters` has the values of its options by name."""
    args = [f"--by={by if isinstance(by, str) else ','.join(by)}"]
    args += [f"--{name}={_text(value)}" for name, value in filters.items() if value is not None]
    report = program.ask("usage", *args, remarks=True)
    start, end = date.fromisoformat(report["from"]), date.fromisoformat(report["to"])
    return Usage(start, end, tuple(map(_row_of, report["rows"])), _row_of(report["total"]))


def _text(value: date | str) -> str:
    if isinstance(value, datetime):
        return value.astimezone(timezone.utc).date().isoformat()
    return str(value)


def _member_of(value: Any) -> Member:
    expires_ms = value["expires_ms"]
    return Member(
        name=value["name"],
        role=value["role"],
        daily_budget=Decimal(value["daily_budget"]),
        spent_today=Decimal(value["spent_today"]),
        available_today=Decimal(value["available_today"]),
        sellers=tuple(value["sellers"]),
        cores_max=value["cores_max"],
        gpus_max=value["gpus_max"],
        weight=value["weight"],
        added_by=value["added_by"],
        expires=None if expires_ms is None else datetime.fromtimestamp(expires_ms / 1000, timezone.utc),
    )


def _row_of(value: Any) -> UsageRow:
    known = {name: value[name] for name in UsageRow.__annotations__ if name in value}
    day = date.fromisoformat(value["day"]) if "day" in value else None
    return UsageRow(**{**known, "cost": Decimal(value["cost"]), "day": day})
