"""Connections to a task's server of the exec protocol, which `worker/ssh/src/exec.rs` defines.

Each connection is a `matrixai ssh` process, and carries one request at a time. The machine kills a command as soon as
its connection closes. That also happens when this process dies, because the program's standard input then ends.
"""

import json
import selectors
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress

from ._errors import MatrixAIError, Refused, Timeout, Unreachable, of_exit_status
from ._program import Program
from ._system import Pipe, request_stop

# A task accepts 64 connections. The other half is left for shells and other clients.
CONNECTIONS_MAX = 32
# The time for which a machine may stay silent after a request's time limit has passed.
SILENCE_S = 60.0

_GREETING = [b"ready", b"1"]
_LENGTH = struct.Struct(">I")
_FIELDS_MAX = 16
_IDLE_CONNECTIONS_MAX = 4
_CHUNK_BYTES = 1 << 20
# The space in a reply beside its data, which may repeat a path of the request.
_OVERHEAD_BYTES = 16 << 20
_STDERR_BYTES_KEPT = 64 << 10
# The interval at which a waiting call notices that it is cancelled.
_CHECK_INTERVAL_S = 0.1
# The time that the program gets for each stage of an orderly exit.
_EXIT_WAIT_S = 3.0


class _Connection:
    """One `matrixai ssh` process. Only one thread at a time may use it."""

    def __init__(self, program: Program, job: str) -> None:
        self._exit = ExitStack()
        self._child = self._exit.enter_context(program.start(["--output=table", "ssh", "--exec-protocol", job]))
        assert self._child.stdin and self._child.stdout and self._child.stderr
        files = self._child.stdin, self._child.stdout, self._child.stderr
        self._pipes = [self._exit.enter_context(closing(Pipe(file))) for file in files]
        self._received, self._stderr = bytearray(), b""
        self._is_ready = self._is_busy = False

    def has_exited(self) -> bool:
        return self._child.poll() is not None

    def greet(self, check: Callable[[], None]) -> None:
        """Waits until the server is ready, which includes waiting for the task to start."""
        if not self._is_ready:
            if self.exchange([], 0, None, check) != _GREETING:
                raise Refused("the machine speaks another version of the exec protocol: upgrade this package")
            self._is_ready = True

    def exchange(
        self, request: Sequence[bytes], data_bytes_max: int, time_limit_s: float | None, check: Callable[[], None]
    ) -> list[bytes]:
        """Sends a request, unless it is empty, and returns the next message. `check` may raise to end the wait."""
        unsent = _encode(request)
        stdin, stdout, stderr = self._pipes
        self._is_busy = True
        sent_at = heard_at = time.monotonic()
        with selectors.DefaultSelector() as selector:
            selector.register(stdout, selectors.EVENT_READ)
            selector.register(stderr, selectors.EVENT_READ)
            if unsent:
                selector.register(stdin, selectors.EVENT_WRITE)
            while (reply := self._take_message(data_bytes_max + _OVERHEAD_BYTES)) is None:
                check()
                if stdout not in selector.get_map() and stderr not in selector.get_map():
                    raise self._failure()
                events = selector.select(_CHECK_INTERVAL_S)
                now = time.monotonic()
                if not events and time_limit_s is not None and now > max(sent_at + time_limit_s, heard_at) + SILENCE_S:
                    text = f"the machine has not answered within {SILENCE_S:g} s after the command's time limit"
                    raise Timeout(text, "no_response")
                for key, _ in events:
                    if key.fileobj is stdin:
                        _send(stdin, unsent)
                        sent_at = now
                        if not unsent:
                            selector.unregister(stdin)
                    elif not (chunk := (stdout if key.fileobj is stdout else stderr).read(_CHUNK_BYTES)):
                        selector.unregister(key.fileobj)
                    elif key.fileobj is stdout:
                        self._received += chunk
                        heard_at = now
                    else:
                        self._stderr = (self._stderr + chunk)[-_STDERR_BYTES_KEPT:]
        self._is_busy = False
        return reply

    def close(self) -> None:
        """Ends the connection. If the machine is reachable, a running command has been killed afterwards."""
        with self._exit:
            if self._is_ready and self._is_busy:
                # The server kills the command when its input ends. The program exits on the reply, which has no reader.
                self._pipes[0].close()
                self._pipes[1].close()
                with suppress(subprocess.TimeoutExpired):
                    self._child.wait(_EXIT_WAIT_S)
            # After SIGKILL, the machine would wait five minutes for the program to return.
            request_stop(self._child)
            with suppress(subprocess.TimeoutExpired):
                self._child.wait(_EXIT_WAIT_S)

    def _take_message(self, bytes_max: int) -> list[bytes] | None:
        """Removes a message from the received bytes, if it is complete. Its lengths come from an untrusted machine."""
        received = self._received
        if len(received) < _LENGTH.size:
            return None
        (count,), end, spans = _LENGTH.unpack_from(received), _LENGTH.size, []
        if not 1 <= count <= _FIELDS_MAX:
            raise invalid_reply()
        for _ in range(count):
            start = end + _LENGTH.size
            if len(received) < start:
                return None
            end = start + _LENGTH.unpack_from(received, end)[0]
            if end > bytes_max:
                raise invalid_reply()
            spans.append((start, end))
        if len(received) < end:
            return None
        self._received = received[end:]
        return [bytes(memoryview(received)[start:end]) for start, end in spans]

    def _failure(self) -> MatrixAIError:
        """Returns the reason why the program has exited."""
        status, text = self._child.wait(), self._stderr.decode(errors="replace").strip()
        for line in reversed(text.split("\n")):
            with suppress(ValueError, LookupError, TypeError, RecursionError):
                error = json.loads(line)["error"]
                return of_exit_status(status, str(error["text"]), str(error["code"]))
        if text and not self._is_ready:
            return of_exit_status(status, text)
        # A command may have killed the server, or the container may have run out of memory.
        text = f"the process that serves this connection in the workspace has ended with status {status}"
        return Unreachable(text, "connection_lost")


