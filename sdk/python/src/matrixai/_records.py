"""Typed records of jobs, tasks and rentals, converted from the program's JSON output."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Any

_OPEN = {"waiting", "running", "seeding", "training", "challenging", "verifying"}


@dataclass(frozen=True)
class Reruns:
    """The checks of a job that was submitted with `verify` or `wasm`."""

    sampled: int
    confirmed: int
    unchecked: int
    """The number of sampled tasks for which no independent machine was available."""
    rejected: tuple[str, ...]
    """The ids of the machines whose results were discarded."""
    reproducible: bool
    fuel: int | None
    """The fuel that the tasks used in the virtual machine."""


@dataclass(frozen=True)
class Status:
    """A snapshot of a job's status."""

    id: str
    name: str
    state: str
    """For a job that runs programs: "waiting", "running", "completed", "failed" or "cancelled"."""
    reason: str
    """The reason why the job is waiting or has failed. It may be empty."""
    tasks: int
    done: int
    """The number of finished tasks, including failed ones."""
    failed: int
    reruns: Reruns | None = None

    @property
    def is_open(self) -> bool:
        """Whether the job is still waiting or running."""
        return self.state in _OPEN

    @property
    def succeeded(self) -> bool:
        """Whether every task has succeeded, or a training job's proof was accepted."""
        return self.state in {"completed", "settled"}


@dataclass(frozen=True)
class KeptFile:
    """An output file of a task, which `Job.fetch` downloads."""

    path: str
    size_bytes: int
    sha256: str
    problem: str
    """The reason why the file was not saved, or an empty string if it was."""


@dataclass(frozen=True)
class Task:
    """The result of a task, as reported by its machine."""

    index: int
    end: str
    """How the task ended: "exited", "signalled", "timed_out", "not_started" or "incomplete" (an output is missing)."""
    code: int
    """The exit status, or the signal."""
    attempt: int
    """The attempt number, starting at 1."""
    ran: timedelta
    peak_memory_kib: int
    machine: str
    stdout: str
    """The start of the standard output, whose full size is `stdout_bytes`. `Job.logs` returns all of it."""
    stdout_bytes: int
    stderr: str
    stderr_bytes: int
    files: tuple[KeptFile, ...]

    @property
    def succeeded(self) -> bool:
        """Whether the task exited with status 0."""
        return self.end == "exited" and self.code == 0


@dataclass(frozen=True)
class Agreement:
    """The rental of one machine. Amounts are in MAI."""

    id: str
    machine: str
    price_per_hour: Decimal
    earned: Decimal
    """The seller's earnings so far. The buyer pays this amount plus the fee."""
    by_second: bool
    """Whether the rental is billed by the second. Otherwise every started hour is billed."""
    closed: str
    """The reason why the rental ended, such as "buyer" or "completed". It is empty while the rental is active."""


def status_of(value: Any) -> Status:
    """Converts the output of `job status`. A training job is reported with zero tasks."""
    counts = value.get("array") or {"tasks": 0, "done": 0, "failed": 0}
    return Status(
        id=value["job"],
        name=value["name"],
        state=value["state"],
        reason=value["reason"],
        tasks=counts["tasks"],
        done=counts["done"],
        failed=counts["failed"],
        reruns=_reruns_of(value.get("verification") or {}),
    )


def task_of(value: Any) -> Task:
    """Converts one element of the output of `job tasks`."""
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
    """Converts one agreement from the output of `order list`."""
    return Agreement(
        id=value["agreement"],
        machine=value["machine"],
        price_per_hour=Decimal(value["price_per_hour"]),
        earned=Decimal(value["earned"]),
        by_second=value["by_second"],
        closed=value["closed"],
    )


def _reruns_of(checks: Any) -> Reruns | None:
    if "reproducible" not in checks:
        return None
    return Reruns(
        sampled=checks["checks"],
        confirmed=checks["equal"],
        unchecked=checks["unchecked"],
        rejected=tuple(checks["rejected"]),
        reproducible=checks["reproducible"],
        fuel=checks["fuel"],
    )
