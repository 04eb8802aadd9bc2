"""Assigns an executor's calls to its machines, completes their futures, and repeats the calls of a lost machine."""

from __future__ import annotations

import base64
import functools
import itertools
import json
import os
import pickle
import threading
import time
from collections import OrderedDict
from concurrent.futures import BrokenExecutor, Future, InvalidStateError
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from . import _failures, _output, _plain
from ._connection import Connection
from ._errors import JobFailed, Timeout
from ._fleet import FleetJob
from ._packing import Packed, Packer
from ._remote_frames import Frame, Kind

# The machines run Linux, whereas Windows has no such signal.
_LINUX_SIGKILL = 9
# A machine gets calls ahead for about this long, which hides the round trip from short ones.
_PREFETCH_S = 0.1
_PREFETCHED_MAX = 256
# A call that is lost this often probably destroys its machines, for example by using all their memory.
_LOSSES_MAX = 5
_QUIET_START_S = 10.0


class CallFuture(Future[Any]):
    """A call's future. `Executor.map` sets `keeps_encoded` to get the result as it has arrived, in `encoded`."""

    number = 0
    keeps_encoded = False
    encoded: bytes | bytearray | None = None


@dataclass(eq=False)
class _Call:
    future: CallFuture
    packed: Packed
    is_started: bool = False
    losses: int = 0
    failures: int = 0


@dataclass(eq=False)
class Host:
    """A machine's job, and the calls that it has."""

    job: FleetJob
    connection: Connection = field(init=False)
    calls: dict[int, _Call] = field(default_factory=dict)
    is_ready: bool = False
    is_usable: bool = True
    has_ended: bool = False
    failure: BaseException | None = None
    call_s: float = _PREFETCH_S * 2
    """The recent duration of a call."""
    idle_since: float = field(default_factory=time.monotonic)
    explain_at: float = field(default_factory=lambda: time.monotonic() + _QUIET_START_S)
    """The time at which the user is told that the host has not started yet."""

    @property
    def name(self) -> str:
        """The host's name in messages."""
        return f"job {self.job.id[:10]}" + (f" on machine {self.job.machine[:10]}" if self.job.machine else "")

    def has_room(self, call: _Call) -> bool:
        """Whether the host can take a call. One that was lost before waits for a free interpreter."""
        ahead = 0 if call.losses else min(_PREFETCHED_MAX, int(_PREFETCH_S / self.call_s) * self.job.slots)
        return self.is_ready and self.is_usable and len(self.calls) < self.job.slots + ahead


