"""One cluster for all tests, of the program in `MATRIXAI_BIN`. The system must have Python of this minor version."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from live import Live

import matrixai


@pytest.fixture(scope="session")
def live() -> Iterator[Live]:
    with tempfile.TemporaryDirectory() as home, pytest.MonkeyPatch.context() as patch, ExitStack() as children:
        patch.setenv("XDG_CACHE_HOME", str(Path(home, "cache")))
        patch.delenv("MATRIXAI_TLS_CA", raising=False)
        yield Live(Path(home), children)


@pytest.fixture
def cluster(live: Live) -> matrixai.Cluster:
    """As the account that owns a machine."""
    return live.cluster("owner")


@pytest.fixture
def environment(live: Live, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """An empty folder, and variables that name the same."""
    monkeypatch.setenv("MATRIXAI_BIN", live.program)
    monkeypatch.setenv("MATRIXAI_CLUSTER", live.address)
    monkeypatch.setenv("MATRIXAI_KEY", str(live.key("owner")))
    monkeypatch.chdir(tmp_path)
