"""What the cluster says of jobs, tasks and rents. The program's JSON stops here."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Any

_OPEN = {"waiting", "running", "seeding", "training", "challenging", "verifying"}


@dataclass(frozen=True)
class Status:
    """A job at one moment."""

    id: str
    name: str
    state: str
    """Of programs: "waiting", "running", "completed", "failed" or "cancelled"."""
    reason: str
    """Why it waits or has failed; may be empty."""
    tasks: int
    done: int
    """Tasks that have ended, with those that failed."""
    failed: int

    @property
    def is_open(self) -> bool:
        """Whether it waits or runs."""
        return self.state in _OPEN

    @property
    def succeeded(self) -> bool:
        """Whether every task has succeeded, or a training's proof was accepted."""
        return self.state in {"completed", "settled"}


@dataclass(frozen=True)
class KeptFile:
    """A file of a task's folder that `Job.fetch` gets."""

    path: str
    size_bytes: int
    sha256: str
    problem: str
    """Why it was not kept; empty if it was."""


@dataclass(frozen=True)
class Task:
    """What came of a task, in its machine's words."""

    index: int
    end: str
    """How it ended: "exited", "signalled", "timed_out", "not_started" or "incomplete" (a file to keep is missing)."""
    code: int
    """The exit status, or the signal."""
    attempt: int
    """Counts from 1."""
    ran: timedelta
    peak_memory_kib: int
    machine: str
    stdout: str
    """The beginning of `stdout_bytes` bytes; `Job.logs` has all."""
    stdout_bytes: int
    stderr: str
    stderr_bytes: int
    files: tuple[KeptFile, ...]

    @property
    def succeeded(self) -> bool:
        """Whether it exited with status 0."""
        return self.end == "exited" and self.code == 0


@dataclass(frozen=True)
class Agreement:
    """The rent of one machine. Amounts are MAI."""

    id: str
    machine: str
    price_per_hour: Decimal
    earned: Decimal
    """By the seller so far; the buyer also pays the fee on that."""
    by_second: bool
    """Otherwise each hour that has begun is paid."""
    closed: str
    """Why it is over, such as "buyer" or "completed"; empty while it lasts."""


def status_of(value: Any) -> Status:
    """From `job status`. A training has no tasks."""
    counts = value.get("array") or {"tasks": 0, "done": 0, "failed": 0}
    return Status(
        id=value["job"],
        name=value["name"],
        state=value["state"],
        reason=value["reason"],
        tasks=counts["tasks"],
        done=counts["done"],
        failed=counts["failed"],
    )


def task_of(value: Any) -> Task:
    """From an element of `job tasks`."""
    return Task(
        index=value["task"],
        end=value["end"],
        code=value["code"],
        attempt=value["attempt"],
        ran=timedelta(microseconds=value["ran_us"]),
        peak_memory_kib=value["peak_kib"],
        machine=value["machine"],
        stdout=value["stdout"],
        stdout_bytes=value["stdout_bytes"],
        stderr=value["stderr"],
        stderr_bytes=value["stderr_bytes"],
        files=tuple(KeptFile(file["path"], file["bytes"], file["sha256"], file["problem"]) for file in value["files"]),
    )


def agreement_of(value: Any) -> Agreement:
    """From an agreement of `order list`."""
    return Agreement(
        id=value["agreement"],
        machine=value["machine"],
        price_per_hour=Decimal(value["price_per_hour"]),
        earned=Decimal(value["earned"]),
        by_second=value["by_second"],
        closed=value["closed"],
    )
