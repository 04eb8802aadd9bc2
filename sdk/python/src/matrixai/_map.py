"""`Cluster.map`: a job with a task for each chunk of items, and what came of it."""

from __future__ import annotations

import json
import math
import pickle
import secrets
import signal
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import _parcel, _plain
from ._errors import (
    JobFailed,
    MatrixAIError,
    OutcomeUnknown,
    RemoteError,
    UnsafeResult,
    UsageError,
)
from ._job import Job
from ._options import JobOptions, listed
from ._program import log
from ._records import Status, Task
from ._remote import OUTCOME

if TYPE_CHECKING:
    from ._cluster import Cluster

PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
# Each task starts an interpreter and leaves a file. So many are enough to keep machines evenly busy.
_TASKS_BY_DEFAULT_MAX = 1_000
_PARCEL = "matrixai-map"


@dataclass(frozen=True)
class Call:
    """The arguments of `Cluster.map` that are no options of a job."""

    function: object
    items: Sequence[object]
    chunk_size: int | None
    python: str
    trust_results: bool


def run(cluster: Cluster, call: Call, timeout_s: float | None, options: JobOptions) -> list[Any]:
    """See `Cluster.map`."""
    if call.chunk_size is not None and call.chunk_size < 1:
        raise UsageError("chunk_size is at least 1")
    if not call.items:
        return []
    size = call.chunk_size or math.ceil(len(call.items) / _TASKS_BY_DEFAULT_MAX)
    chunks = [call.items[first : first + size] for first in range(0, len(call.items), size)]
    with tempfile.TemporaryDirectory(prefix="matrixai-") as temporary:
        parcel, fetched = Path(temporary, _PARCEL), Path(temporary, "fetched")
        _parcel.write(parcel, call.function, chunks)
        options = options.copy()
        options["inputs"] = [*listed("inputs", options.get("inputs") or ()), parcel]
        job, status = _complete(cluster, call, len(chunks), timeout_s, options)
        if not status.succeeded:
            raise _why(job, status, fetched)
        job.fetch(fetched)
        results = []
        for index, chunk in enumerate(chunks):
            data = _outcome(fetched, status, index)
            values = pickle.loads(data) if call.trust_results else _plain.load(data)
            if not isinstance(values, list) or len(values) != len(chunk):
                raise UnsafeResult(f"task {index} of job {job.id} did not return one result for each item")
            results += values
        return results


def _complete(
    cluster: Cluster, call: Call, tasks: int, timeout_s: float | None, options: JobOptions
) -> tuple[Job, Status]:
    """Submits the job and waits for its end. Nobody would read one that is left behind, and it may cost money."""
    # An interruption may come when the cluster has the job and its id is not here yet. Then this name finds it.
    name = options["name"] = f"{options.get('name') or 'map'}-{secrets.token_hex(4)}"
    command = [call.python, f"{_PARCEL}/{_parcel.RUNNER}", PYTHON_VERSION, "trusted" if call.trust_results else "plain"]
    job = None
    try:
        job = cluster.submit(command, tasks=tasks, keep=[OUTCOME], stop_after_fails=1, **options)
        return job, job.wait(timeout_s, check=False)
    except BaseException as cause:
        if job is None and isinstance(cause, MatrixAIError) and not isinstance(cause, OutcomeUnknown):
            raise
        try:
            (job or cluster.job(name)).cancel()
        except MatrixAIError as error:
            if error.code != "not_found":
                log.warning("job %s may still run (`matrixai stop %s`): %s", name, name, error)
        raise


def _outcome(fetched: Path, status: Status, index: int) -> bytes:
    try:
        return (fetched / OUTCOME if status.tasks == 1 else fetched / str(index) / OUTCOME).read_bytes()
    except OSError:
        raise UnsafeResult(f"task {index} of job {status.id} left no result") from None


def _why(job: Job, status: Status, fetched: Path) -> MatrixAIError:
    """The exception for a job that did not succeed."""
    failed = job.results(failed=True) if status.state == "failed" else []
    if not failed:
        return JobFailed(f"job {job.id} is {status.state}. {status.reason}".rstrip(), status.state)
    # The first failure stops the other tasks, which then have failed, too, and cannot say why.
    task = min(
        failed, key=lambda task: (not _has_outcome(task), (task.end, task.code) == ("signalled", signal.SIGTERM))
    )
    where = f"task {task.index} of job {job.id} on machine {task.machine[:10]}"
    if _has_outcome(task):
        job.fetch(fetched, task.index)
        if told := _told(_outcome(fetched, status, task.index), where):
            return told
    advice = f'\nIf it has no Python, add image="python:{PYTHON_VERSION}".' if task.end == "not_started" else ""
    return JobFailed(f"{where} ended without a result ({task.end}, {task.code})\n{task.stderr}".rstrip() + advice)


def _has_outcome(task: Task) -> bool:
    return any(file.path == OUTCOME and not file.problem for file in task.files)


def _told(outcome: bytes, where: str) -> MatrixAIError | None:
    """The exception for what `_remote.failure` wrote; None for anything else."""
    try:
        told = json.loads(outcome)
    except (ValueError, RecursionError):
        return None
    match told:
        case {"kind": "exception", "name": str(name), "traceback": str(text), "index": int() | None as index}:
            item = "" if index is None else f" for item {index}"
            return RemoteError(f"{name}{item}, in {where}\n\n{text.rstrip()}", name, text, index)
        case {"kind": "python_version", "name": str(version)}:
            why = f"{where} has Python {version}, and functions of Python {PYTHON_VERSION} run only on that"
            return JobFailed(f'{why}: add image="python:{PYTHON_VERSION}"', "python_version")
        case {"kind": "not_plain", "name": str(name)}:
            advice = "return plain data, or add trust_results=True if the job's machines may run any code here"
            return UnsafeResult(f"{where} made a {name}: {advice}")
    return None
