"""Fixtures: one shared cluster, run by the binary in `MATRIXAI_BIN`. The system needs this minor version of Python."""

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
        patch.setenv("XDG_CONFIG_HOME", str(Path(home, "config")))
        patch.delenv("MATRIXAI_TLS_CA", raising=False)
        yield Live(Path(home), children)


@pytest.fixture
def cluster(live: Live) -> matrixai.Cluster:
    """A client for the account that owns a machine."""
    return live.cluster("owner")


@pytest.fixture
def environment(live: Live, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Changes to an empty directory, and points the environment variables at the test cluster."""
    monkeypatch.setenv("MATRIXAI_BIN", live.program)
    monkeypatch.setenv("MATRIXAI_CLUSTER", live.address)
    monkeypatch.setenv("MATRIXAI_KEY", str(live.key("owner")))
    monkeypatch.chdir(tmp_path)
