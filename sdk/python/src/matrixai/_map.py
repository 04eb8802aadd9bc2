"""Implements `Cluster.map`: submits a job with one task per chunk of items, and collects the results."""

from __future__ import annotations

import json
import math
import pickle
import secrets
import signal
import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import _environment, _failures, _follow, _parcel, _plain
from ._errors import (
    JobFailed,
    MatrixAIError,
    OutcomeUnknown,
    Timeout,
    UnsafeResult,
    UsageError,
)
from ._failures import PYTHON_VERSION
from ._job import Job, ensure_checked
from ._options import JobOptions, listed
from ._output import printable
from ._program import log
from ._progress import Progress
from ._records import Status, Task
from ._remote import OUTCOME, RECORD
from ._user_types import UserTypes

if TYPE_CHECKING:
    from ._cluster import Cluster

# Each task starts an interpreter and writes a file, so tasks have overhead. This many are enough to balance the load.
_TASKS_BY_DEFAULT_MAX = 1_000
_PARCEL = "matrixai-map"
# The arguments of `submit` that `map` sets itself, with the remedy for each.
_SUBMIT_ONLY = {
    "keep": "let the function return the file's contents, or use submit(command, keep=...) and Job.fetch",
    "tasks": "chunk_size sets the number of items per task",
    "stop_after_fails": "it stops at the first failure, unless you pass return_exceptions=True",
}


@dataclass(frozen=True)
class Call:
    """The arguments of `Cluster.map` other than the job options."""

    function: object
    items: Sequence[object]
    chunk_size: int | None
    python: str
    trust_results: bool
    return_exceptions: bool


def run(cluster: Cluster, call: Call, timeout_s: float | None, options: JobOptions) -> list[Any]:
    """See `Cluster.map`."""
    if call.chunk_size is not None and call.chunk_size < 1:
        raise UsageError("chunk_size must be at least 1")
    if options.get("wasm") is not None:
        raise UsageError("map runs a Python function, so it takes no module: use submit(arguments, wasm=...)")
    for name, remedy in _SUBMIT_ONLY.items():
        if name in options:
            raise UsageError(f"map has no option {name}: {remedy}")
    if not call.items:
        return []
    size = call.chunk_size or math.ceil(len(call.items) / _TASKS_BY_DEFAULT_MAX)
    chunks = [call.items[first : first + size] for first in range(0, len(call.items), size)]
    outcomes = None
    try:
        with (
            tempfile.TemporaryDirectory(prefix="matrixai-") as temporary,
            _environment.resolved(options) as resolved,
            closing(Progress(options.get("name") or "map")) as progress,
        ):
            progress.update(0, len(call.items))
            parcel = Path(temporary, _PARCEL)
            user_types = _parcel.write(parcel, call.function, chunks, _parcel.may_share_packages(call.python, options))
            resolved["inputs"] = [*listed("inputs", resolved.get("inputs") or ()), parcel]

            def show(status: Status) -> None:
                progress.update(min(status.done * size, len(call.items)), len(call.items))

            job, ending = _complete(
                cluster, call, len(chunks), timeout_s, resolved, show if progress.is_shown else None
            )
            outcomes = _Outcomes(job, call, size, Path(temporary, "fetched"), user_types)
            if isinstance(ending, Status) and ending.succeeded:
                if options.get("require_check"):
                    ensure_checked(ending)
                job.fetch(outcomes.fetched)
                for task in range(len(chunks)):
                    outcomes.read_success(task)
            else:
                outcomes.read_ended_tasks()
            failed = len(outcomes.errors) if call.return_exceptions and isinstance(ending, Status) else 0
            progress.update(len(outcomes.results) + failed, len(call.items))
            return outcomes.conclude(ending)
    except KeyboardInterrupt as interrupt:
        # Ctrl-C may also arrive before the job exists, or while its results are being read.
        _attach(interrupt, outcomes.results if outcomes else {}, len(call.items))
        raise


def _complete(
    cluster: Cluster,
    call: Call,
    tasks: int,
    timeout_s: float | None,
    options: JobOptions,
    on_status: Callable[[Status], None] | None,
) -> tuple[Job, Status | BaseException]:
    """Submits the job and waits for it. An interrupted job is cancelled, since it would cost money and go unread."""
    # An interruption may arrive after submission but before the id is known. The unique name then identifies the job.
    name = options["name"] = f"{options.get('name') or 'map'}-{secrets.token_hex(4)}"
    command = [call.python, f"{_PARCEL}/{_parcel.RUNNER}", PYTHON_VERSION, "trusted" if call.trust_results else "plain"]
    command.append("continue" if call.return_exceptions else "stop")
    fails_max = 0 if call.return_exceptions else 1
    job = None
    try:
        job = cluster.submit(command, tasks=tasks, keep=[OUTCOME], stop_after_fails=fails_max, **options)
        return job, _follow.wait(job, tasks, timeout_s, on_status)
    except BaseException as cause:
        if job is None and isinstance(cause, MatrixAIError) and not isinstance(cause, OutcomeUnknown):
            raise
        fate = "The job has been cancelled."
        try:
            (job or cluster.job(name)).cancel()
        except MatrixAIError as error:
            fate = "The job could not be cancelled."
            if error.code != "not_found":
                log.warning("job %s may still run (`matrixai stop %s`): %s", name, name, error)
        if job is not None and isinstance(cause, Timeout):
            return job, Timeout(f"{printable(str(cause))}\n{fate}")
        if job is not None and isinstance(cause, KeyboardInterrupt | Warning):
            return job, cause
        raise


