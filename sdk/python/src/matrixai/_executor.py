"""A `concurrent.futures.Executor` whose interpreters run on the cluster's machines."""

from __future__ import annotations

import concurrent.futures
import itertools
import numbers
import os
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from decimal import Decimal
from types import TracebackType
from typing import Any, Literal, ParamSpec, TypeVar

from . import _fleet
from ._dispatcher import CallFuture, Dispatcher, Host
from ._errors import JobFailed, UsageError
from ._options import JobOptions
from ._packing import CallForm, Invocation, Packer
from ._program import Program
from ._progress import Progress
from ._scaling import Scaler
from ._system import join

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")

WORKERS_MAX = 4_096
# For Ctrl-C, `map` keeps the results that it has already yielded, up to this size.
_YIELDED_BYTES_MAX = 256 << 20
# These variables size thread pools. The machine sets them for the whole job, which has several interpreters.
_THREAD_VARIABLES = ("OMP_NUM_THREADS", "NUMBA_NUM_THREADS", "RAYON_NUM_THREADS", "POLARS_MAX_THREADS", "GOMAXPROCS")

_running: weakref.WeakKeyDictionary[threading.Thread, Dispatcher] = weakref.WeakKeyDictionary()


@dataclass(frozen=True)
class ExecutorStatus:
    """What an executor has and does at one moment."""

    jobs: tuple[str, ...]
    """The ids of its jobs, each of which holds interpreters on one machine."""
    workers: int
    """The number of calls that its machines can run at once."""
    running: int
    """The number of calls that machines have."""
    waiting: int
    shared_bytes: int
    """The size of the large arguments that it has sent, counting each machine."""
    cost: Decimal
    """The MAI that its rentals have cost or reserved when it last changed machines. It is final after `shutdown`."""


