"""Workspaces: containers in which a Python program runs commands, and reads and writes files."""

import errno
import math
import os
import sys
import threading
import time
import weakref
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, TypeAlias, TypedDict, cast

from . import _options, _system
from ._errors import JobFailed, MatrixAIError, Refused, Timeout, UsageError
from ._exec import Connections, invalid_reply
from ._job import Job
from ._options import Duration, FilePath, JobOptions, Money
from ._program import Program, log

RemotePath: TypeAlias = str | bytes | os.PathLike[str]

DATA_BYTES_MAX = 256 << 20
OUTPUT_BYTES_DEFAULT = 10 << 20
START_TIMEOUT_S = 600.0
# The server accepts 16 MiB and 2**20 fields beside the data. Linux allows a program less than that by default.
_WORDS_BYTES_MAX = 8 << 20
_WORDS_MAX = 1 << 19
_TIMEOUT_S_MAX = 365 * 86_400
# The errors of files that have other numbers on Linux, where the machine runs, than on other systems.
_LINUX_ERRORS = {11: errno.EAGAIN, 36: errno.ENAMETOOLONG, 40: errno.ELOOP, 122: errno.EDQUOT}
_PORTABLE_ERROR_MAX = 34


class WorkspaceOptions(TypedDict, total=False):
    """Keyword arguments of `Cluster.workspace`. Each matches the `matrixai rent` option of that name."""

    budget: Money
    """Rents a machine, without asking, and spends at most this. The default is 0, which rents nothing."""
    rent_for: Duration
    """The maximum duration of the rental (`--for` on the command line)."""
    idle: Duration
    """The time after which the workspace ends if this process is gone and nothing works. The default is 5 minutes."""
    name: str
    project: str
    keep: str
    """The directory that is saved for `Job.fetch` and `restore`."""
    restore: str
    """The id or name of an earlier workspace whose kept directory is restored (`--from` on the command line)."""
    inputs: Sequence[FilePath]
    volumes: Sequence[str]
    internet: bool
    secrets: Sequence[str] | Mapping[str, str]
    trust: Sequence[str]
    cores: int
    gpus: float
    gpu_memory: str
    memory: float | str
    disk_gib: float | str
    where: str


@dataclass(frozen=True)
class CommandResult:
    """The result of `Workspace.run`."""

    returncode: int
    """The exit status, or 128 plus the number of the signal that has killed the command."""
    stdout_bytes: bytes
    stderr_bytes: bytes
    truncated: bool
    """Whether an output has exceeded the limit, so that its beginning is missing."""

    @property
    def stdout(self) -> str:
        """The standard output as text, in which invalid UTF-8 becomes U+FFFD."""
        return self.stdout_bytes.decode(errors="replace")

    @property
    def stderr(self) -> str:
        """The standard error as text, in which invalid UTF-8 becomes U+FFFD."""
        return self.stderr_bytes.decode(errors="replace")


class CommandTimeout(Timeout):
    """A command has exceeded its time limit, and has been killed. `result` has its output until then."""

    result: CommandResult


class CommandFailed(JobFailed):
    """A command that was run with `check` has exited with a status other than 0. `result` has its output."""

    result: CommandResult


