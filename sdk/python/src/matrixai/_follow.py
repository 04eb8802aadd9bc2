"""Waits for the job of a `map`, and meanwhile relays its tasks' output and warnings.

Everything happens in the caller's thread, so that output goes to the right notebook cell and warning filters apply.
"""

import codecs
import json
import selectors
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import IO, Literal, cast

from . import _failures, _output
from ._errors import MatrixAIError, Timeout
from ._job import Job
from ._program import log
from ._records import Status
from ._remote import RECORD
from ._system import Pipe

# Each task of a job up to this size has a process that follows it. A larger job has one, which goes in index order.
_FOLLOWERS_MAX = 16
_POLL_S = 1.0
# After the job has ended, its remaining output is abandoned if none of it arrives for this long.
_SILENCE_S_MAX = 10.0
_READ_BYTES_MAX = 1 << 16
_RECORD_CHARACTERS_MAX = 1 << 20


def wait(job: Job, tasks: int, timeout_s: float | None, on_status: Callable[[Status], None] | None) -> Status:
    """Returns a job's final status, once its output has been relayed. `on_status` is called about once a second.

    Raises:
        Timeout: The job has not ended within `timeout_s`. It keeps running.
        Warning: This process's filters turn one of the function's warnings into an error.
    """
    deadline = time.monotonic() + (float("inf") if timeout_s is None else timeout_s)
    with ExitStack() as children, selectors.DefaultSelector() as pipes:

        def register(file: IO[str] | None, stream: Stream | None = None) -> Pipe:
            assert file is not None
            pipe = children.enter_context(closing(Pipe(file)))
            pipes.register(pipe, selectors.EVENT_READ, stream)
            return pipe

        watcher = children.enter_context(job._program.start(["--output=json", "job", "watch", job.id]))
        watched = register(watcher.stdout)
        register(watcher.stderr)
        for only in [[f"--task={task}"] for task in range(tasks)] if tasks <= _FOLLOWERS_MAX else [[]]:
            follower = children.enter_context(job._program.start(["logs", "--follow", job.id, *only]))
            register(follower.stdout, Stream("stdout"))
            register(follower.stderr, Stream("stderr"))

        next_poll = time.monotonic()
        while watched in pipes.get_map() and (now := time.monotonic()) < deadline:
            if now >= next_poll:
                next_poll = now + _POLL_S
                # A failed poll only delays the progress bar.
                with suppress(MatrixAIError):
                    if on_status:
                        on_status(job.status())
            _read(pipes, min(next_poll, deadline) - now)

        status = job.status()
        if status.is_open and time.monotonic() >= deadline:
            raise Timeout(f"job {job.id} was still {status.state} after {timeout_s} s. {status.reason}".rstrip())
        if status.is_open:
            # The watcher has failed. Waiting again either succeeds or raises the reason.
            status = job.wait(None if timeout_s is None else deadline - time.monotonic(), check=False)
        while pipes.get_map():
            if not _read(pipes, _SILENCE_S_MAX):
                log.warning("some output may be missing: `matrixai logs %s` prints all of it", job.id)
                break
        return status


class Stream:
    """Relays the standard output or the standard error of tasks, which arrives in arbitrary pieces."""

    def __init__(self, name: Literal["stdout", "stderr"]) -> None:
        self._name = name
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._record: str | None = None
        """The part of a `_remote.RECORD` line that has arrived."""

    def feed(self, data: bytes) -> None:
        """Handles the next piece. An empty one ends the stream."""
        text = self._decoder.decode(data, final=not data)
        if self._name == "stdout":
            _output.relay(text, self._name)
            return
        while text:
            if self._record is None:
                shown, marker, text = text.partition(RECORD)
                _output.relay(shown, self._name)
                self._record = "" if marker else None
                continue
            part, newline, text = text.partition("\n")
            self._record = (self._record + part)[:_RECORD_CHARACTERS_MAX]
            if newline:
                record, self._record = self._record, None
                # Any other record is a line of a traceback.
                with suppress(ValueError, RecursionError):
                    _failures.warn(json.loads(record))


def _read(pipes: selectors.BaseSelector, timeout_s: float) -> bool:
    """Reads from the pipes that become ready in time, and returns whether there were any."""
    ready = pipes.select(timeout_s)
    for pipe, _ in ready:
        data = cast("Pipe", pipe.fileobj).read(_READ_BYTES_MAX)
        if not data:
            pipes.unregister(pipe.fileobj)
        if pipe.data is not None:
            pipe.data.feed(data)
    return bool(ready)
