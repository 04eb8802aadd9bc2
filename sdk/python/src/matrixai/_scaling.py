"""Adds machines to an executor while calls wait, and releases those that are idle or lost."""

import math
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from ._dispatcher import Dispatcher, Host
from ._errors import JobFailed, LocalError, MatrixAIError
from ._fleet import Fleet
from ._program import log

_TICK_S = 0.25
# A rental costs at least a minute, so a further machine is rented only when calls have waited this long.
_RENT_AFTER_S = 2.0
_RETRY_S = 2.0
# A machine that another executor of this process waits for is released when it has been idle this long.
_YIELD_AFTER_S = 1.0
# The time for which calls wait while the executor has no machine and can get none. It is long once the executor has
# had one, because a worker or a coordinator may be restarting.
_PATIENCE_S = 5.0
_OUTAGE_PATIENCE_S = 300.0
_OUTAGE_CODES = ("no_machines", "unreachable", "unknown")
_FAILED_STARTS_MAX = 3


# The executors of this process, which would otherwise wait for each other's idle machines.
_scalers: "weakref.WeakSet[Scaler]" = weakref.WeakSet()
_scalers_lock = threading.Lock()


@dataclass(eq=False)
class Scaler:
    """The loop of an executor's managing thread, which alone uses the fleet."""

    dispatcher: Dispatcher
    fleet: Fleet
    connect: Callable[[Host], None]
    max_workers: int
    idle_timeout_s: float
    released_blob_bytes: int = 0
    _has_worked: bool = False
    _failed_starts: int = 0
    _retry_at: float = 0.0
    _short_since: float | None = None
    _is_queued: bool = False
    """Whether calls wait for a machine that is busy with other jobs."""

    def run(self) -> None:
        """Returns once the executor is closed and its calls have finished."""
        dispatcher = self.dispatcher
        with _scalers_lock:
            _scalers.add(self)
        try:
            while not dispatcher.is_closing or dispatcher.unfinished:
                dispatcher.changed.wait(_TICK_S)
                dispatcher.changed.clear()
                for host in list(dispatcher.hosts):
                    self._examine(host)
                self._grow()
        except Exception as error:  # noqa: BLE001 - no call may wait for a thread that has ended
            dispatcher.break_down(f"the executor cannot manage its machines any more: {error}", error)
        finally:
            self._is_queued = False
            for host in dispatcher.hosts:
                host.is_usable = False
                host.connection.close()
            for host in dispatcher.hosts:
                host.connection.join()

    def _examine(self, host: Host) -> None:
        with _scalers_lock:
            is_wanted = not host.job.is_rented and any(other._is_queued for other in _scalers if other is not self)
        with self.dispatcher.lock:
            self._has_worked |= host.is_ready
            if host.calls or self.dispatcher.waiting:
                host.idle_since = time.monotonic()
            elif time.monotonic() - host.idle_since > min(self.idle_timeout_s, _YIELD_AFTER_S if is_wanted else math.inf):
                host.is_usable = False
                host.connection.close()
        if not host.is_ready and host.job.machine is not None and time.monotonic() > host.explain_at:
            host.explain_at = math.inf
            log.warning("The executor's %s is starting. An image or packages can take minutes at first.", host.name)
        if host.connection.is_silent() and host.is_usable:
            host.failure = JobFailed(f"{host.name} has stopped answering")
            host.connection.close()
        if host.has_ended:
            self._release(host)

    def _release(self, host: Host) -> None:
        has_failed_to_start = host.failure is not None and not host.is_ready
        # The fleet itself repeats a release that the cluster did not get.
        with suppress(MatrixAIError):
            self.fleet.release(host.job, has_failed_to_start)
        with self.dispatcher.lock:
            self.dispatcher.hosts.remove(host)
            self.released_blob_bytes += host.connection.blob_bytes
        self._failed_starts = self._failed_starts + 1 if has_failed_to_start else 0
        self._retry_at = 0.0
        if host.failure is None:
            return
        if self._failed_starts >= _FAILED_STARTS_MAX and not self.dispatcher.hosts:
            self._failed_starts = 0
            self.dispatcher.fail_waiting(host.failure)
        elif host.is_ready or self.dispatcher.hosts:
            log.warning("The executor continues without one of its machines: %s", host.failure)

    def _grow(self) -> None:
        dispatcher, now = self.dispatcher, time.monotonic()
        with dispatcher.lock:
            placed = [host for host in dispatcher.hosts if host.is_ready or host.job.machine is not None]
            starting = sum(host.job.slots for host in placed if not host.is_ready)
            room = self.max_workers - sum(host.job.slots for host in dispatcher.hosts)
            is_short = len(dispatcher.waiting) > starting and room > 0
            self._is_queued = bool(dispatcher.hosts and dispatcher.waiting) and not placed
            may_rent = not placed or now - dispatcher.waiting_since >= _RENT_AFTER_S
        if not is_short or dispatcher.hosts:
            self._short_since = None
        if not is_short or now < self._retry_at or self._failed_starts >= _FAILED_STARTS_MAX:
            return
        try:
            self.connect(dispatcher.add_host(self.fleet.add(room, may_rent)))
        except LocalError:
            raise
        except MatrixAIError as error:
            self._retry_at = time.monotonic() + _RETRY_S
            if not dispatcher.hosts:
                self._endure(error)

    def _endure(self, error: MatrixAIError) -> None:
        """Lets the calls wait although the executor has no machine, or fails them when that has lasted too long."""
        is_outage = self._has_worked and error.code in _OUTAGE_CODES
        if self._short_since is None:
            self._short_since = time.monotonic()
            if is_outage:
                log.warning("The executor's calls wait for a machine: %s", error)
        if time.monotonic() - self._short_since > (_OUTAGE_PATIENCE_S if is_outage else _PATIENCE_S):
            self._short_since, self._retry_at = None, 0.0
            self.dispatcher.fail_waiting(error)
