"""`Cluster.executor` on a real cluster: calls, their data and output, and how they fail."""

import importlib
import json
import os
import shutil
import signal
import sys
import threading
import time
import traceback
import warnings
from collections.abc import Iterator
from concurrent import futures
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy
import pytest
from live import DEADLINE_S, Live, until

import matrixai
from matrixai import _remote_supervisor

MODEL: str | None = None


class Overdrawn(Exception):
    def __init__(self, account: str, amount: int) -> None:
        super().__init__(f"{account} lacks {amount}")
        self.amount = amount


@dataclass
class Point:
    x: int


@pytest.fixture(scope="module")
def shared(live: Live, packages: str) -> Iterator[matrixai.Executor]:
    """One interpreter, which leaves the machine's other core to the tests that need their own executor."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [*sys.path, packages])
        pool = live.cluster("owner").executor(1, env={"COLOUR": "blue"}, secrets={"TOKEN": "s3cret"})
    yield pool
    pool.terminate_workers()


def call(pool: matrixai.Executor, function: Any, *args: Any) -> Any:
    return pool.submit(function, *args).result(DEADLINE_S)


def wait_for(path: Path) -> None:
    """Blocks a call until the test creates a file. The machines are on this computer."""
    while not path.exists():
        time.sleep(0.01)


def test_calls_share_a_warm_interpreter_with_the_jobs_options(shared: matrixai.Executor) -> None:
    assert len({future.result(DEADLINE_S) for future in [shared.submit(os.getpid) for _ in range(500)]}) == 1
    names = ("COLOUR", "TOKEN", "OMP_NUM_THREADS", "MATRIXAI_JOB")
    assert call(shared, lambda: [os.environ[name] for name in names]) == ["blue", "s3cret", "1", *shared.status().jobs]
    assert call(shared, lambda point: Point(point.x + 1), Point(1)) == Point(2)
    for options in ({}, {"chunksize": 7}, {"buffersize": 2}):
        assert list(shared.map(pow, range(30), [2] * 99, **options)) == [x * x for x in range(30)]


def test_an_exception_keeps_its_type_and_shows_its_source(shared: matrixai.Executor) -> None:
    def withdraw() -> None:
        raise Overdrawn("ann", 5)

    error = shared.submit(withdraw).exception(DEADLINE_S)
    assert type(error) is Overdrawn and (error.args, error.amount) == (("ann lacks 5",), 5)
    assert 'raise Overdrawn("ann", 5)' in str(error.__cause__)
    assert type(shared.submit(sys.exit, 3).exception(DEADLINE_S)) is matrixai.RemoteError
    assert type(shared.submit(object).exception(DEADLINE_S)) is matrixai.UnsafeResult
    assert type(shared.submit(id, threading.Lock()).exception(0)) is matrixai.UsageError


def test_a_crash_fails_only_its_own_call(shared: matrixai.Executor) -> None:
    calls: list[Any] = [shared.submit(os._exit, 7), shared.submit(abs, -1)]
    with pytest.raises(matrixai.JobFailed, match="exited with status 7"):
        calls[0].result(DEADLINE_S)
    assert calls[1].result(DEADLINE_S) == 1


def test_output_and_warnings_arrive_before_the_call_ends(
    shared: matrixai.Executor, capsys: pytest.CaptureFixture[str], mailbox: Path
) -> None:
    def talk() -> None:
        warnings.warn("too warm", RuntimeWarning, stacklevel=1)
        os.system("echo from a child")
        print("é\x1b[2J")
        wait_for(mailbox / "seen")

    def have_arrived() -> bool:
        printed.append(capsys.readouterr().out)
        return "é" in "".join(printed) and bool(issued)

    printed: list[str] = []
    with warnings.catch_warnings(record=True) as issued:
        warnings.simplefilter("always")
        future = shared.submit(talk)
        until("both have arrived", have_arrived)
    (mailbox / "seen").touch()
    future.result(DEADLINE_S)
    assert [(one.category, str(one.message)) for one in issued] == [(RuntimeWarning, "too warm")]
    assert "".join(printed).startswith("from a child\né") and "\x1b" not in "".join(printed)


def test_a_large_argument_travels_once_unless_it_changes(shared: matrixai.Executor) -> None:
    def spoil(nested: Any, index: int) -> float:
        nested["weights"][index] += 1
        return float(nested["weights"].sum())

    weights, words = numpy.zeros(1 << 17), [str(number) for number in range(30_000)]
    before = shared.status().shared_bytes
    assert list(shared.map(spoil, [{"weights": weights}] * 50, range(50))) == [1] * 50
    assert call(shared, lambda: weights.size) == weights.size
    assert shared.status().shared_bytes - before == weights.nbytes
    first: Any = shared.submit(numpy.sum, weights)
    weights[70_001] = 5
    assert (call(shared, numpy.sum, weights), first.result()) == (5, 0)
    assert call(shared, list.__getitem__, words, 0) == "0"
    before = shared.status().shared_bytes
    assert call(shared, lambda index, items: items[index], 29_999, words) == "29999"
    assert shared.status().shared_bytes == before


def test_a_write_that_cannot_reach_a_mapped_file_fails(shared: matrixai.Executor, tmp_path: Path) -> None:
    for size in (4, 100_000):
        mapped = numpy.memmap(tmp_path / str(size), float, "w+", shape=size)
        assert call(shared, lambda array: float(array.sum()), mapped[::2]) == 0
        with pytest.raises(ValueError, match="read-only"):
            call(shared, lambda array: array.fill(1), mapped)


def test_a_call_may_close_its_output_and_start_interpreters(shared: matrixai.Executor) -> None:
    call(shared, lambda: sys.stdout.close())
    call(shared, print, "open again")
    assert call(shared, lambda: os.system(f"{sys.executable} -c 'import numpy'")) == 0


def test_a_local_module_is_sent_to_a_running_interpreter(
    shared: matrixai.Executor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert call(shared, abs, -1) == 1
    (tmp_path / "late_helper.py").write_text("def double(x):\n    return 2 * x\n")
    monkeypatch.syspath_prepend(tmp_path)
    helper = importlib.import_module("late_helper")
    assert call(shared, lambda: helper.double(4)) == 8


def test_ctrl_c_keeps_the_results_and_ends_the_calls(shared: matrixai.Executor, mailbox: Path) -> None:
    def work(item: int) -> int:
        if item == 2:
            (mailbox / "started").touch()
            wait_for(mailbox / "never")
        return item * 10

    def interrupt() -> None:
        until("the third call has started", (mailbox / "started").exists)
        main = threading.main_thread().ident or 0
        until("the iterator waits", lambda: "in result" in "".join(traceback.format_stack(sys._current_frames()[main])))
        signal.pthread_kill(main, signal.SIGINT)

    results = shared.map(work, range(5))
    assert [next(results), next(results)] == [0, 10]
    # Tests in a shell's background inherit that the signal is ignored.
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=interrupt).start()
    with pytest.raises(KeyboardInterrupt) as raised:
        list(results)
    signal.signal(signal.SIGINT, handler)
    assert vars(raised.value)["results"] == {0: 0, 1: 10}
    assert call(shared, abs, -1) == 1


def test_the_initializer_sets_globals_and_limits_apply_to_each_call(cluster: matrixai.Cluster, mailbox: Path) -> None:
    class Settings:
        name = ""

    def load(name: str) -> None:
        global MODEL
        MODEL = Settings.name = name

    def fail_once() -> Any:
        if not (mailbox / "tried").exists():
            (mailbox / "tried").touch()
            raise OSError
        return MODEL

    with cluster.executor(1, initializer=load, initargs=["large"], time_limit="2s", retries=1, trust_results=True) as pool:
        assert type(pool.submit(json.loads, "{").exception(DEADLINE_S)) is json.JSONDecodeError
        assert call(pool, fail_once) == "large"
        with pytest.raises(matrixai.Timeout):
            call(pool, wait_for, mailbox / "never")
        assert call(pool, lambda: (MODEL, Settings.name)) == ("large", "large")


def test_a_failed_initializer_breaks_the_executor(cluster: matrixai.Cluster) -> None:
    with cluster.executor(1, initializer=int, initargs=["x"]) as pool:
        with pytest.raises(futures.BrokenExecutor) as raised:
            call(pool, abs, 1)
        assert type(raised.value.__cause__) is ValueError
        with pytest.raises(futures.BrokenExecutor):
            pool.submit(abs, 1)


def test_an_idle_executor_gives_way_to_another_of_its_process(cluster: matrixai.Cluster) -> None:
    with cluster.executor(idle_timeout=3600) as first, cluster.executor(1, cores=2) as second:
        assert (call(first, abs, -1), call(second, abs, -2)) == (1, 2)
        assert first.status().jobs == ()


def test_a_machine_without_python_is_explained(cluster: matrixai.Cluster) -> None:
    with cluster.executor(1, python="python0") as pool, pytest.raises(matrixai.JobFailed, match='image="python:3'):
        call(pool, abs, 1)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"verify": True}, "use `Cluster.map`"),
        ({"volumes": ["data:/data"]}, "data:/data:ro"),
        ({"rent": 2}, "only with a budget"),
        ({"where": "cores >"}, "query|expected"),
        ({"colour": 1}, "no option"),
    ],
)
def test_unsuitable_options_are_refused_at_once(cluster: matrixai.Cluster, options: Any, text: str) -> None:
    with pytest.raises(matrixai.MatrixAIError, match=text):
        cluster.executor(**options)


def test_a_machine_uses_the_callers_packages_only_if_it_has_the_same_directory(
    cluster: matrixai.Cluster, mailbox: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = mailbox / "site-packages"
    installed.mkdir()
    (installed / "only_here.py").write_text("ANSWER = 42")
    monkeypatch.syspath_prepend(installed)
    source = "__import__('only_here').ANSWER"
    assert cluster.map(lambda text: eval(text), [source]) == [42]
    with cluster.executor(1) as pool:
        installed.rename(mailbox / "moved")
        shutil.copytree(mailbox / "moved", installed)
        with pytest.raises(ModuleNotFoundError) as raised:
            call(pool, lambda: eval(source))
    assert 'environment="current"' in str(raised.value.__cause__)


def test_each_slot_gets_its_share_of_the_gpus() -> None:
    def shares(gpus: str, slots: int) -> list[str]:
        return ["".join(_remote_supervisor.share(list(gpus), index, slots)) for index in range(slots)]

    assert [shares("0123", 2), shares("45", 2), shares("01", 4)] == [["01", "23"], ["4", "5"], ["0", "0", "1", "1"]]
