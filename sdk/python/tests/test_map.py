"""Functions on the cluster's machines."""

import functools
import os
import pickle
import signal
import subprocess
import sys
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from live import DEADLINE_S, Live, until

import matrixai
from matrixai import Cluster


@dataclass
class Point:
    x: int


def scaled(factor: int, point: Point) -> int:
    return factor * point.x


def states(live: Live, name: str) -> list[str]:
    return [job["state"] for job in live.run("owner", "job", "list", "--mine") if job["name"].startswith(f"{name}-")]


@pytest.mark.parametrize("chunk_size", [None, 2, 9])
def test_results_are_in_the_order_of_the_items(cluster: Cluster, chunk_size: int | None) -> None:
    offset = 10
    assert cluster.map(lambda x: x + offset, iter(range(5)), chunk_size=chunk_size) == [10, 11, 12, 13, 14]


def test_no_items_need_no_job(cluster: Cluster) -> None:
    assert cluster.map(str, []) == []


def test_the_functions_own_module_travels(cluster: Cluster) -> None:
    assert cluster.map(functools.partial(scaled, 3), [Point(1), Point(2)]) == [3, 6]


def test_other_modules_come_as_inputs(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "answers.py").write_text("BEST = 42")

    def best(folder: str) -> Any:
        print("what it prints is no part of the result")
        os.chdir(folder)
        return __import__("answers").BEST

    assert cluster.map(best, ["/"], inputs=[tmp_path / "answers.py"]) == [42]


def test_an_exception_comes_with_its_traceback(cluster: Cluster) -> None:
    def inverse(x: int) -> float:
        return 1 / x

    with pytest.raises(matrixai.RemoteError, match=r"(?s)item 3.*in inverse.*division by zero") as caught:
        cluster.map(inverse, [3, 2, 1, 0, 4], chunk_size=2)
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.code, error.type_name, error.index) == ("remote_exception", "ZeroDivisionError", 3)
    assert error.traceback.startswith("Traceback")


