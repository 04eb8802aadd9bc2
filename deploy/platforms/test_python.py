"""The Python package in a Windows build of Python, with the Windows program, against a Linux cluster.

The tests are skipped unless `MATRIXAI_WINDOWS_PYTHON` names a `python.exe` with the minor version of the system's `python3`.
"""

import importlib.util
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from conftest import named
from network import Network, until
from programs import Program
from test_files import CHATS, SDK, TINY, busybox_image

Scenario = Callable[[str], list[str]]


@pytest.fixture
def scenario(windows: Program, request: pytest.FixtureRequest) -> Scenario:
    """Runs a function of `python_scenarios.py`, and returns the lines of its output."""
    python = Path(named("MATRIXAI_WINDOWS_PYTHON"))
    network: Network = request.getfixturevalue("network")
    network.add_worker("buyer", None, "--programs=renters")
    until("the machine is online", lambda: [row["status"] != "offline" for row in network.market()] == [True])

    # This is the layout of a wheel in a virtual environment, in which the package finds the program by itself.
    site = windows.home / "venv/Lib/site-packages"
    cloudpickle = importlib.util.find_spec("cloudpickle")
    assert cloudpickle and cloudpickle.origin
    for package in (SDK / "src/matrixai", Path(cloudpickle.origin).parent):
        shutil.copytree(package, site / package.name, ignore=shutil.ignore_patterns("__pycache__"))
    for directory in (site / "matrixai-0.dist-info", windows.home / "venv/Scripts"):
        directory.mkdir()
    (site / "matrixai-0.dist-info/METADATA").write_text("Name: matrixai\nVersion: 0\n")
    (site / "matrixai-0.dist-info/RECORD").write_text("../../Scripts/matrixai.exe,,\n")
    (windows.home / "venv/Scripts/matrixai.exe").symlink_to(windows.command[-1])
    variables = {
        "PYTHONPATH": windows.path(site),
        "WINEPATH": ";".join(map(windows.path, [python.parent, python.parent / "Library/bin"])),
        "MATRIXAI_CLUSTER": network.address,
        "MATRIXAI_KEY": windows.path(network.key("buyer")),
    }
    interpreter = replace(windows, command=["wine", str(python)], variables=variables)
    script = shutil.copy(Path(__file__).with_name("python_scenarios.py"), windows.home)
    return lambda name: interpreter.text(windows.path(Path(script)), name).splitlines()


def test_a_job_is_followed_and_fetched(scenario: Scenario) -> None:
    assert scenario("jobs") == ["fetched"]


def test_functions_with_paths_and_local_modules_run_on_linux(scenario: Scenario) -> None:
    assert scenario("functions") == ["printed on linux"] * 2


def test_a_workspace_carries_bytes_and_ctrl_c_kills_its_command(scenario: Scenario, windows: Program) -> None:
    busybox_image(windows.home / "box.tar")
    assert scenario("workspaces") == ["interrupted"]


def test_ctrl_c_ends_the_calls_that_wait_for_a_job(scenario: Scenario) -> None:
    assert scenario("interruptions") == ["interrupted"] * 2


def test_every_form_of_a_python_reward_trains_the_same_adapter(scenario: Scenario, linux: Program, windows: Program) -> None:
    (windows.home / "chats.jsonl").write_text(CHATS)
    linux.json(*TINY, "--data=chats.jsonl", "--out=base", cwd=windows.home)
    assert scenario("rewards") == ["trained"]
