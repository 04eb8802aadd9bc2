"""Fixtures: one Chromium and one cluster, run by the binary in `MATRIXAI_BIN`, are shared by all tests."""

import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import Browser, sync_playwright

from network import Network
from visitor import Visitor, launch


@pytest.fixture(scope="session")
def network() -> Iterator[Network]:
    with tempfile.TemporaryDirectory() as home, ExitStack() as children:
        # The users that run containers must be able to traverse this directory.
        os.chmod(home, 0o711)
        yield Network(os.environ["MATRIXAI_BIN"], Path(home), children)


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    if shutil.which("chromium") is None:
        pytest.skip("Chromium is not installed")
    with sync_playwright() as playwright, launch(playwright) as browser:
        yield browser


@pytest.fixture
def visit(browser: Browser, tmp_path: Path) -> Iterator[Callable[..., Visitor]]:
    """Opens a URL in a fresh browser profile."""
    visitors: list[Visitor] = []

    def opened(address: str, *, scripts: bool = True) -> Visitor:
        visitors.append(Visitor(browser, tmp_path, scripts=scripts))
        visitors[-1].page.goto(address, wait_until="commit" if address.startswith("file:") else "load")
        return visitors[-1]

    yield opened
    for visitor in visitors:
        visitor.context.close()
    assert [fault for visitor in visitors for fault in visitor.faults] == []
