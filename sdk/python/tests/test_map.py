"""Functions on the cluster's machines."""

import functools
import json
import os
import pickle
import signal
import subprocess
import sys
import threading
import warnings
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from live import DEADLINE_S, Live, until

import matrixai
from matrixai import Cluster, _remote
from matrixai._follow import Stream
from matrixai._progress import Progress


@dataclass
class Point:
    x: int


def scaled(factor: int, point: Point) -> int:
    return factor * point.x


@pytest.fixture
def notebook(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replaces IPython with a mock of a notebook's kernel, and returns the texts that it has displayed."""
    shown = []

    def display(content: dict[str, str], **_: bool) -> object:
        shown.append(content["text/plain"])
        return SimpleNamespace(update=display)

    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: SimpleNamespace(kernel=None)))
    monkeypatch.setitem(sys.modules, "IPython.display", SimpleNamespace(display=display))
    return shown


def test_progress_is_throttled_and_ends_with_the_last_count(notebook: list[str]) -> None:
    progress = Progress("calls")
    for done in range(10_001):
        progress.update(done, 10_000)
    progress.close()
    progress.update(0, 1)
    assert len(notebook) < 1_000 and notebook[-1] == "calls: 10,000 of 10,000"


def test_output_may_be_split_anywhere(capsys: pytest.CaptureFixture[str]) -> None:
    report = json.dumps(_remote.warning("take care", FutureWarning, "a.py", 1))
    stream = Stream("stderr")
    data = f"ü\r{_remote.RECORD}{report}\n{_remote.RECORD}Traceback\n\x1b]0;title\x9c\n".encode()
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("always")
        for byte in data:
            stream.feed(bytes([byte]))
    assert [str(one.message) for one in shown] == ["take care"]
    assert capsys.readouterr().err == "ü\r\\x1b]0;title\\x9c\n"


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


def test_an_exception_keeps_the_users_class_and_is_printed_once(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    class Diverged(ArithmeticError):
        pass

    def train(step: int) -> None:
        raise Diverged(step, "loss")

    with pytest.raises(Diverged, match=r'in train\n +raise Diverged\(step, "loss"\)') as caught:
        cluster.map(train, [7])
    assert isinstance(caught.value, matrixai.RemoteError) and caught.value.args == (7, "loss")
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("tasks", [2, 17])
def test_output_and_warnings_are_relayed(cluster: Cluster, capsys: pytest.CaptureFixture[str], tasks: int) -> None:
    def chatty(x: int) -> None:
        sys.stdout.write(f"\x1b[31mitem {x}\x07\n")
        sys.stderr.write("!")
        warnings.warn("take care", FutureWarning)

    with pytest.warns(FutureWarning, match="^take care$"):
        cluster.map(chatty, range(tasks))
    out, err = capsys.readouterr()
    assert (sorted(out.splitlines()), err) == (sorted(rf"item {x}\x07" for x in range(tasks)), "!" * tasks)


def test_a_warning_that_is_an_error_stops_the_job(live: Live, cluster: Cluster) -> None:
    def careless(_: int) -> None:
        warnings.warn("take care", FutureWarning)
        signal.pause()

    with pytest.raises(FutureWarning, match="take care"):
        cluster.map(careless, [1], name="careless")
    assert states(live, "careless") == ["cancelled"]


def test_a_notebook_shows_progress(cluster: Cluster, notebook: list[str]) -> None:
    cluster.map(str, range(5), chunk_size=2, name="five")
    assert "five: 0 of 5" in notebook and notebook[-1] == "five: 5 of 5"


def test_an_argument_of_submit_is_refused_with_a_remedy(cluster: Cluster) -> None:
    arguments: dict[str, Any] = {"keep": ["o.txt"]}
    with pytest.raises(matrixai.UsageError, match="map has no option keep: let the function return"):
        cluster.map(str, [1], **arguments)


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
    codes = [one.code if isinstance(one, matrixai.MatrixAIError) else one for one in got]
    assert codes == [1, "remote_exception", "unsafe_result", 2, 4, 4, "failed"]
    assert isinstance(got[1], ZeroDivisionError)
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
    monkeypatch.setattr("matrixai._failures.PYTHON_VERSION", "3.99")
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
    with pytest.raises(matrixai.Timeout, match=r"(?s)was still waiting after 0.1 s.*has been cancelled"):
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


@pytest.mark.usefixtures("environment")
def test_output_appears_while_tasks_run_and_ctrl_c_keeps_the_finished_results(live: Live) -> None:
    script = """
import matrixai, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
def work(x):
    if x != 1:
        print(f"item {x} is running\\n", end="")
        signal.pause()
    return "finished"
try:
    matrixai.Cluster().map(work, [0, 1, 2], name="kept")
except KeyboardInterrupt as interrupt:
    print(interrupt.results)
"""
    with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE, text=True) as child:
        watchdog = threading.Timer(DEADLINE_S, child.kill)
        watchdog.start()
        try:
            assert child.stdout is not None
            assert {child.stdout.readline() for _ in range(2)} == {"item 0 is running\n", "item 2 is running\n"}
            [name] = [job["name"] for job in live.run("owner", "job", "list", "--mine") if "kept-" in job["name"]]
            until("one task has finished", lambda: live.cluster("owner").job(name).results())
            child.send_signal(signal.SIGINT)
            assert child.stdout.read() == "{1: 'finished'}\n"
        finally:
            watchdog.cancel()
            child.kill()
    assert states(live, "kept") == ["cancelled"]
