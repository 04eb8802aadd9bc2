"""Everything in which the package's child processes and pipes differ between Windows and other systems.

On Windows, a blocking call does not notice Ctrl-C, `select` accepts only sockets, and there is no SIGTERM.
"""

import io
import os
import pkgutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path, PureWindowsPath
from typing import IO, Any, TypeVar

_T = TypeVar("_T")

_CHUNK_BYTES = 1 << 20
# The interval at which a waiting call notices Ctrl-C on Windows.
_WAKE_INTERVAL_S = 0.1

if sys.platform == "win32":
    import ctypes
    from ctypes import wintypes

    _EVENT_MODIFY_STATE = 2
    _kernel32 = ctypes.WinDLL("kernel32")
    _kernel32.OpenEventW.argtypes = [wintypes.DWORD, wintypes.BOOL, wintypes.LPCWSTR]
    _kernel32.OpenEventW.restype = wintypes.HANDLE
    _kernel32.SetEvent.argtypes = _kernel32.CloseHandle.argtypes = [wintypes.HANDLE]

    BUNDLED_PROGRAM = ("Scripts", "matrixai.exe")
    DETACHED: dict[str, Any] = {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP | subprocess.CREATE_NO_WINDOW}

    def request_stop(child: "subprocess.Popen[str]") -> None:
        """Sets the event that the program takes for SIGTERM. A subcommand without it has nothing to clean up."""
        event = _kernel32.OpenEventW(_EVENT_MODIFY_STATE, False, f"Global\\matrixai-stop-{child.pid}")
        if event:
            _kernel32.SetEvent(event)
            _kernel32.CloseHandle(event)
        else:
            child.terminate()

    def communicate(child: "subprocess.Popen[str]", stdin: str, timeout_s: float | None) -> tuple[str, str]:
        """Works like `Popen.communicate`."""
        started, unsent = time.monotonic(), stdin or None
        while True:
            try:
                return child.communicate(unsent, _WAKE_INTERVAL_S)
            except subprocess.TimeoutExpired:
                if timeout_s is not None and time.monotonic() - started >= timeout_s:
                    raise
            unsent = None

    def join(thread: threading.Thread) -> None:
        """Waits until a thread has ended."""
        while thread.is_alive():
            thread.join(_WAKE_INTERVAL_S)

    def interruptible(call: Callable[[], _T]) -> _T:
        """Returns the result of a blocking call. After Ctrl-C, the caller must make that call return."""
        result: Future[_T] = Future()

        def run() -> None:
            try:
                result.set_result(call())
            except BaseException as error:  # noqa: BLE001 (the caller raises it again)
                result.set_exception(error)

        join(_started(run))
        return result.result()

    class Pipe:
        """Takes over a child's pipe. A thread copies between it and a socket, for which a selector can wait."""

        def __init__(self, file: IO[str]) -> None:
            self._socket, other = socket.socketpair()
            self._socket.setblocking(False)
            with file:
                own = io.FileIO(os.dup(file.fileno()), "w" if file.writable() else "r")
            _started(lambda: _copy(own, other))

        def fileno(self) -> int:
            return self._socket.fileno()

        def read(self, bytes_max: int) -> bytes:
            return self._socket.recv(bytes_max)

        def write(self, data: memoryview) -> int:
            return self._socket.send(data[:_CHUNK_BYTES])

        def close(self) -> None:
            self._socket.close()

    def _copy(pipe: io.FileIO, connection: socket.socket) -> None:
        # Closing each end passes the end of the stream, or the loss of its reader, on to the other.
        with suppress(OSError), pipe, connection:
            while pipe.readable() and (chunk := pipe.read(_CHUNK_BYTES)):
                connection.sendall(chunk)
            while pipe.writable() and (unsent := memoryview(connection.recv(_CHUNK_BYTES))):
                while unsent:
                    unsent = unsent[pipe.write(unsent) :]

    def _started(work: Callable[[], None]) -> threading.Thread:
        thread = threading.Thread(target=work, name="matrixai-pipe", daemon=True)
        thread.start()
        return thread

else:
    BUNDLED_PROGRAM = ("bin", "matrixai")
    DETACHED: dict[str, Any] = {"start_new_session": True}

    def request_stop(child: "subprocess.Popen[str]") -> None:
        """Sends SIGTERM."""
        child.terminate()

    def communicate(child: "subprocess.Popen[str]", stdin: str, timeout_s: float | None) -> tuple[str, str]:
        """Works like `Popen.communicate`."""
        return child.communicate(stdin, timeout_s)

    def join(thread: threading.Thread) -> None:
        """Waits until a thread has ended."""
        thread.join()

    def interruptible(call: Callable[[], _T]) -> _T:
        """Returns the result of a blocking call."""
        return call()

    class Pipe:
        """Takes over a child's pipe, and makes it non-blocking for use with a selector."""

        def __init__(self, file: IO[str]) -> None:
            self._file = file
            os.set_blocking(file.fileno(), False)

        def fileno(self) -> int:
            return self._file.fileno()

        def read(self, bytes_max: int) -> bytes:
            return os.read(self.fileno(), bytes_max)

        def write(self, data: memoryview) -> int:
            return os.write(self.fileno(), data)

        def close(self) -> None:
            self._file.close()


def reduce_for_linux(value: object) -> tuple[Any, ...] | None:
    """Returns the pickled form of a path, or of a part of `os`, whose Windows version is missing or wrong on Linux.

    For example, `from os.path import join` would otherwise join with backslashes on the machine.
    """
    if sys.platform == "win32":
        if isinstance(value, Path):
            return Path, (value.as_posix(),)
        if value is os.path:
            return pkgutil.resolve_name, ("os:path",)
        if callable(value) and getattr(value, "__module__", None) in ("nt", "ntpath"):
            name = getattr(value, "__name__", "")
            for owner, module in (("os:", os), ("os:path.", os.path)):
                if getattr(module, name, None) is value:
                    return pkgutil.resolve_name, (owner + name,)
    return None


def remote_path(path: "str | bytes | os.PathLike[str]") -> str | bytes:
    """Returns a path for a Linux machine. A `Path` of Windows has replaced its slashes with backslashes."""
    return path.as_posix() if isinstance(path, PureWindowsPath) else os.fspath(path)