class Workspace:
    """A running container, from `Cluster.workspace` or `Cluster.connect`. Several threads can use it at once.

    Relative paths start in the task's working directory. All methods may raise these errors:

    - `OSError`, such as `FileNotFoundError`, for a path or a program in the container.
    - `Refused` if the workspace has ended or is closed ("job_closed"), if `user` cannot be used ("unsupported_user"),
      or if the call's `cancel` event is set ("cancelled").
    - `Unreachable` if the connection is lost, in which case the request may or may not have had its effect.

    Attributes:
        job: The workspace's job.
    """

    def __init__(self, job: Job, program: Program, *, is_owned: bool) -> None:
        self.job = job
        self._connections = Connections(program, job.id)
        self._owned_job = job if is_owned else None
        self._closing = threading.RLock()
        self._finalizer = weakref.finalize(self, _finalize, self._connections, self._owned_job, os.getpid())

    def __repr__(self) -> str:
        return f"Workspace({self.job.id!r})"

    def __enter__(self) -> "Workspace":  # noqa: PYI034 (`typing.Self` needs Python 3.11.)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def run(
        self,
        command: str | Sequence[RemotePath],
        *,
        timeout: float | None = None,
        input: str | bytes | None = None,
        cwd: RemotePath | None = None,
        env: Mapping[str, str] | None = None,
        user: str | int | None = None,
        check: bool = False,
        output_limit: int = OUTPUT_BYTES_DEFAULT,
        cancel: threading.Event | None = None,
    ) -> CommandResult:
        """Runs a command, and waits until its own process has exited. Its background processes then keep running.

        The machine kills the command and all of its descendants when the time limit passes, when the call is
        interrupted or cancelled, and when this process dies.

        Args:
            command: A program and its arguments, or a string for `/bin/sh -c`.
            timeout: The time limit in seconds.
            input: The standard input, of at most 256 MiB. By default it is empty.
            cwd: The command's working directory.
            env: Variables to add to the task's environment.
            user: The name or id of the user to run as. Another user than the image's needs an image that runs as root.
            check: Whether an exit status other than 0 raises `CommandFailed`.
            output_limit: The number of bytes that are kept from the end of each output, at most 256 MiB.
            cancel: An event with which another thread can end the call.

        Raises:
            CommandTimeout: The command has exceeded its time limit.
            Timeout: The machine has stayed silent for 60 s after the time limit ("no_response").
        """
        if isinstance(command, bytes | os.PathLike) or not command:
            raise UsageError("a command must be a string for the shell, or a list of a program and its arguments")
        if timeout is not None and not 0 < timeout <= _TIMEOUT_S_MAX:
            raise UsageError("timeout must be a positive number of seconds, and at most a year")
        if any(not name or "=" in name for name in env or {}):
            raise UsageError("the name of a variable must not be empty or contain '='")
        words = ["/bin/sh", "-c", command] if isinstance(command, str) else list(command)
        fields = [_word(word) for word in [*words, *(text for pair in (env or {}).items() for text in pair)]]
        if len(fields) > _WORDS_MAX or sum(map(len, fields)) > _WORDS_BYTES_MAX:
            raise UsageError("the command and its variables exceed 8 MiB or 524,288 words: pass the data as input")
        request = [b"run", _user(user), b"" if cwd is None else _path(cwd)]
        request += [b"" if timeout is None else b"%d" % math.ceil(timeout * 1000), _limit(output_limit)]
        request += [_data(b"" if input is None else input), b"%d" % len(words), *fields]
        match self._request(request, 2 * output_limit, timeout, cancel):
            case [b"exited" | b"timed_out" as end, status, stdout, stderr, truncated, _]:
                result = CommandResult(_number(status), stdout, stderr, truncated == b"1")
            case _:
                raise invalid_reply()
        error: CommandTimeout | CommandFailed
        if end == b"timed_out":
            error = CommandTimeout(f"the command was killed at its time limit of {timeout:g} s")
        elif check and result.returncode:
            error = CommandFailed(f"the command exited with status {result.returncode}: {result.stderr[-500:]!r}")
        else:
            return result
        error.result = result
        raise error

    def read_bytes(
        self,
        path: RemotePath,
        *,
        user: str | int | None = None,
        limit: int = DATA_BYTES_MAX,
        cancel: threading.Event | None = None,
    ) -> bytes:
        """Returns the contents of a file.

        Raises:
            Refused: The file has more than `limit` bytes ("too_large"). The limit can be at most 256 MiB.
        """
        match self._request([b"read", _user(user), _path(path), _limit(limit)], limit, None, cancel):
            case [b"done", data] if len(data) <= limit:
                return data
            case [b"too_large"]:
                raise Refused(f"{os.fsdecode(path)!r} has more than {limit} bytes: copy it with scp", "too_large")
        raise invalid_reply()

    def read_text(self, path: RemotePath, *, user: str | int | None = None, limit: int = DATA_BYTES_MAX) -> str:
        """Returns the contents of a file in UTF-8, with its line endings unchanged. It fails like `read_bytes`."""
        return self.read_bytes(path, user=user, limit=limit).decode()

    def write(
        self,
        path: RemotePath,
        data: str | bytes,
        *,
        user: str | int | None = None,
        cancel: threading.Event | None = None,
    ) -> None:
        """Creates or overwrites a file of at most 256 MiB, and creates missing directories. Text becomes UTF-8."""
        if self._request([b"write", _user(user), _path(path), _data(data)], 0, None, cancel) != [b"done"]:
            raise invalid_reply()

    def close(self) -> None:
        """Kills the running commands. A workspace from `Cluster.workspace` ends too, after its final save.

        Raises:
            MatrixAIError: The workspace may still be running. The call can be repeated.
        """
        with self._closing:
            if self._finalizer.alive:
                _close(self._connections, self._owned_job)
                self._finalizer.detach()

    def _wait_until_ready(self, timeout: float | None, cancel: threading.Event | None) -> None:
        deadline = math.inf if timeout is None else time.monotonic() + timeout

        def check() -> None:
            _check_cancelled(cancel)
            if time.monotonic() > deadline:
                reason = self.job.status().reason
                raise Timeout(f"the workspace {self.job.id} has not started within {timeout:g} s. {reason}".rstrip())

        self._connections.connect(check)

    def _request(
        self, request: Sequence[bytes], data_bytes_max: int, timeout: float | None, cancel: threading.Event | None
    ) -> list[bytes]:
        """Returns the reply to a request, or raises the error that it describes."""
        try:
            reply = self._connections.request(request, data_bytes_max, timeout, lambda: _check_cancelled(cancel))
        except MatrixAIError as error:
            if error.code in ("unreachable", "task_ended", "connection_lost") and self._has_ended():
                raise Refused(str(error), "job_closed") from None
            raise
        match reply:
            case [b"os_error", number, text, path]:
                raise OSError(_local_errno(_number(number)), _message(text), path.decode(errors="surrogateescape"))
            case [b"unsupported_user", text]:
                raise Refused(_message(text), "unsupported_user")
        return reply

    def _has_ended(self) -> bool:
        try:
            return not self.job.status().is_open
        except MatrixAIError:
            return False


