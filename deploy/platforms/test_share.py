"""`matrixai share` on Windows, from the command on the web page to the removal.

Wine has neither `curl.exe` nor a working `certutil`, so the tests perform those two steps of the command themselves.
"""

import hashlib
import html
import json
import os
import re
import shutil
import signal
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest
from network import Network, until
from programs import DEADLINE_S, Program

BUNDLED = "matrixai-x86_64-windows.exe"
RUN_KEY = r"HKCU\Software\Microsoft\Windows\CurrentVersion\Run"
APPROVED_KEY = r"HKCU\Software\Microsoft\Windows\CurrentVersion\Explorer\StartupApproved\Run"
NAME = "matrixai-share"


class Computer:
    """A Windows user's installation, and the processes that run from it."""

    def __init__(self, windows: Program) -> None:
        self.windows = windows
        self.directory = windows.home / "data" / NAME
        self.installed = replace(windows, command=["wine", windows.path(self.directory / "matrixai.exe")])
        self.errors = windows.home / "errors.log"

    def attempt(self, program: Program, *args: str) -> tuple[int, str]:
        """Returns the exit code and the output, which ends only if no background process keeps its pipe open."""
        # Wine passes the Unix standard error on to every process, so that cannot be a pipe.
        with self.errors.open("wb") as errors:
            child = program.start(*args, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors)
        output = child.communicate(timeout=DEADLINE_S)[0].decode()
        return child.returncode, output

    def text(self, *args: str, program: Program | None = None) -> str:
        code, output = self.attempt(program or self.installed, *args)
        assert code == 0, self.errors.read_text(errors="replace")
        return output

    def json(self, *args: str, program: Program | None = None) -> Any:
        return json.loads(self.text("--output=json", *args, program=program))

    def pids(self, argument: str = "") -> list[int]:
        """Returns the Unix ids of this installation's processes that have the argument."""
        found, directory = [], self.windows.path(self.directory).encode()
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                words = (process / "cmdline").read_bytes().split(b"\0")
                if words[0].startswith(directory) and argument.encode() in words:
                    found.append(int(process.name))
        return found

    def worker(self) -> int:
        (pid,) = self.pids("--exit-with-parent")
        return pid

    def wait_for_new_worker(self, start: Callable[[], object]) -> None:
        ready = self.directory / "worker" / "ready.json"
        ready.unlink()
        start()
        until("a new worker is ready", ready.exists)

    def registry(self, *args: str) -> int:
        return subprocess.run(["wine", "reg", *args], capture_output=True, check=False, timeout=DEADLINE_S).returncode

    def starts_at_logon(self) -> bool:
        return self.registry("query", RUN_KEY, "/v", NAME) == 0

    def log_on(self) -> None:
        """Has Wine run the commands of the `Run` key, without the variables of the shell that installed them."""
        with self.errors.open("wb") as errors:
            subprocess.run(["wineboot"], stdin=subprocess.DEVNULL, stdout=errors, stderr=errors, check=True, timeout=DEADLINE_S)

    def files(self) -> set[str]:
        return {file.name for file in self.directory.iterdir()}


@pytest.fixture
def computer(windows: Program) -> Iterator[Computer]:
    computer = Computer(windows)
    yield computer
    for pid in computer.pids():
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    for key in (RUN_KEY, APPROVED_KEY):
        computer.registry("delete", key, "/v", NAME, "/f")


