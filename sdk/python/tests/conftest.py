"""Fixtures: one shared cluster, run by the binary in `MATRIXAI_BIN`. The system needs this minor version of Python."""

import json
import os
import shutil
import sysconfig
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from live import COLOURS, Live, until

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


@pytest.fixture
def mailbox() -> Iterator[Path]:
    """A directory that the tasks of a machine's owner can use too. Under root, they run as the user `nobody`."""
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o777)
        yield Path(directory)


@pytest.fixture(scope="session")
def packages() -> Iterator[str]:
    """This interpreter's installed packages, in a directory that those tasks can read."""

    def link(source: str, target: str) -> None:
        try:
            os.link(source, target)
        except OSError:
            shutil.copy2(source, target)

    installed = sysconfig.get_path("purelib")
    if os.geteuid() != 0:
        yield installed
        return
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        # The package under test may be another copy than the installed one.
        ignore = shutil.ignore_patterns("matrixai")
        yield shutil.copytree(installed, f"{directory}/site-packages", ignore=ignore, copy_function=link)


@pytest.fixture(scope="session")
def model(live: Live) -> Path:
    """A chat model that has learnt the answers in `COLOURS`."""
    chats = [json.dumps({"prompt": prompt, "completion": answer}) for prompt, answer in COLOURS.items()]
    (live.home / "chats.jsonl").write_text("\n".join(chats))
    size = ["--layers=2", "--width=32", "--vocabulary=257", "--sequence=96", "--steps=200", "--batch=2"]
    live.run("buyer", "train", "--here", "--threads=1", "--data=chats.jsonl", "--out=colours", *size)
    return live.home / "colours"


@pytest.fixture(scope="module")
def buyer(live: Live) -> Iterator[matrixai.Cluster]:
    """An account without machines, on a market with the offers of two owners."""
    live.measure()
    offers = {
        account: live.run(account, "offer", "make", machine, "--price=0.6")["id"]
        for account, machine in live.machines.items()
    }
    yield live.cluster("buyer")
    until("the rentals have ended", lambda: live.run("buyer", "order", "list") == {"orders": [], "agreements": []})
    for account, offer in offers.items():
        live.run(account, "offer", "withdraw", offer)
