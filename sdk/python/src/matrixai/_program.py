"""The `matrixai` program as a child process. No other module starts one, and none uses a shell."""

import json
import logging
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from ._errors import LocalError, Timeout, UsageError, of_exit_status

log = logging.getLogger("matrixai")


def find(named: str | os.PathLike[str] | None) -> str:
    """The absolute path of the program: the one named, else `MATRIXAI_BIN`, else `matrixai` in PATH."""
    wanted = os.fspath(named or os.environ.get("MATRIXAI_BIN") or "matrixai")
    found = shutil.which(wanted)
    if found is None:
        advice = "install it, or name it with MATRIXAI_BIN or Cluster(program=...)"
        raise LocalError(f"cannot find the program {wanted!r}: {advice}", "no_program")
    return os.path.abspath(found)


@dataclass(frozen=True)
class Program:
    """The program, and the options that every verb gets."""

    path: str
    options: tuple[str, ...]

    def ask(
        self,
        *args: str,
        stdin: str = "",
        secrets: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
        remarks: bool = False,
    ) -> Any:
        """Runs a verb and returns its JSON value. With `remarks`, what it says beside that is logged."""
        with self.start(["--output=json", *args], secrets=secrets) as child:
            try:
                printed, said = child.communicate(stdin, timeout_s)
            except subprocess.TimeoutExpired:
                raise Timeout(f"`matrixai {' '.join(args[:2])}` has not ended after {timeout_s} s") from None
        value = _value(child.returncode, printed, said)
        if remarks and said.strip():
            log.warning("%s", said.strip())
        return value

    @contextmanager
    def start(
        self, args: Sequence[str], *, secrets: Mapping[str, str] | None = None, stderr: int = subprocess.PIPE
    ) -> Iterator["subprocess.Popen[str]"]:
        """A child that does not outlive the block."""
        try:
            child = subprocess.Popen(
                [self.path, *self.options, *args],
                # Never this process's standard input, which the program could forward to a task.
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                env={**os.environ, **(secrets or {})},
                encoding="utf-8",
                errors="replace",
                # Ctrl-C reaches Python alone, which knows what has to be finished or undone.
                start_new_session=True,
            )
        except ValueError as error:
            raise UsageError(f"an argument or a secret cannot be passed to a program: {error}") from None
        except OSError as error:
            raise LocalError(f"cannot start {self.path}: {error.strerror}") from error
        with child:
            try:
                yield child
            finally:
                child.kill()
                child.wait()


def _value(status: int, printed: str, said: str) -> Any:
    """The JSON value on the last line, or the exception that it stands for."""
    try:
        # Not `splitlines`: strings in JSON may hold U+2028 as it is.
        value = json.loads(printed.rstrip("\n").rpartition("\n")[2])
    except ValueError:
        raise LocalError(f"matrixai ended with status {status} and no answer: {said.strip()}") from None
    if status == 0:
        return value
    # A list that broke off has the error as its last element.
    last = value[-1] if isinstance(value, list) and value else value
    error = last.get("error", {}) if isinstance(last, dict) else {}
    raise of_exit_status(status, error.get("text", said.strip()), error.get("code"))