class Dispatcher:
    """The calls and the hosts of one executor. `lock` guards both. No future's callback runs while it is held."""

    def __init__(self, packer: Packer, trust_results: bool, retries: int) -> None:
        self.packer, self._trust_results, self._retries = packer, trust_results, retries
        self.lock = threading.RLock()
        self.changed = threading.Event()
        """Is set when the executor may need more or fewer machines."""
        self.hosts: list[Host] = []
        self.waiting: OrderedDict[int, _Call] = OrderedDict()
        self.waiting_since = 0.0
        self.unfinished: dict[int, CallFuture] = {}
        self.is_closing = False
        self.broken: BaseException | None = None
        self._numbers, self._pid = itertools.count(1), os.getpid()

    def is_finished(self) -> bool:
        """Whether it takes no more calls from this process."""
        return self.is_closing or os.getpid() != self._pid

    def check_open(self) -> None:
        """Raises what the standard library's executors raise if they take no more calls."""
        if os.getpid() != self._pid:
            raise RuntimeError("a forked process cannot use its parent's executor: create one in this process")
        if self.broken is not None:
            raise BrokenExecutor(*self.broken.args) from self.broken.__cause__
        if self.is_closing:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def submit(self, future: CallFuture, packed: Packed) -> None:
        """Queues a call."""
        with self.lock:
            self.check_open()
            future.number = next(self._numbers)
            future.add_done_callback(self._on_done)
            self.unfinished[future.number] = future
            self._enqueue(_Call(future, packed), is_first=False)

    def close(self) -> None:
        """Refuses further calls. The machines are released when the others have finished."""
        self.is_closing = True
        self.changed.set()

    def cancel_waiting(self) -> None:
        """Cancels the calls that have not started."""
        with self.lock:
            futures = [call.future for call in self.waiting.values()]
        for future in futures:
            future.cancel()

    def abandon(self, futures: list[CallFuture], error: BaseException) -> None:
        """Cancels calls, and ends those that have started with an error. Their interpreters are killed."""
        started = [future for future in futures if not future.cancel()]
        with self.lock:
            for future, host in itertools.product(started, self.hosts):
                if future.number in host.calls:
                    host.connection.send(Frame(Kind.KILL, future.number))
        _fail(started, error)

    def fail_waiting(self, error: BaseException) -> None:
        """Fails the calls that no machine has."""
        with self.lock:
            calls = list(self.waiting.values())
            self.waiting.clear()
            futures = [call.future for call in calls if _begin(call)]
        _fail(futures, error)

    def terminate(self, error: BaseException) -> None:
        """Refuses further calls, and ends all others at once."""
        with self.lock:
            self.close()
            futures = list(self.unfinished.values())
        self.abandon(futures, error)

    def break_down(self, text: str, cause: BaseException | None) -> None:
        """Fails all calls, and all later ones, with `BrokenExecutor`."""
        error = BrokenExecutor(text)
        error.__cause__ = cause
        with self.lock:
            self.broken = self.broken or error
            for host in self.hosts:
                host.is_usable = False
        self.fail_waiting(error)
        self.terminate(error)

    def add_host(self, job: FleetJob) -> Host:
        """Adds a host, whose connection the caller opens."""
        host = Host(job)
        handlers = functools.partial(self._on_frame, host), functools.partial(self._on_end, host)
        host.connection = Connection(self.packer, *handlers)
        with self.lock:
            self.hosts.append(host)
        return host

    def decode(self, data: bytes | bytearray) -> Any:
        """Decodes a result."""
        return pickle.loads(data) if self._trust_results else _plain.load(data, self.packer.user_types)

    def _on_done(self, future: Future[Any]) -> None:
        assert isinstance(future, CallFuture)
        with self.lock:
            if (call := self.waiting.pop(future.number, None)) is not None:
                # This wakes the threads that wait for a cancelled future.
                _begin(call)
            self.unfinished.pop(future.number, None)
            if self.is_closing and not self.unfinished:
                self.changed.set()

    def _enqueue(self, call: _Call, is_first: bool) -> None:
        if call.future.done():
            return
        was_empty = not self.waiting
        self.waiting[call.future.number] = call
        self.waiting.move_to_end(call.future.number, last=not is_first)
        self._dispatch()
        if was_empty and self.waiting:
            self.waiting_since = time.monotonic()
            self.changed.set()

    def _dispatch(self) -> None:
        while self.waiting:
            number, call = next(iter(self.waiting.items()))
            hosts = [host for host in self.hosts if host.has_room(call)]
            if not hosts:
                return
            # Free interpreters come first. Among them, calls gather on few hosts so that the others can be released.
            host = min(hosts, key=lambda host: (len(host.calls) // host.job.slots, host.job.is_rented))
            del self.waiting[number]
            if _begin(call):
                host.calls[number] = call
                host.connection.send(Frame(Kind.CALL, number, call.packed.body), call.packed)

    def _on_frame(self, host: Host, frame: Frame) -> None:
        """Handles a frame from a machine. Raises `ValueError` if it is malformed."""
        if frame.kind == Kind.WARNING:
            # A filter may turn the warning into an exception, which no call could raise any more.
            try:
                _failures.warn(json.loads(frame.body))
            except Warning as warning:
                _output.relay(f"{type(warning).__name__}: {warning}\n", "stderr")
        elif frame.kind == Kind.READY:
            with self.lock:
                host.is_ready, host.idle_since = True, time.monotonic()
                self._dispatch()
        elif frame.kind == Kind.FAILURE and frame.number == 0:
            host.failure = self._error(host, frame)
            host.connection.close()
        elif frame.kind == Kind.INITIALIZER_FAILURE:
            self.break_down(f"the initializer has failed in {host.name}", self._error(host, frame))
        elif frame.kind in (Kind.RESULT, Kind.FAILURE, Kind.RETURNED):
            self._on_reply(host, frame)
        else:
            raise ValueError(f"a machine must not send the frame {frame.kind.name}")

    def _on_reply(self, host: Host, frame: Frame) -> None:
        error = self._error(host, frame) if frame.kind == Kind.FAILURE else None
        with self.lock:
            if (call := host.calls.pop(frame.number, None)) is None:
                raise ValueError("a machine has answered a call that it does not have")
            host.idle_since = time.monotonic()
            seconds = _PREFETCH_S * 2 if frame.kind == Kind.RETURNED else max(1e-6, min(frame.seconds, 1.0))
            host.call_s = max(seconds, (host.call_s + seconds) / 2)
            call.failures += error is not None
            if frame.kind == Kind.RETURNED or (error is not None and call.failures <= self._retries):
                self._enqueue(call, is_first=True)
                self._dispatch()
                return
            self._dispatch()
        if error is None:
            try:
                result = self.decode(frame.body)
            except Exception as problem:  # noqa: BLE001 - a trusted pickle can raise anything
                error = problem
            else:
                call.future.encoded = frame.body if call.future.keeps_encoded else None
                with suppress(InvalidStateError):
                    call.future.set_result(result)
                return
        _fail([call.future], error)

    def _error(self, host: Host, frame: Frame) -> BaseException:
        match report := json.loads(frame.body):
            case {"kind": "time_limit"}:
                return Timeout(f"a call has exceeded its time limit in {host.name}")
            case {"kind": "died", "status": int(status)}:
                how = f"was ended by signal {-status}" if status < 0 else f"exited with status {status}"
                advice = ". It may have run out of memory: raise `memory`" if status == -_LINUX_SIGKILL else ""
                return JobFailed(f"the interpreter of a call {how} in {host.name}{advice}", "interpreter_died")
            case {"kind": "machine", "name": str(text)}:
                return JobFailed(f"{host.name} has failed: {_output.printable(text[:1000])}")
        error = _failures.error_of(report, host.name, self.packer.user_types, exact_type=True)[1]
        if self._trust_results and "pickled" in report and type(error).__qualname__ != report.get("name"):
            # A library's exception keeps its class too, unless it cannot be unpickled.
            with suppress(Exception):
                if isinstance(original := pickle.loads(base64.b64decode(report["pickled"])), Exception):
                    original.__cause__ = error.__cause__ or error
                    return original
        return error

    def _on_end(self, host: Host, reason: str) -> None:
        with self.lock:
            if host.failure is None and (host.is_usable or host.calls):
                verb = "was lost" if host.is_ready else "did not start"
                has_no_python = not host.is_ready and "cannot start" in reason
                advice = f'\nIf it has no Python, add image="python:{_failures.PYTHON_VERSION}".' if has_no_python else ""
                host.failure = JobFailed(f"{host.name} {verb}" + (f": {reason}" if reason else "") + advice)
            host.is_usable, host.has_ended = False, True
            calls, host.calls = list(host.calls.values()), {}
            # The calls after those that the interpreters had were only queued.
            for call in calls[: host.job.slots]:
                call.losses += 1
            for call in reversed(calls):
                if call.losses < _LOSSES_MAX:
                    self._enqueue(call, is_first=True)
            self.changed.set()
        text = f"a call has lost {_LOSSES_MAX} machines, so it is not repeated again. The last time, {host.failure}"
        _fail([call.future for call in calls if call.losses >= _LOSSES_MAX], JobFailed(text, "machines_lost"))


def _begin(call: _Call) -> bool:
    """Marks a call as running, and returns whether it is still wanted."""
    if call.is_started:
        return not call.future.done()
    call.is_started = True
    return call.future.set_running_or_notify_cancel()


def _fail(futures: list[CallFuture], error: BaseException) -> None:
    for future in futures:
        with suppress(InvalidStateError):
            future.set_exception(error)
