"""The joblib backend "matrixai", which runs the batches of `joblib.Parallel` on an executor."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from joblib import register_parallel_backend
from joblib.parallel import AutoBatchingMixin, ParallelBackendBase

from ._cluster import Cluster
from ._dispatcher import CallFuture
from ._errors import UsageError
from ._executor import WORKERS_MAX, Executor

# The user cannot close this executor, so it must not keep free machines from other jobs for long.
_IDLE_TIMEOUT_S = 10.0


class _Shared:
    """The executor that successive calls of `Parallel` reuse while their settings are equal, as loky's is."""

    lock = threading.Lock()
    settings: object = None
    executor: Executor | None = None


class ClusterBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Takes an `executor`, or else a `cluster` and the arguments of `Cluster.executor`, from `parallel_config`."""

    default_n_jobs = -1
    supports_retrieve_callback = True

    def __init__(
        self,
        nesting_level: int | None = None,
        inner_max_num_threads: int | None = None,
        executor: Executor | None = None,
        cluster: Cluster | None = None,
        **options: Any,
    ) -> None:
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        if executor is not None and (cluster is not None or options):
            raise UsageError("the backend takes either an executor, or a cluster and the options of a new executor")
        self._given, self._cluster, self._options = executor, cluster, options
        self._executor: Executor | None = None
        self._futures: set[CallFuture] = set()

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Resolves a negative number against the available interpreters. With 1, joblib runs the calls itself."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        return max(2, self._executor_for(None)._max_workers + 1 + (n_jobs or -1))

    def configure(self, n_jobs: int = 1, parallel: Any = None, **_: Any) -> int:
        """Starts or reuses the executor."""
        self.parallel = parallel
        if n_jobs != 1:
            self._executor = self._executor_for(min(n_jobs, WORKERS_MAX) if n_jobs > 0 else None)
        return self.effective_n_jobs(n_jobs)

    def submit(self, func: Any, callback: Callable[[CallFuture], None] | None = None) -> CallFuture:
        """Submits a batch. Its calls are passed one by one, so that their large arguments are shared."""
        assert self._executor is not None
        future = self._executor._submit(func.items, "joblib")
        self._futures.add(future)
        future.add_done_callback(self._futures.discard)
        if callback is not None:
            future.add_done_callback(callback)  # type: ignore[arg-type]
        return future

    # This was the method's name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: CallFuture) -> Any:
        """Returns a finished batch's results."""
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Ends the remaining calls after an exception or Ctrl-C. The machines stay."""
        if self._executor is not None:
            self._executor._abandon(self._futures.copy())

    def terminate(self) -> None:
        """Ends one use of `Parallel`. The executor releases its machines when they have been idle for a while."""
        self.reset_batch_stats()

    def _executor_for(self, max_workers: int | None) -> Executor:
        if self._given is not None:
            return self._given
        cluster = self._cluster or Cluster()
        options = {"max_workers": max_workers, **self._options}
        # A budget belongs to one backend, and is not renewed when its calls differ in `n_jobs`.
        if options.get("budget") is not None:
            self._given = cluster.executor(**options)
            return self._given
        options.setdefault("idle_timeout", _IDLE_TIMEOUT_S)
        with _Shared.lock:
            settings = (cluster._program, options)
            if _Shared.executor is None or _Shared.executor._dispatcher.is_finished() or _Shared.settings != settings:
                _Shared.executor, _Shared.settings = cluster.executor(**options), settings
            return _Shared.executor


register_parallel_backend("matrixai", ClusterBackend)
