"""A handle to a submitted job. The job runs in the cluster and continues after this process exits."""

import functools
import subprocess
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from ._errors import JobFailed, Refused, Timeout, of_exit_status
from ._options import FilePath, local_path
from ._program import Program
from ._records import Status, Task, status_of, task_of
from ._system import interruptible

# Limit the line length, so that a task that never prints a newline cannot exhaust this computer's memory.
_LINE_CHARACTERS_MAX = 1 << 20
_LOG_SUBCOMMANDS = {"both": ["logs"], "stdout": ["job", "output"], "stderr": ["job", "output", "--stderr"]}


@dataclass(frozen=True)
class Job:
    """A job from `Cluster.submit` or `Cluster.job`. Each method calls the cluster and may raise `MatrixAIError`."""

    id: str
    _program: Program = field(repr=False, compare=False)
    _requires_check: bool = field(default=False, repr=False, compare=False)

    def status(self) -> Status:
        """Returns the job's current status."""
        return status_of(self._program.ask("job", "status", self.id))

    def wait(self, timeout: float | None = None, *, check: bool = True) -> Status:
        """Waits until the job has ended, for at most `timeout` seconds.

        Raises:
            Timeout: The job has not finished yet. It keeps running.
            JobFailed: `check` is true, and the job failed or was cancelled, or it was submitted with `require_check`
                and has not been fully checked ("unchecked").
        """
        try:
            self._program.ask("job", "watch", self.id, timeout_s=timeout)
        except Timeout:
            pass  # The job may have finished anyway, if the timeout was shorter than the program's start-up time.
        except Refused:
            # `job watch` also reports a failed job as a refusal.
            if self.status().is_open:
                raise
        status = self.status()
        if status.is_open:
            raise Timeout(f"job {self.id} is still {status.state} after {timeout} s. {status.reason}".rstrip())
        if check and not status.succeeded:
            advice = " See `results(failed=True)` and `logs()` for the cause." if status.failed else ""
            raise JobFailed(f"job {self.id} is {status.state}. {status.reason}".rstrip() + advice, status.state)
        if check and self._requires_check:
            ensure_checked(status)
        return status

    def watch(self, interval: float = 1.0) -> Generator[Status, None, None]:
        """Yields the current status, then each change seen by polling every `interval` seconds, until the job ends."""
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
        """Yields output lines, without line endings, as the tasks write them, one task after another until all end.

        With "both", the lines are what a terminal would show, including the program's notes about missing output.
        Invalid UTF-8 becomes U+FFFD, and long lines are split into pieces of 2**20 characters.
        """
        args = [*_LOG_SUBCOMMANDS[stream], self.id, *_only(task)]
        stderr = subprocess.STDOUT if stream == "both" else subprocess.DEVNULL
        with self._program.start([*args, "--follow"], stderr=stderr) as child:
            assert child.stdout is not None
            read_line = functools.partial(child.stdout.readline, _LINE_CHARACTERS_MAX)
            while line := interruptible(read_line):
                yield line.removesuffix("\n")
            exit_status = child.wait()
        if exit_status != 0:
            # Only the JSON output has an error code, and it cannot be streamed, so repeat the command with JSON.
            self._program.ask(*args)
            raise of_exit_status(exit_status, f"the output of job {self.id} was interrupted")

    def results(self, *, failed: bool = False) -> list[Task]:
        """Returns the finished tasks, or only the failed ones, sorted by index. It does not wait for running tasks."""
        values = self._program.ask("job", "tasks", self.id, *(["--failed"] if failed else []))
        return sorted(map(task_of, values), key=lambda task: task.index)

    def fetch(self, folder: FilePath, task: int | None = None) -> list[Path]:
        """Downloads the output files saved so far, overwriting files of the same name, and returns their paths.

        In a job with several tasks, each task gets a subdirectory named after its index. The machines choose the
        names and contents of the files, so use a dedicated directory.

        Raises:
            Refused: The job saves no output files.
        """
        files = self._program.ask("job", "fetch", self.id, f"--to={local_path(folder)}", *_only(task))
        return [Path(file["path"]) for file in files]

    def cancel(self) -> None:
        """Cancels the job and ends the rentals that were made for it. It does nothing if the job has finished."""
        try:
            self._program.ask("job", "cancel", self.id)
        except Refused as error:
            if error.code != "job_closed":
                raise

    def delete(self) -> None:
        """Deletes the inputs, outputs, logs and checkpoints of a job that has ended, as soon as no dispute needs them.

        Raises:
            Refused: The job has not ended ("job_open").
        """
        if self.status().is_open:
            raise Refused(f"job {self.id} has not ended: cancel it first", "job_open")
        self._program.ask("job", "delete", "--yes", self.id)

    def renew_urls(self) -> None:
        """Gives the job new presigned URLs for its buckets. `wait` does so by itself while it runs."""
        self._program.ask("job", "renew-urls", self.id)

    def grant(self) -> int:
        """Gives an encrypted job's key to its trusted owners' new machines, and returns their number."""
        return int(self._program.ask("job", "grant", self.id)["machines"])

    def share(self, account: str, *, end: bool = False) -> None:
        """Lets an account read this private job, except for its secrets. With `end`, it revokes that access."""
        self._program.ask("job", "share", *(["--end"] if end else []), "--", self.id, account)


def ensure_checked(status: Status) -> None:
    """Raises `JobFailed` unless other machines have rerun every sampled task of a job that has succeeded."""
    reruns = status.reruns
    if reruns is None or reruns.sampled == 0:
        reason = "no task was rerun"
    elif reruns.unchecked:
        reason = f"no machine could rerun {reruns.unchecked} of {reruns.sampled} sampled tasks"
    else:
        return
    raise JobFailed(f"the results of job {status.id} are not verified, because {reason}", "unchecked")


def _only(task: int | None) -> list[str]:
    return [] if task is None else [f"--task={task}"]
