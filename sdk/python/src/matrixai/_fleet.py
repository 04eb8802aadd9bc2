"""The process of `matrixai job fleet`, which starts, renews and ends an executor's jobs within one budget."""

import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import IO, Any

from . import _environment, _options, _parcel, _system
from ._errors import LocalError, Refused, UsageError, of_exit_status
from ._failures import PYTHON_VERSION
from ._options import JobOptions
from ._program import Program, log

_FOLDER = "matrixai-executor"
_RUNTIME_FILES = ("_remote_frames.py", "_remote_supervisor.py", "_remote_interpreter.py")
_CLOSE_TIMEOUT_S = 30.0
_VERIFICATION = "its calls are not tasks that other machines could rerun: use `Cluster.map`"
_REFUSED = {
    **dict.fromkeys(["verify", "tolerance", "verifiers", "require_check"], _VERIFICATION),
    **dict.fromkeys(["wasm", "seed", "fuel"], "it runs Python functions"),
    **dict.fromkeys(["checkpoint", "upload_to"], "it saves no files: return the data as a result"),
    **dict.fromkeys(["after", "files_of"], "it depends on no job: wait for that job first"),
    **dict.fromkeys(["rent_for", "within"], "it keeps machines while it has calls: limit it with budget or time_limit"),
    "total": "its spending limit is `budget`",
    "max_running": "`max_workers` limits its calls",
}


@dataclass(frozen=True)
class FleetJob:
    """The job of one machine. `machine` is None while it waits for a busy one."""

    id: str
    slots: int
    machine: str | None
    is_rented: bool


class Fleet:
    """A running fleet. Only one thread may use it at a time.

    Attributes:
        capacity: The slots of the machines that it could have had at its start.
        time_limit_s: The option `time_limit` in seconds, or 0.
        committed: The MAI that its rentals have cost or still reserve, including fees.
    """

    def __init__(self, child: "subprocess.Popen[str]", stderr: IO[str], has_budget: bool) -> None:
        self._child, self._stderr, self._has_budget = child, stderr, has_budget
        self.committed = Decimal(0)
        ready = self._reply()
        self.capacity: int = ready["slots"]
        self.time_limit_s: int = ready["time_limit_s"]

    def add(self, slots: int, may_rent: bool) -> FleetJob:
        """Starts a job with at most this many slots. Raises `MatrixAIError`, such as "no_machines"."""
        try:
            reply = self._ask({"add": {"slots": slots, "may_rent": may_rent}})
        except Refused as error:
            if error.code == "no_machines" and not self._has_budget:
                error.args = (f'{error}\nWith an argument such as budget="1", the executor rents machines itself.',)
            raise
        if (price := reply["price_per_hour"]) is not None:
            log.warning("The executor rents machine %s at %s MAI an hour.", reply["machine"][:10], price)
        elif reply["machine"] is None:
            log.warning("The executor's job %s waits for a busy machine.", reply["job"][:10])
        return FleetJob(reply["job"], reply["slots"], reply["machine"], price is not None)

    def release(self, job: FleetJob, has_failed: bool) -> None:
        """Ends a job. A machine that has failed is used again only if there is no other."""
        self._ask({"release": {"job": job.id, "has_failed": has_failed}})

    def close(self) -> None:
        """Ends all jobs, and waits for their final cost."""
        # The end of its input would do the same, but a forked process may keep that pipe open.
        _system.request_stop(self._child)
        with suppress(subprocess.TimeoutExpired, ValueError, KeyError):
            lines = self._child.communicate(timeout=_CLOSE_TIMEOUT_S)[0].splitlines() or [""]
            self.committed = Decimal(json.loads(lines[-1])["committed"])

    def _ask(self, request: object) -> Any:
        assert self._child.stdin is not None
        # The reply explains why the program has exited.
        with suppress(OSError):
            print(json.dumps(request), file=self._child.stdin, flush=True)
        return self._reply()

    def _reply(self) -> Any:
        assert self._child.stdout is not None
        line = _system.interruptible(self._child.stdout.readline)
        remarks = self._stderr.read().strip()
        try:
            reply = json.loads(line)
        except ValueError:
            raise LocalError(f"matrixai exited with status {self._child.wait()}: {remarks}") from None
        self.committed = Decimal(reply.get("committed", self.committed))
        if error := reply.get("error"):
            raise of_exit_status(reply.get("status") or self._child.wait(), error["text"], error["code"])
        if remarks:
            log.warning("%s", remarks)
        return reply


@contextmanager
def started(program: Program, python: str, options: JobOptions) -> Iterator[Fleet]:
    """Uploads an executor's files, and yields its fleet. All of its jobs end with the block, or with this process."""
    _check(options)
    with ExitStack() as stack:
        temporary = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="matrixai-")))
        _parcel.copy_runtime(temporary / _FOLDER, _parcel.may_share_packages(python, options), _RUNTIME_FILES)
        options = stack.enter_context(_environment.resolved(options)).copy()
        options["inputs"] = [*_options.listed("inputs", options.get("inputs") or ()), temporary / _FOLDER]
        options["name"] = options.get("name") or "executor"
        options.pop("retries", None)
        command = [python, f"{_FOLDER}/_remote_supervisor.py", PYTHON_VERSION]
        args = ["--output=json", "job", "fleet", *_options.arguments(options), "--", *command]
        # A file cannot fill up as a pipe does while nobody reads it.
        written = stack.enter_context((temporary / "stderr").open("w"))
        stderr = stack.enter_context((temporary / "stderr").open(encoding="utf-8", errors="replace"))
        child = stack.enter_context(program.start(args, secrets=_options.secret_values(options), stderr=written.fileno()))
        fleet = Fleet(child, stderr, options.get("budget") is not None)
        stack.callback(fleet.close)
        yield fleet


def _check(options: JobOptions) -> None:
    for name, value in options.items():
        if name in _REFUSED and value:
            raise UsageError(f"an executor does not take {name}, because {_REFUSED[name]}")
    for volume in _options.listed("volumes", options.get("volumes") or ()):
        if not volume.endswith(":ro"):
            raise UsageError(f'the machines of an executor cannot all write to one volume: use "{volume}:ro"')
    if options.get("budget") is None and (options.get("rent") or options.get("price")):
        raise UsageError("an executor rents machines only with a budget")