class Connections:
    """The connections to one task, which several threads can share.

    One connection always stays open, so that a workspace does not count as idle while this process uses it.
    """

    def __init__(self, program: Program, job: str) -> None:
        self._program, self._job = program, job
        self._changed = threading.Condition()
        self._idle: list[_Connection] = []
        self._busy = 0
        self._is_closed = False

    def connect(self, check: Callable[[], None]) -> None:
        """Waits until the task accepts requests."""
        self.request([], 0, None, check)

    def request(
        self, request: Sequence[bytes], data_bytes_max: int, time_limit_s: float | None, check: Callable[[], None]
    ) -> list[bytes]:
        """Returns the reply to a request. A request is never repeated, because it may have had its effect."""

        def check_all() -> None:
            if self._is_closed:
                raise Refused("the workspace has been closed", "job_closed")
            check()

        connection, is_reusable = self._acquire(check_all), False
        try:
            connection.greet(check_all)
            reply = connection.exchange(request, data_bytes_max, time_limit_s, check_all) if request else []
            # A server takes no further requests after a command that has left processes behind.
            is_reusable = reply[:1] not in ([b"exited"], [b"timed_out"]) or reply[-1] == b"0"
            return reply
        finally:
            self._release(connection, is_reusable)

    def close(self) -> None:
        """Interrupts the calls of other threads, and ends all connections."""
        with self._changed:
            self._is_closed = True
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.close()
        with self._changed:
            # The limit matters only in a signal handler that has interrupted a call of its own thread.
            self._changed.wait_for(lambda: not self._busy, 3 * _EXIT_WAIT_S)

    def _acquire(self, check: Callable[[], None]) -> _Connection:
        with self._changed:
            check()
            while self._busy == CONNECTIONS_MAX:
                self._changed.wait(_CHECK_INTERVAL_S)
                check()
            while self._idle and self._idle[-1].has_exited():
                self._idle.pop().close()
            connection = self._idle.pop() if self._idle else _Connection(self._program, self._job)
            self._busy += 1
            return connection

    def _release(self, connection: _Connection, is_reusable: bool) -> None:
        with self._changed:
            is_kept = is_reusable and not self._is_closed and len(self._idle) < _IDLE_CONNECTIONS_MAX
            if is_kept:
                self._idle.append(connection)
                self._busy -= 1
                self._changed.notify_all()
                return
        try:
            connection.close()
        finally:
            with self._changed:
                self._busy -= 1
                self._changed.notify_all()
                if not (self._is_closed or self._idle or self._busy):
                    # The next call reports why a connection cannot be started.
                    with suppress(MatrixAIError):
                        self._idle.append(_Connection(self._program, self._job))


def invalid_reply() -> MatrixAIError:
    """Returns the error for a machine that violates the protocol."""
    return Refused("the workspace's machine has sent an invalid reply", "tampered")


def _encode(fields: Sequence[bytes]) -> deque[memoryview]:
    """Returns the pieces of a message, without copying its fields."""
    pieces = [piece for field in fields for piece in (_LENGTH.pack(len(field)), field) if piece]
    return deque(memoryview(piece) for piece in [_LENGTH.pack(len(fields)), *pieces] if fields)


def _send(pipe: Pipe, unsent: deque[memoryview]) -> None:
    """Writes as much as the pipe takes."""
    try:
        while unsent:
            count = pipe.write(unsent[0])
            if rest := unsent.popleft()[count:]:
                unsent.appendleft(rest)
    except BlockingIOError:
        pass
    except ConnectionError:
        unsent.clear()  # The program has exited, and its standard error gives the reason.