class Executor(concurrent.futures.Executor):
    """Runs calls in warm interpreters on the cluster's machines. `Cluster.executor` creates it."""

    def __init__(
        self,
        program: Program,
        max_workers: int | None,
        initializer: Invocation | None,
        idle_timeout: float,
        python: str,
        trust_results: bool,
        options: JobOptions,
    ) -> None:
        if max_workers is not None and not isinstance(max_workers, numbers.Integral):
            raise TypeError("max_workers must be an integer")
        if max_workers is not None and not 0 < max_workers <= WORKERS_MAX:
            raise ValueError(f"max_workers must be greater than 0 and at most {WORKERS_MAX}")
        if initializer is not None and not callable(initializer[0]):
            raise TypeError("initializer must be a callable")
        if not isinstance(idle_timeout, int | float) or not idle_timeout > 0:
            raise ValueError("idle_timeout must be a number of seconds greater than 0")
        retries = options.get("retries") or 0
        if not isinstance(retries, int) or retries < 0:
            raise ValueError("retries must be an integer of at least 0")
        dispatcher = self._dispatcher = Dispatcher(Packer(), trust_results, retries)
        packed = None if initializer is None else dispatcher.packer.pack([initializer], "single")
        variables = dict.fromkeys(["MATRIXAI_CORES", *_THREAD_VARIABLES], str(options.get("cores") or 1))
        variables = {name: value for name, value in variables.items() if name not in (options.get("env") or {})}
        with ExitStack() as stack:
            fleet = stack.enter_context(_fleet.started(program, python, options))
            mode = "trusted" if trust_results else "plain"
            settings = {"mode": mode, "time_limit_s": fleet.time_limit_s, "variables": variables}

            def connect(host: Host) -> None:
                host.connection.open(program, host.job.id, {**settings, "slots": host.job.slots}, packed)

            self._scaler = Scaler(dispatcher, fleet, connect, int(max_workers or WORKERS_MAX), idle_timeout)
            # Dask reads this attribute of the standard library's executors, to know how many tasks to submit.
            self._max_workers = max_workers or max(1, min(fleet.capacity, WORKERS_MAX))
            args = (self._scaler, stack.pop_all())
            self._manager = threading.Thread(target=_manage, args=args, name="matrixai-executor", daemon=True)
        _running[self._manager] = dispatcher
        self._manager.start()
        # No thread refers to this object, so an executor that is dropped finishes its calls and then closes.
        weakref.finalize(self, dispatcher.close)

    def submit(
        self, fn: Callable[Parameters, Result], /, *args: Parameters.args, **kwargs: Parameters.kwargs
    ) -> concurrent.futures.Future[Result]:
        """Schedules `fn(*args, **kwargs)`. The function and its arguments are serialised before this returns.

        The future has the call's result or exception, or else a `MatrixAIError` that says why it could not run.

        Raises:
            RuntimeError: The executor has been shut down.
            concurrent.futures.BrokenExecutor: Its initializer has failed.
        """
        return self._submit([(fn, args, kwargs)], "single")

    def map(
        self,
        fn: Callable[..., Result],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[Result]:
        """Returns an iterator like `map(fn, *iterables)`, whose calls run in parallel.

        Ctrl-C during the iteration ends the calls. The `KeyboardInterrupt` then has the finished results in the
        dictionary `results`, by index. That includes up to 256 MiB of those that were already yielded.

        Args:
            fn: The function.
            iterables: The iterables, each of which gives one argument.
            timeout: The seconds after this call at which the iterator raises `concurrent.futures.TimeoutError`.
            chunksize: The number of items that run as one call.
            buffersize: The most calls whose results have not been yielded. By default all are submitted at once.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        deadline = None if timeout is None else time.monotonic() + timeout
        items = zip(*iterables)
        chunks = iter(lambda: tuple(itertools.islice(items, chunksize)), ())
        calls = (self._submit([(fn, args, {}) for args in chunk], "batch", keeps_encoded=True) for chunk in chunks)
        mapping = _Mapping(self._dispatcher, calls, chunksize)
        mapping.submit(buffersize)
        return mapping.results(deadline)

    def status(self) -> ExecutorStatus:
        """Returns the executor's machines, calls and cost. It does not contact the cluster."""
        dispatcher = self._dispatcher
        with dispatcher.lock:
            hosts = [host for host in dispatcher.hosts if host.is_usable]
            return ExecutorStatus(
                jobs=tuple(host.job.id for host in hosts),
                workers=sum(host.job.slots for host in hosts if host.is_ready),
                running=sum(len(host.calls) for host in hosts),
                waiting=len(dispatcher.waiting),
                shared_bytes=self._scaler.released_blob_bytes + sum(of.connection.blob_bytes for of in dispatcher.hosts),
                cost=self._scaler.fleet.committed,
            )

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Refuses further calls, and releases the machines once the others have finished.

        Args:
            wait: Whether to return only then. Ctrl-C during that wait acts like `terminate_workers`.
            cancel_futures: Whether to cancel the calls that have not started.
        """
        self._dispatcher.close()
        if cancel_futures:
            self._dispatcher.cancel_waiting()
        if wait:
            _join(self._manager, self._dispatcher)

    def terminate_workers(self) -> None:
        """Shuts the executor down at once. Running calls fail with `JobFailed`, and finished ones keep their results."""
        self._dispatcher.terminate(_ended())
        self.shutdown()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        if isinstance(error, KeyboardInterrupt):
            self._dispatcher.terminate(_ended())
        self.shutdown()
        return False

    def _submit(self, invocations: Sequence[Invocation], form: CallForm, keeps_encoded: bool = False) -> CallFuture:
        self._dispatcher.check_open()
        future = CallFuture()
        future.keeps_encoded = keeps_encoded
        try:
            self._dispatcher.submit(future, self._dispatcher.packer.pack(invocations, form))
        except UsageError as error:
            future.set_exception(error)
        return future

    def _abandon(self, futures: Iterable[CallFuture]) -> None:
        self._dispatcher.abandon(list(futures), _ended())


class _Mapping:
    """The calls of one `Executor.map`."""

    def __init__(self, dispatcher: Dispatcher, calls: Iterator[CallFuture], chunksize: int) -> None:
        self._dispatcher, self._calls, self._chunksize = dispatcher, calls, chunksize
        self._futures: deque[CallFuture] = deque()
        # Encoded results keep no object alive that the caller has dropped.
        self._yielded: list[bytes | bytearray] = []
        self._taken, self._taken_bytes = 0, 0
        self._progress, self._finished = Progress("map"), itertools.count(1)

    def submit(self, count: int | None) -> None:
        """Submits this many further calls, or all."""
        try:
            self._futures.extend(self._started(count))
        except BaseException as error:
            self._stop(error)
            raise

    def results(self, deadline: float | None) -> Iterator[Any]:
        """Yields the results in order."""
        try:
            while self._futures:
                chunk = self._take(deadline)
                while chunk:
                    yield chunk.pop()
        except BaseException as error:
            self._stop(error)
            raise
        finally:
            self._progress.close()

    def _started(self, count: int | None) -> Iterator[CallFuture]:
        for future in itertools.islice(self._calls, count):
            yield future
            if self._progress.is_shown:
                future.add_done_callback(self._count)

    def _take(self, deadline: float | None) -> list[Any]:
        """Waits for the next call, and returns its results in reverse order."""
        future = self._futures[0]
        chunk: list[Any] = future.result(None if deadline is None else deadline - time.monotonic())
        self._taken_bytes += len(future.encoded or b"")
        if self._taken_bytes <= _YIELDED_BYTES_MAX:
            self._yielded.append(future.encoded or b"")
        self._futures.popleft()
        self._taken += 1
        self._futures.extend(self._started(1))
        chunk.reverse()
        return chunk

    def _count(self, _: object) -> None:
        self._progress.update(next(self._finished), self._taken + len(self._futures))

    def _stop(self, error: BaseException) -> None:
        if not isinstance(error, KeyboardInterrupt):
            for future in self._futures:
                future.cancel()
            return
        self._dispatcher.abandon(list(self._futures), _ended())
        chunks = dict(enumerate(map(self._dispatcher.decode, self._yielded)))
        for place, future in enumerate(self._futures, self._taken):
            if not future.cancelled() and future.exception() is None:
                chunks[place] = future.result()
        error.results = {  # type: ignore[attr-defined]
            index: result
            for place, chunk in chunks.items()
            for index, result in enumerate(chunk, place * self._chunksize)
        }


def _ended() -> JobFailed:
    return JobFailed("the call was ended before it had finished", "cancelled")


def _manage(scaler: Scaler, resources: ExitStack) -> None:
    with resources:
        scaler.run()


def _join(manager: threading.Thread, dispatcher: Dispatcher) -> None:
    # A future's callback may run on that thread.
    if manager is threading.current_thread():
        return
    try:
        join(manager)
    except KeyboardInterrupt:
        dispatcher.terminate(_ended())
        raise


def _on_exit() -> None:
    """Finishes all calls before the interpreter exits, as the standard library does, unless the script has failed."""
    for manager, dispatcher in list(_running.items()):
        if hasattr(sys, "last_value"):
            dispatcher.terminate(_ended())
        dispatcher.close()
        _join(manager, dispatcher)


# Unlike `atexit`, this hook runs while threads can still be started. The standard library's executors use it too.
threading._register_atexit(_on_exit)  # type: ignore[attr-defined]
if sys.platform != "win32":
    os.register_at_fork(after_in_child=_running.clear)
