"""Fixtures for the tests of other platforms, which `.ci/platforms` runs.

`MATRIXAI_BIN` names the Linux program. The tests of a platform are skipped unless `MATRIXAI_WINDOWS_BIN` or
`MATRIXAI_ARM_BIN` names its program. Windows needs the variables that `wine.sh` exports.
"""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from network import Network
from programs import Program


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--platform", choices=["windows", "arm"], help="run only the tests of this platform")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselects the tests that name the other platform as a fixture or as a parameter."""
    if chosen := config.getoption("platform"):
        other = "arm" if chosen == "windows" else "windows"
        items[:] = [item for item in items if other not in getattr(item, "fixturenames", []) + re.split(r"[][-]", item.name)]


def named(variable: str) -> str:
    if variable not in os.environ:
        pytest.skip(f"{variable} is not set")
    return os.path.abspath(os.environ[variable])


def home(tmp_path: Path, name: str) -> Path:
    (tmp_path / name).mkdir()
    return tmp_path / name


@pytest.fixture(scope="session")
def wine() -> Iterator[None]:
    """Keeps Wine's own processes running. A program that started them would pass its pipes on to them."""
    named("MATRIXAI_WINDOWS_BIN")
    assert "WINEPREFIX" in os.environ, "run `. deploy/platforms/wine.sh DIRECTORY` first"
    for command in (["wineserver", "--persistent"], ["wine", "cmd", "/c", "exit"]):
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)
    yield
    subprocess.run(["wineserver", "--kill"], check=False)


@pytest.fixture
def linux(tmp_path: Path) -> Program:
    return Program([os.path.abspath(os.environ["MATRIXAI_BIN"])], home(tmp_path, "linux"))


@pytest.fixture
def windows(wine: None, tmp_path: Path) -> Program:
    """The Windows program under Wine. Its directory has a space and a non-ASCII letter, as many users' have."""
    return Program(["wine", named("MATRIXAI_WINDOWS_BIN")], home(tmp_path, "Windows üser"), is_windows=True)


@pytest.fixture
def arm(tmp_path: Path) -> Program:
    """The program for Arm Linux under QEMU."""
    emulator = ["qemu-aarch64", "-cpu", "max", "-L", "/usr/aarch64-linux-gnu"]
    return Program([*emulator, named("MATRIXAI_ARM_BIN")], home(tmp_path, "arm"))


@pytest.fixture
def start_network(linux: Program) -> Iterator[Callable[..., Network]]:
    """Starts a network. Arguments are the coordinator's, and keywords such as `stake="1"` are for `cluster init`."""
    with ExitStack() as children:
        yield lambda *options, **rules: Network(linux, children, rules, list(options))


@pytest.fixture
def network(start_network: Callable[..., Network]) -> Network:
    """A network without workers."""
    return start_network()
