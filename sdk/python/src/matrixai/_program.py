"""Runs the `matrixai` program as a child process, without a shell. No other module starts processes."""

import io
import json
import logging
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any

from . import _system
from ._errors import LocalError, Timeout, UsageError, of_exit_status

log = logging.getLogger("matrixai")

_WAIT_INTERVAL_S = 0.1


def find(named: str | os.PathLike[str] | None) -> str:
    """Returns the program's absolute path, from the argument, else `MATRIXAI_BIN`, else the wheel, else PATH."""
    wanted = os.fspath(named or os.environ.get("MATRIXAI_BIN") or _bundled() or "matrixai")
    found = shutil.which(wanted)
    if found is None:
        advice = "install it, or give its path with MATRIXAI_BIN or Cluster(program=...)"
        raise LocalError(f"cannot find the program {wanted!r}: {advice}", "no_program")
    return os.path.abspath(found)


def _bundled() -> str | None:
    """Returns the path of the program that was installed from the same wheel as this package, if there is one.

    The installer's list of files is used, because the directory of the programs of an inactive environment is not in PATH.
    """
    site = Path(__file__).parents[1]
    for distribution in metadata.distributions(name="matrixai", path=[str(site)]):
        for file in distribution.files or []:
            if file.parts[-2:] == _system.BUNDLED_PROGRAM and (site / file).is_file():
                return os.path.realpath(site / file)
    return None


@dataclass(frozen=True)
class Program:
    """The program's path, and the options that are passed to every subcommand."""

    path: str
    options: tuple[str, ...]

    def ask(
        self,
        *args: str,
        stdin: str = "",
        secrets: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
        remarks: bool = False,
        grace_s: float = 0,
        on_wait: Callable[[], None] | None = None,
    ) -> Any:
        """Runs a subcommand and returns its JSON result. With `remarks`, its standard error is logged.

        After a timeout or Ctrl-C, the program is asked to stop, and is killed after `grace_s` seconds.
        `on_wait` is called ten times a second while the program runs, and excludes `stdin`.
        """
        with self.start(["--output=json", *args], secrets=secrets) as child:
            try:
                if on_wait:
                    stdout, stderr = _wait(child, timeout_s, on_wait)
                else:
                    stdout, stderr = _system.communicate(child, stdin, timeout_s)
            except subprocess.TimeoutExpired:
                raise Timeout(f"`matrixai {' '.join(args[:2])}` did not finish within {timeout_s} s") from None
            finally:
                if grace_s and child.poll() is None:
                    _system.request_stop(child)
                    with suppress(subprocess.TimeoutExpired):
                        child.communicate(timeout=grace_s)
        value = _value(child.returncode, stdout, stderr)
        if remarks and stderr.strip():
            log.warning("%s", stderr.strip())
        return value

    @contextmanager
    def start(
        self, args: Sequence[str], *, secrets: Mapping[str, str] | None = None, stderr: int = subprocess.PIPE
    ) -> Iterator["subprocess.Popen[str]"]:
        """Starts a child process that is killed when the `with` block ends."""
        try:
            child = subprocess.Popen(
                [self.path, *self.options, *args],
                # Do not inherit standard input, because the program could forward it to a task.
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                env={**os.environ, **(secrets or {})},
                encoding="utf-8",
                errors="replace",
                # Only Python receives Ctrl-C, because it knows what must be finished or undone.
                **_system.DETACHED,
            )
        except ValueError as error:
            raise UsageError(f"an argument or a secret cannot be passed to a program: {error}") from None
        except OSError as error:
            raise LocalError(f"cannot start {self.path}: {error.strerror}") from error
        with child:
            assert isinstance(child.stdin, io.TextIOWrapper)
            try:
                # Windows would otherwise turn each line feed into CRLF.
                child.stdin.reconfigure(newline="\n")
                yield child
            finally:
                child.kill()
                child.wait()
                # Unsent input fails with EPIPE, or with EINVAL on Windows.
                with suppress(OSError):
                    child.stdin.close()


def _wait(child: "subprocess.Popen[str]", timeout_s: float | None, on_wait: Callable[[], None]) -> tuple[str, str]:
    """Works like `communicate`, and calls `on_wait` meanwhile."""
    started = time.monotonic()
    while True:
        try:
            return child.communicate(timeout=_WAIT_INTERVAL_S)
        except subprocess.TimeoutExpired:
            if timeout_s is not None and time.monotonic() - started >= timeout_s:
                raise
        on_wait()


def _value(status: int, stdout: str, stderr: str) -> Any:
    """Returns the JSON value on the last line of output, or raises the error that it describes."""
    try:
        # Avoid `splitlines`, because JSON strings may contain an unescaped U+2028.
        value = json.loads(stdout.rstrip("\n").rpartition("\n")[2])
    except ValueError:
        raise LocalError(f"matrixai exited with status {status} without a result: {stderr.strip()}") from None
    if status == 0:
        return value
    # An interrupted list has the error as its last element.
    last = value[-1] if isinstance(value, list) and value else value
    error = last.get("error", {}) if isinstance(last, dict) else {}
    raise of_exit_status(status, error.get("text", stderr.strip()), error.get("code"))
