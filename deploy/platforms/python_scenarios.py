"""Uses the Python package on Windows. `test_python.py` runs each function in a new interpreter under Wine."""

import ctypes
import importlib
import os
import signal
import sys
import threading
from os.path import join
from pathlib import Path
from typing import Any

# The import is dynamic, because the type checker sees this directory without the package.
matrixai: Any = importlib.import_module("matrixai")

PROMPTS = [{"prompt": f"sky {number}", "answer": "zürich"} for number in range(4)]
REWARDS = """
def count_e(completions, answer):
    print("output of the function")
    assert answer[0] == "z\\u00fcrich"
    return ["e" in text for text in completions]
"""
SCRIPT = """
import json, sys
group = json.load(sys.stdin)
assert group["example"]["answer"] == "z\\u00fcrich"
print(json.dumps([int("e" in text) for text in group["completions"]]))
"""


def press_ctrl_c() -> None:
    """Like the console, this calls Python's handler on another thread, which wakes no blocked call."""
    threading.Thread(target=signal.raise_signal, args=[signal.SIGINT]).start()


def jobs(cluster: Any) -> None:
    job = cluster.submit(["sh", "-c", "echo zürich; echo 1 > a:b"], keep=["a:b"])
    job.wait()
    assert list(job.logs()) == ["zürich"]
    (path,) = job.fetch("fetched")
    assert path.read_bytes() == b"1\n" and path.name.startswith("a_b-")
    print("fetched")


def functions(cluster: Any) -> None:
    Path("helpers").mkdir()
    Path("helpers/__init__.py").write_text("")
    Path("helpers/numbers.py").write_text("def double(number):\n    return 2 * number\n")
    sys.path.insert(0, os.getcwd())
    double = importlib.import_module("helpers.numbers").double

    def describe(path: Path) -> list[object]:
        print("printed on", sys.platform)
        return [str(path / "c"), join("a", "b"), double(21)]

    assert cluster.map(describe, [Path("a/b")]) == [["a/b/c", "a/b", 42]]
    with cluster.executor(1) as pool:
        assert pool.submit(describe, Path("x")).result() == ["x/c", "a/b", 42]
        data = bytes(range(256)) * 8_192
        assert pool.submit(bytes, data).result() == data


def workspaces(cluster: Any) -> None:
    with cluster.workspace("box.tar") as box:
        data = bytes(range(256)) * 16_384
        box.write(Path("deep/file"), data)
        assert box.read_bytes("deep/file") == data
        assert box.run("cat; exit 3", input="a\nb\r\n") == matrixai.CommandResult(3, b"a\nb\r\n", b"", truncated=False)

        def interrupt() -> None:
            box.run("until pidof tail; do sleep 0.1; done")
            press_ctrl_c()

        threading.Thread(target=interrupt).start()
        try:
            box.run(["tail", "-f", "/dev/null"])
        except KeyboardInterrupt:
            assert box.run(["pidof", "tail"]).stdout == ""
            print("interrupted")
    assert not box.job.status().is_open


def interruptions(cluster: Any) -> None:
    job = cluster.submit(["sh", "-c", "echo started; exec tail -f /dev/null"])
    lines = job.logs()
    assert next(lines) == "started"
    for blocking in (lambda: next(lines), job.wait):
        # The call never returns, so the test holds whenever the signal arrives. The delay lets it block first.
        timer = threading.Timer(2, press_ctrl_c)
        try:
            timer.start()
            blocking()
        except KeyboardInterrupt:
            print("interrupted")
    job.cancel()


def rewards(cluster: Any) -> None:
    Path("my rewards.py").write_text(REWARDS)
    Path("my script.py").write_text(SCRIPT)
    steps: list[int] = []
    options = {"max_tokens": 24, "steps": 2, "batch": 2, "learning_rate": 0.01, "validation_fraction": 0, "here": True}
    forms = ["regex:e", lambda completions: ["e" in of for of in completions], Path("my rewards.py").absolute(), "my script.py"]
    adapters = set()
    for number, reward in enumerate(forms):
        trained = cluster.train("base", PROMPTS, f"out-{number}", reward=reward, callback=lambda step, _: steps.append(step), **options)
        assert any(step["groups_with_differing_rewards"] for step in trained.details["objective"]["steps"])
        adapters.add((trained.directory / "adapter_model.safetensors").read_bytes())
    assert len(adapters) == 1 and 2 in steps
    print("trained")


if __name__ == "__main__" and sys.platform == "win32":
    # Wine starts its desktop process on first use. Started by `matrixai ssh`, it would keep that program's pipes open.
    ctypes.windll.user32.GetDesktopWindow()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    globals()[sys.argv[1]](matrixai.Cluster())