def sha256(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()


def publish(bundle: Path, linux: Program, windows: Program, build: bytes) -> None:
    """Writes a release bundle. Windows ignores the bytes `build` after the end of a program."""
    bundle.mkdir(exist_ok=True)
    (bundle / BUNDLED).write_bytes(Path(windows.command[-1]).read_bytes() + build)
    (bundle / "SHA256SUMS").write_text(f"{sha256(bundle / BUNDLED)}  {BUNDLED}\n")
    (bundle / "VERSION").write_text(linux.text("--version").split()[1] + "\n")


def is_available(browser: urllib.request.OpenerDirector, address: str) -> bool:
    """Whether a page is served. Hashing a debug build on a busy machine takes longer than the page waits."""
    try:
        browser.open(address, timeout=DEADLINE_S).close()
    except urllib.error.HTTPError as error:
        if error.code != HTTPStatus.SERVICE_UNAVAILABLE:
            raise
        return False
    return True


def download(network: Network, windows: Program) -> tuple[Program, list[str]]:
    """Follows the command on the page up to its last step, and returns the downloaded program and its arguments."""
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    cookie = f"key{network.web.rsplit(':', 1)[1]}={network.run('owner', 'account', 'key')['key']}"
    browser.addheaders = [("User-Agent", "Mozilla/5.0 (Windows NT 10.0; Win64; x64)"), ("Cookie", cookie)]
    file = windows.home / "matrixai.exe"
    url = f"http://{network.web}/download/{BUNDLED}"
    with browser.open(url, timeout=DEADLINE_S) as response, file.open("wb") as saved:
        shutil.copyfileobj(response, saved)
    address = f"http://{network.web}/share?cores=1&region=europe"
    until("the coordinator has hashed its own executable", lambda: is_available(browser, address))
    page = browser.open(address, timeout=DEADLINE_S).read().decode()
    line = html.unescape(page.split('<div class="command"><pre><code>')[1].split("</code>")[0])
    steps = re.fullmatch(r'cd .* "(http.*)" && certutil .* findstr (\w+) && \S+matrixai\.exe (.*) \|\| echo .*', line)
    assert steps, line
    assert (steps[1], steps[2]) == (url, sha256(file))
    return replace(windows, command=["wine", windows.path(file)]), steps[3].split()


def subsystem(program: Path) -> int:
    """Returns 2 for a program that Windows starts without a console, and 3 for one with a console."""
    with program.open("rb") as file:
        header = file.read(4096)
    return header[int.from_bytes(header[0x3C:0x40], "little") + 92]


def first_options(network: Network) -> list[str]:
    return ["share", f"--join={network.address}", f"--owner-account={network.run('buyer', 'account', 'show')['account']}"]


def test_a_computer_is_shared_upgraded_and_removed(
    start_network: Callable[..., Network], linux: Program, windows: Program, computer: Computer
) -> None:
    bundle, config = linux.home / "bundle", linux.home / "coordinator.toml"
    publish(bundle, linux, windows, b"")
    config.write_text(f"[public]\nrelease_bundle = '{bundle}'\n")
    network = start_network(f"--config={config}")
    network.add_account("owner")

    downloaded, args = download(network, windows)
    shared = computer.json(*args, program=downloaded)
    assert (shared["service"], shared["enrolled"], computer.starts_at_logon()) == ("logon", False, True)
    assert [subsystem(computer.directory / name) for name in ("matrixai.exe", "matrixaiw.exe")] == [3, 2]
    assert network.run("owner", "machine", "enrol", "--yes", shared["invitation"])["id"] == shared["machine"]
    first = computer.worker()
    advice = computer.text("share")
    assert all(part in advice for part in ("every logon", "on battery power", "idle for 120 seconds", "dispute")), advice
    assert f'"{computer.installed.command[-1]}" share --remove' in advice
    assert computer.worker() == first, "a command that changes nothing restarts nothing"

    # A new Wine session counts as recent input, so the default settings would pause the worker for two minutes.
    settings = computer.directory / "worker.toml"
    settings.write_text(settings.read_text().replace("pause_while_used_s = 120", "pause_while_used_s = 0"))
    computer.text("share")
    assert computer.worker() != first
    network.measure()

    (supervisor,) = computer.pids("--supervise")
    computer.wait_for_new_worker(lambda: os.kill(computer.worker(), signal.SIGKILL))
    assert "The worker ended with" in (computer.directory / "worker.log").read_text()

    os.kill(supervisor, signal.SIGKILL)
    until("the worker has ended with its supervisor", lambda: not computer.pids())
    computer.wait_for_new_worker(computer.log_on)
    second = computer.worker()
    assert computer.text("share", "--supervise") == "", "a second supervisor gives way"
    assert computer.worker() == second

    publish(bundle, linux, windows, b"the next build")
    downloaded, args = download(network, windows)
    upgraded = computer.json(*args, program=downloaded)
    assert (upgraded["machine"], upgraded["enrolled"]) == (shared["machine"], True)
    assert sha256(computer.directory / "matrixai.exe") == sha256(bundle / BUNDLED)
    assert computer.worker() != second
    assert "pause_while_used_s = 0" in settings.read_text()
    until("the machine is online again", lambda: network.market()[0]["status"] != "offline")
    assert {name for name in computer.files() if name.startswith("matrixai")} == {"matrixai.exe", "matrixaiw.exe"}

    assert computer.json("share", "--remove")["machine"] == shared["machine"]
    assert (computer.files(), computer.starts_at_logon()) == ({"worker"}, False)
    until("no process is left", lambda: not computer.pids())
    assert computer.json("share", "--remove", program=downloaded) == {"removed": False}


def test_the_owner_decides_whether_the_worker_starts_at_logon(network: Network, windows: Program, computer: Computer) -> None:
    assert computer.attempt(windows, "share", "--supervise")[0] == 2
    assert computer.attempt(windows, *first_options(network), "--pause-hours=8-18")[0] == 2
    assert not computer.directory.exists()

    shared = computer.json(*first_options(network), "--no-service", "--pause-hours=08:00-18:00", program=windows)
    assert (shared["service"], computer.starts_at_logon()) == ("none", False)
    assert shared["pause_hours"] == "08:00-18:00"
    advice = computer.text("share")
    assert "does not start at logon" in advice and "no new work during 08:00-18:00" in advice, advice
    assert "no daily pause hours" in computer.text("share", "--pause-hours=")

    computer.registry("add", APPROVED_KEY, "/v", NAME, "/t", "REG_BINARY", "/d", "03" + "00" * 11, "/f")
    assert "enable it in Task Manager" in computer.text(*first_options(network))
    assert computer.starts_at_logon()
    computer.text("share", "--no-service")
    assert not computer.starts_at_logon()

    # A directory in place of a log file makes the deletion fail, as an open file does.
    obstacle = computer.directory / "worker.previous.log"
    obstacle.mkdir()
    assert computer.attempt(windows, "share", "--remove")[0] == 4
    assert "The worker has stopped" in computer.errors.read_text(errors="replace")
    obstacle.rmdir()
    computer.text("share", "--remove", program=windows)
    assert computer.files() == {"worker"}


def test_a_worker_that_cannot_start_is_reported_with_its_log(network: Network, windows: Program, computer: Computer) -> None:
    (computer.directory / "worker" / "lock").mkdir(parents=True)
    assert computer.attempt(windows, *first_options(network))[0] != 0
    assert "the worker has ended; its log" in computer.errors.read_text()
    until("the log has the reason", lambda: "lock" in (computer.directory / "worker.log").read_text())

    (computer.directory / "worker" / "lock").rmdir()
    assert computer.json("share", "--cpu-limit=1")["invitation"]