def test_an_error_carries_the_results_before_it(cluster: Cluster) -> None:
    # The tasks run one after the other, so the first has ended when the second fails.
    with pytest.raises(matrixai.RemoteError, match="3 of 4 results") as caught:
        cluster.map(lambda x: 4 // x, [4, 2, 1, 0], chunk_size=2, cores=2, no_copies=True)
    assert caught.value.results == {0: 1, 1: 2, 2: 4}


def test_return_exceptions_gives_each_item_its_result_or_error(cluster: Cluster) -> None:
    def risky(x: int) -> object:
        if x == 9:
            os._exit(3)
        return object() if x == 5 else 4 // x

    got = cluster.map(risky, [4, 0, 5, 2, 1, 1, 9], chunk_size=3, return_exceptions=True)
    errors = [matrixai.RemoteError, matrixai.UnsafeResult]
    assert [type(one) if isinstance(one, Exception) else one for one in got] == [
        1,
        *errors,
        2,
        4,
        4,
        matrixai.JobFailed,
    ]
    with pytest.raises(matrixai.JobFailed, match="no Python"):
        cluster.map(str, [1], python="no-such-python", return_exceptions=True)


@pytest.mark.usefixtures("environment")
def test_modules_beside_the_script_travel_and_nothing_else(tmp_path: Path) -> None:
    files = {
        "sums.py": "from tools.scale import Sum, FACTOR\ndef double(x): return Sum(FACTOR * x)",
        "tools/__init__.py": "",
        "tools/scale.py": "import collections as c\nfrom .values import FACTOR\nSum = c.namedtuple('Sum', 'n')",
        "tools/values.py": "FACTOR = 2",
        "lazy.py": "OFFSET = 1",
        "passwords.py": "",
        "main.py": """
import sys, matrixai, passwords, sums
def work(x):
    import lazy
    return sums.double(x + lazy.OFFSET) if x else __import__("passwords")
good, bad = matrixai.Cluster().map(work, [2, 0], chunk_size=2, return_exceptions=True)
print(good, type(good) is sums.Sum, sys.stdin.read(), bad)
""",
    }
    (tmp_path / "tools").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    command = [sys.executable, "main.py"]
    printed = subprocess.check_output(command, input="unread input", text=True, timeout=DEADLINE_S)
    assert printed.startswith("Sum(n=6) True unread input ModuleNotFoundError") and 'inputs=["passwords.py"]' in printed


def test_a_crashed_task_is_reported(cluster: Cluster) -> None:
    with pytest.raises(matrixai.JobFailed, match=r"without a result \(exited, 9\)"):
        cluster.map(os._exit, [9])


def test_an_unpicklable_item_is_reported(cluster: Cluster) -> None:
    with pytest.raises(matrixai.UsageError, match="from 1 on.*lock"):
        cluster.map(str, [1, threading.Lock()])


def test_records_arrive_and_other_objects_need_trust(cluster: Cluster) -> None:
    assert cluster.map(Point, [1]) == [Point(1)]
    with pytest.raises(matrixai.UnsafeResult, match="slice.*trust_results=True"):
        cluster.map(slice, [1])
    assert cluster.map(slice, [1], trust_results=True) == [slice(1)]


def test_a_hostile_machine_runs_nothing_here(cluster: Cluster, tmp_path: Path) -> None:
    class Hostile:
        def __reduce__(self) -> tuple[Any, ...]:
            return os.mkdir, (str(tmp_path / "broken-in"),)

    def forge(outcome: bytes) -> None:
        Path("matrixai-outcome").write_bytes(outcome)
        os._exit(0)

    with pytest.raises(matrixai.UnsafeResult, match="not plain data"):
        cluster.map(forge, [pickle.dumps([Hostile()])])
    assert not (tmp_path / "broken-in").exists()
    with pytest.raises(matrixai.UnsafeResult, match="one result for each item"):
        cluster.map(forge, [pickle.dumps([1, 2])])


def test_a_wrong_python_is_reported_with_a_remedy(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(matrixai.JobFailed, match='no Python, add image="python:3'):
        cluster.map(str, [1], python="no-such-python")
    # This side's version is a mock; the machine's is real.
    monkeypatch.setattr("matrixai._map.PYTHON_VERSION", "3.99")
    with pytest.raises(matrixai.JobFailed, match=r'has Python 3\.\d+,.*image="python:3.99"') as caught:
        cluster.map(str, [1])
    assert caught.value.code == "python_version"


def test_the_right_python_is_found_beside_a_wrong_one(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    mock = tmp_path / "python3.99"
    mock.write_text("#!/bin/sh\necho the mock was started >&2\nexit 7\n")
    mock.chmod(0o755)
    monkeypatch.setattr("matrixai._map.PYTHON_VERSION", "3.99")
    with pytest.raises(matrixai.JobFailed, match="the mock was started"):
        cluster.map(str, [1], inputs=[mock], env={"PATH": "/usr/local/bin:/usr/bin:/bin:."})


def test_a_timeout_cancels_the_job(live: Live, cluster: Cluster) -> None:
    with pytest.raises(matrixai.Timeout):
        cluster.map(str, [1], cores=999, timeout=0.1, name="late")
    assert states(live, "late") == ["cancelled"]


@pytest.mark.usefixtures("environment")
def test_ctrl_c_cancels_the_job(live: Live) -> None:
    script = """
import matrixai, signal, time
signal.signal(signal.SIGINT, signal.default_int_handler)  # Tests in a shell's background inherit that it is ignored.
matrixai.Cluster().map(time.sleep, [600], name="interrupted")
"""
    with subprocess.Popen([sys.executable, "-c", script], stderr=subprocess.PIPE, start_new_session=True) as child:
        try:
            until("the job is there", lambda: states(live, "interrupted"))
            os.killpg(child.pid, signal.SIGINT)
            assert b"KeyboardInterrupt" in child.communicate(timeout=DEADLINE_S)[1]
        finally:
            child.kill()
    assert states(live, "interrupted") == ["cancelled"]
