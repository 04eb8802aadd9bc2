"""A job that was submitted. It lives in the cluster, and goes on when this process ends."""

import os
import subprocess
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from ._errors import JobFailed, Refused, Timeout, of_exit_status
from ._options import FilePath
from ._program import Program
from ._records import Status, Task, status_of, task_of

# A task that never ends its line must not fill this machine's memory.
_LINE_CHARACTERS_MAX = 1 << 20
_LOG_VERBS = {"both": ["logs"], "stdout": ["job", "output"], "stderr": ["job", "output", "--stderr"]}


@dataclass(frozen=True)
class Job:
    """Comes from `Cluster.submit` or `Cluster.job`. Each method asks the cluster, and may raise `MatrixAIError`."""

    id: str
    _program: Program = field(repr=False, compare=False)

    def status(self) -> Status:
        """Where the job is now."""
        return status_of(self._program.ask("job", "status", self.id))

    def wait(self, timeout: float | None = None, *, check: bool = True) -> Status:
        """Waits until the job has ended, for at most `timeout` seconds.

        Raises:
            Timeout: It has not ended. It goes on.
            JobFailed: It failed or was cancelled, unless `check` is false.
        """
        try:
            self._program.ask("job", "watch", self.id, timeout_s=timeout)
        except Timeout:
            pass  # It may have ended all the same, if the time was shorter than the program takes to start.
        except Refused:
            # A job that has failed is a refusal, too.
            if self.status().is_open:
                raise
        status = self.status()
        if status.is_open:
            raise Timeout(f"job {self.id} is still {status.state} after {timeout} s. {status.reason}".rstrip())
        if check and not status.succeeded:
            advice = " `results(failed=True)` and `logs()` say why." if status.failed else ""
            raise JobFailed(f"job {self.id} is {status.state}. {status.reason}".rstrip() + advice, status.state)
        return status

    def watch(self, interval: float = 1.0) -> Generator[Status, None, None]:
        """Yields the status now, then each other one that is seen every `interval` seconds, and the last at once."""
        status = self.status()
        yield status
        while status.is_open:
            before = status
            with suppress(Timeout):
                self.wait(interval, check=False)
            status = self.status()
            if status != before:
                yield status

    def logs(
        self, task: int | None = None, *, stream: Literal["both", "stdout", "stderr"] = "both"
    ) -> Generator[str, None, None]:
        """Yields lines, without their ends, as tasks write them: one task after the other, until the last has ended.

        With "both" they are what a terminal shows, so the program's remarks on gaps are among them. Bytes that are not
        UTF-8 become U+FFFD, and lines are cut into pieces of 2**20 characters.
        """
        args = [*_LOG_VERBS[stream], self.id, *_only(task)]
        stderr = subprocess.STDOUT if stream == "both" else subprocess.DEVNULL
        with self._program.start([*args, "--follow"], stderr=stderr) as child:
            assert child.stdout is not None
            while line := child.stdout.readline(_LINE_CHARACTERS_MAX):
                yield line.removesuffix("\n")
            exit_status = child.wait()
        if exit_status != 0:
            # Only JSON names the error, and JSON is not live.
            self._program.ask(*args)
            raise of_exit_status(exit_status, f"the output of job {self.id} broke off")

    def results(self, *, failed: bool = False) -> list[Task]:
        """The tasks that have ended so far, or only those that failed, by index. It does not wait."""
        values = self._program.ask("job", "tasks", self.id, *(["--failed"] if failed else []))
        return sorted(map(task_of, values), key=lambda task: task.index)

    def fetch(self, folder: FilePath, task: int | None = None) -> list[Path]:
        """Writes the files that tasks have kept so far, replacing those of the same name, and returns their paths.

        In a job of several tasks each has a folder named by its index. Machines choose the files' names and contents,
        so take a folder of their own.

        Raises:
            Refused: The job keeps no files.
        """
        files = self._program.ask("job", "fetch", self.id, f"--to={os.path.abspath(folder)}", *_only(task))
        return [Path(file["path"]) for file in files]

    def cancel(self) -> None:
        """Ends the job, and the rents that were made for it. Does nothing if it has ended."""
        try:
            self._program.ask("job", "cancel", self.id)
        except Refused as error:
            if error.code != "job_closed":
                raise

    def share(self, account: str, *, end: bool = False) -> None:
        """Lets the account with this id read the private job, but for its secrets; with `end`, no longer."""
        self._program.ask("job", "share", *(["--end"] if end else []), "--", self.id, account)


def _only(task: int | None) -> list[str]:
    return [] if task is None else [f"--task={task}"]