def _attach(error: BaseException, results: dict[int, Any], count: int) -> None:
    """Gives an exception the results that were already paid for, and mentions them when it is printed."""
    note = f"{len(results)} of {count} results are in this error's `results`."
    vars(error)["results"] = dict(sorted(results.items()))
    if results and isinstance(error, MatrixAIError):
        _failures.append_to_message(error, f"\n\n{note}")
    elif results:
        # Python 3.10 has no `add_note`, and ignores this attribute.
        vars(error)["__notes__"] = [note]


@dataclass
class _Outcomes:
    """The results and errors of a job's items, by their index. All of it comes from untrusted machines."""

    job: Job
    call: Call
    chunk_size: int
    fetched: Path
    user_types: UserTypes
    results: dict[int, Any] = field(default_factory=dict)
    errors: dict[int, MatrixAIError] = field(default_factory=dict)
    """Ordered by importance, because the first error is the one that is raised."""
    has_started: bool = False
    """Whether any task got as far as calling the function."""

    def read_success(self, task: int) -> None:
        """Reads the results of a task that exited with status 0."""
        items = self._items(task)
        try:
            values = self._load(self._outcome(task))
            if not isinstance(values, list) or len(values) != len(items):
                raise UnsafeResult(f"task {task} of job {self.job.id} did not return one result for each item")
        except UnsafeResult as error:
            self.errors.update(dict.fromkeys(items, error))
        else:
            self.results.update(zip(items, values, strict=True))
            self.has_started = True

    def read_ended_tasks(self) -> None:
        """Reads the results and failures of the finished tasks of an unsuccessful job."""
        tasks: list[Task] = []
        try:
            tasks = self.job.results()
            if any(map(_has_outcome, tasks)):
                self.job.fetch(self.fetched)
        except MatrixAIError as error:
            # The reason why the job ended matters more than this one.
            log.warning("not all results of job %s could be fetched: %s", self.job.id, error)
        # The first failure stops the other tasks. They also count as failed but explain nothing, so sort them last.
        tasks.sort(key=lambda task: (not _has_outcome(task), (task.end, task.code) == ("signalled", signal.SIGTERM)))
        for task in tasks:
            if task.succeeded:
                self.read_success(task.index)
            else:
                self._read_failure(task)

    def conclude(self, ending: Status | BaseException) -> list[Any]:
        """Returns the list for `map`, or raises the main error with the results that were already paid for."""
        count = len(self.call.items)
        merged = {**self.errors, **self.results} if self.call.return_exceptions and self.has_started else self.results
        ran_to_its_end = isinstance(ending, Status) and (ending.succeeded or ending.state == "failed")
        if ran_to_its_end and len(merged) == count:
            return [merged[index] for index in range(count)]
        error: BaseException
        if isinstance(ending, BaseException):
            error = ending
        elif ran_to_its_end and self.errors:
            error = next(iter(self.errors.values()))
        else:
            error = JobFailed(f"job {self.job.id} is {ending.state}. {printable(ending.reason)}".rstrip(), ending.state)
        _attach(error, self.results, count)
        raise error

    def _read_failure(self, task: Task) -> None:
        items = self._items(task.index)
        where = f"task {task.index} of job {self.job.id} on machine {task.machine[:10]}"
        try:
            line, _, pickled = self._outcome(task.index).partition(b"\n")
            reported = (_failures.error_of(report, where, self.user_types) for report in json.loads(line))
            failures = {index: error for index, error in reported if isinstance(error, MatrixAIError)}
            values = self._load(pickled) if pickled else []
        except (UnsafeResult, ValueError, TypeError, RecursionError):
            failures, values = {}, []
        if not failures or None in failures or not isinstance(values, list):
            self.errors.update(dict.fromkeys(items, failures.get(None) or _without_result(task, where)))
            self.has_started |= None not in failures and task.end != "not_started"
            return
        self.has_started = True
        self.errors.update({index: failures[index] for index in items if index in failures})
        self.results.update({index: value for index, value in zip(items, values) if index not in failures})

    def _items(self, task: int) -> range:
        return range(len(self.call.items))[task * self.chunk_size : (task + 1) * self.chunk_size]

    def _outcome(self, task: int) -> bytes:
        folder = self.fetched if len(self.call.items) <= self.chunk_size else self.fetched / str(task)
        try:
            return (folder / OUTCOME).read_bytes()
        except OSError:
            raise UnsafeResult(f"task {task} of job {self.job.id} left no result") from None

    def _load(self, data: bytes) -> Any:
        return pickle.loads(data) if self.call.trust_results else _plain.load(data, self.user_types)


def _has_outcome(task: Task) -> bool:
    return any(file.path == OUTCOME and not file.problem for file in task.files)


def _without_result(task: Task, where: str) -> JobFailed:
    advice = f'\nIf it has no Python, add image="python:{PYTHON_VERSION}".' if task.end == "not_started" else ""
    stderr = printable(task.stderr.replace(RECORD, ""))
    return JobFailed(f"{where} ended without a result ({task.end}, {task.code})\n{stderr}".rstrip() + advice)