def start(
    program: Program,
    image: FilePath,
    timeout: float | None,
    options: WorkspaceOptions,
    cancel: threading.Event | None = None,
) -> Workspace:
    """Submits a workspace and waits until it is running. It is ended again if that fails or is interrupted."""
    for name in options.keys() - WorkspaceOptions.__annotations__.keys():
        raise UsageError(f"there is no option {name!r}: matrixai.WorkspaceOptions lists them")
    given: dict[str, Any] = {"image": image, "budget": 0, "idle": "5min"}
    given |= {name: value for name, value in options.items() if value is not None}
    args = [f"--idle={_options.duration(given.pop('idle'))}"]
    flags = {"keep": "--keep", "restore": "--from"}
    args += [f"{flag}={given.pop(name)}" for name, flag in flags.items() if name in given]
    args += _options.arguments(cast("JobOptions", given))
    secrets = _options.secret_values(cast("JobOptions", given))

    def submit() -> Workspace:
        job = program.ask("rent", "--detach", "--yes", *args, secrets=secrets, remarks=True)["job"]
        return Workspace(Job(job, program), program, is_owned=True)

    # Ctrl-C does not interrupt the other thread. Without the job's id, the workspace could not be ended.
    with ThreadPoolExecutor(1) as pool:
        submitting = pool.submit(submit)
        try:
            workspace = submitting.result()
            workspace._wait_until_ready(timeout, cancel)
        except BaseException:
            if submitting.exception() is None:
                submitting.result().close()
            raise
    return workspace


def connect(program: Program, job: Job, timeout: float | None) -> Workspace:
    """Connects to the first task of a job, and waits until it is running."""
    workspace = Workspace(job, program, is_owned=False)
    try:
        workspace._wait_until_ready(timeout, None)
    except BaseException:
        workspace.close()
        raise
    return workspace


def _close(connections: Connections, job: Job | None) -> None:
    try:
        connections.close()
    finally:
        if job is not None:
            job.cancel()


def _finalize(connections: Connections, job: Job | None, creator: int) -> None:
    """Closes a workspace that is garbage collected, or is still open when the interpreter exits."""
    # A forked child has only a copy of its parent's object.
    if os.getpid() == creator:
        try:
            _close(connections, job)
        except MatrixAIError as error:
            log.warning("A workspace could not be ended, so check `matrixai ps`: %s", error)


def _check_cancelled(cancel: threading.Event | None) -> None:
    if cancel is not None and cancel.is_set():
        raise Refused("the call was cancelled", "cancelled")


def _word(text: RemotePath) -> bytes:
    """Encodes an argument or a path as UTF-8. Surrogate escapes stand for other bytes, as in `os.fsencode`."""
    try:
        value = _system.remote_path(text)
        word = value if isinstance(value, bytes) else value.encode(errors="surrogateescape")
    except (TypeError, UnicodeError) as error:
        raise UsageError(f"an argument, a variable or a path cannot be encoded: {error}") from None
    if b"\0" in word:
        raise UsageError("an argument, a variable or a path has an embedded null byte")
    return word


def _path(path: RemotePath) -> bytes:
    word = _word(path)
    if len(word) > 4096:
        raise OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG), path)
    return word


def _user(user: str | int | None) -> bytes:
    name = b"" if user is None else _word(str(user))
    if user is not None and not 1 <= len(name) <= 256:
        raise UsageError("a user's name must have 1 to 256 bytes")
    return name


def _data(data: str | bytes) -> bytes:
    if not isinstance(data, str | bytes | bytearray | memoryview):
        raise UsageError(f"the data must be str or bytes, not {type(data).__name__}")
    encoded = data.encode() if isinstance(data, str) else bytes(data)
    if len(encoded) > DATA_BYTES_MAX:
        raise UsageError("the data exceeds 256 MiB: send it with the option `inputs`, or with scp")
    return encoded


def _limit(size: int) -> bytes:
    if not isinstance(size, int) or not 0 <= size <= DATA_BYTES_MAX:
        raise UsageError("a limit must be a whole number of bytes between 0 and 256 MiB")
    return b"%d" % size


def _number(digits: bytes) -> int:
    if not digits.isdigit() or len(digits) > 4:
        raise invalid_reply()
    return int(digits)


def _message(text: bytes) -> str:
    """Decodes a machine's message, and removes the characters that could control a terminal."""
    return "".join(filter(str.isprintable, text[:1000].decode(errors="replace")))


def _local_errno(number: int) -> int:
    if sys.platform == "linux":
        return number
    return _LINUX_ERRORS.get(number, number if number <= _PORTABLE_ERROR_MAX else errno.EIO)
