"""Runs an executor's calls on a machine: `python3 _remote_supervisor.py VERSION`.

This file is sent with the job. The supervisor exchanges frames with the executor on its standard streams, and gives each
call to an interpreter of `_remote_interpreter.py`. It runs none of the user's code, so it survives what a call does.
"""

from __future__ import annotations

import contextlib
import json
import os
import queue
import select
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING or __package__:
    from . import _remote_frames, _remote_setup
    from ._remote_frames import Frame, Kind
else:
    import _remote_frames
    import _remote_setup
    from _remote_frames import Frame, Kind

assert sys.platform != "win32", "only Linux machines run this file"

BLOBS = os.path.join(_remote_setup.HERE, _remote_frames.BLOBS)
# A call that has waited this long for an interpreter is returned, because another machine may be free.
_QUEUED_MAX_S = 0.5
_TICK_S = 0.25
_OUTPUT_READ_BYTES = 1 << 16


class Slot:
    """A thread that runs calls one after another, in an interpreter that it starts when it needs one."""

    def __init__(self, supervisor: Supervisor, variables: dict[str, str]) -> None:
        self.supervisor, self.variables = supervisor, variables
        self.inbox: queue.SimpleQueue[Frame] = queue.SimpleQueue()
        self.process: subprocess.Popen[bytes] | None = None
        # The supervisor's lock guards these two.
        self.call = 0
        self.is_killed = False
        threading.Thread(target=self._work, daemon=True).start()

    def kill(self) -> None:
        """Kills the interpreter and everything that it has started."""
        process = self.process
        if process is not None:
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)

    def _work(self) -> None:
        try:
            while True:
                reply = self._run(self.inbox.get())
                # The slot is free before the executor learns so, which keeps calls in the warmest interpreter.
                self.supervisor.finish(self)
                self.supervisor.send(reply)
        except Exception as error:  # noqa: BLE001 - the executor repeats the calls on another machine
            self.supervisor.fail(error)

    def _run(self, call: Frame) -> Frame:
        if self.process is not None and self.process.poll() is not None:
            self._reap()
        if self.process is None:
            self._start()
            if self.supervisor.initializer is not None:
                reply = self._exchange(self.supervisor.initializer, 0)
                if reply.kind != Kind.RESULT:
                    self._reap()
                    return Frame(Kind.FAILURE if self.is_killed else Kind.INITIALIZER_FAILURE, call.number, reply.body)
        started = time.monotonic()
        reply = self._exchange(call, self.supervisor.time_limit_s)
        return Frame(reply.kind, call.number, reply.body, time.monotonic() - started)

    def _start(self) -> None:
        (their_calls, calls), (replies, their_replies) = os.pipe(), os.pipe()
        script = os.path.join(_remote_setup.HERE, "_remote_interpreter.py")
        process = subprocess.Popen(
            [sys.executable, script, str(their_calls), str(their_replies), self.supervisor.mode],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            pass_fds=(their_calls, their_replies),
            env={**os.environ, **self.variables},
            start_new_session=True,
        )
        os.close(their_calls)
        os.close(their_replies)
        assert process.stdout is not None and process.stderr is not None
        self.calls, self.replies = os.fdopen(calls, "wb"), os.fdopen(replies, "rb", buffering=0)
        self.outputs = {process.stdout.fileno(): Kind.STDOUT, process.stderr.fileno(): Kind.STDERR}
        self.poller = select.poll()
        for descriptor in (replies, *self.outputs):
            self.poller.register(descriptor, select.POLLIN)
        self.process = process

    def _exchange(self, call: Frame, limit_s: float) -> Frame:
        """Sends a call to the interpreter, passes its output and warnings on, and returns its reply."""
        deadline = time.monotonic() + limit_s
        assert self.process is not None
        with contextlib.suppress(BrokenPipeError, EOFError):
            _remote_frames.write(self.calls, call)
            self.calls.flush()
            while not self.is_killed:
                if limit_s and time.monotonic() > deadline:
                    self._reap()
                    return _report(kind="time_limit")
                if self.replies.fileno() in self._relay_output(_TICK_S):
                    reply = _remote_frames.read(self.replies)
                    # The interpreter has flushed its output before it replied.
                    self._relay_output(0)
                    if reply.kind != Kind.WARNING:
                        return reply
                    self.supervisor.send(reply)
                # A process that the call has forked keeps the pipe of a dead interpreter open.
                elif self.process.poll() is not None:
                    break
        return _report(kind="died", status=self._reap())

    def _relay_output(self, wait_s: float) -> list[int]:
        """Waits for the interpreter's pipes, passes its output on, and returns the pipes that were ready."""
        ready = [descriptor for descriptor, _ in self.poller.poll(wait_s * 1000)]
        for descriptor in filter(self.outputs.__contains__, ready):
            data = os.read(descriptor, _OUTPUT_READ_BYTES)
            if data:
                self.supervisor.send(Frame(self.outputs[descriptor], self.process.pid if self.process else 0, data))
            else:
                self.poller.unregister(descriptor)
        return ready

    def _reap(self) -> int:
        """Ends the interpreter, and returns its exit status."""
        if self.process is None:
            return 0
        self.kill()
        self._relay_output(0)
        with self.process as process, self.replies, contextlib.suppress(BrokenPipeError):
            self.calls.close()
        self.process = None
        return process.returncode


class Supervisor:
    """The slots of one machine, and the calls that wait for them."""

    def __init__(self) -> None:
        self.lock, self.output_lock = threading.Lock(), threading.Lock()
        self.slots: list[Slot] = []
        self.idle: list[Slot] = []
        self.queued: deque[tuple[float, Frame]] = deque()
        self.initializer: Frame | None = None
        self.mode, self.time_limit_s = "plain", 0.0
        self.heard_at = time.monotonic()
        # The standard streams' own buffers would follow PYTHONUNBUFFERED.
        self.input, self.output = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")

    def send(self, frame: Frame) -> None:
        """Sends a frame to the executor, and waits while the connection is congested."""
        with self.output_lock:
            _remote_frames.write(self.output, frame)
            self.output.flush()

    def finish(self, slot: Slot) -> None:
        """Gives a slot whose call has ended the next one."""
        with self.lock:
            slot.call = 0
            self.idle.append(slot)
            self._assign()

    def fail(self, error: BaseException) -> None:
        """Reports an error of the machine, such as a full disk, and exits."""
        with contextlib.suppress(OSError):
            self.send(_report(kind="machine", name=f"{type(error).__name__}: {error}"))
        self.exit(1)

    def exit(self, status: int) -> None:
        """Ends this process and all interpreters."""
        for slot in self.slots:
            slot.kill()
        os._exit(status)

    def run(self) -> None:
        """Serves the executor until it disconnects or falls silent."""
        for work in (self._receive, self._tick):
            threading.Thread(target=work, daemon=True).start()
        while time.monotonic() - self.heard_at < _remote_frames.SILENCE_MAX_S:
            time.sleep(_TICK_S)
        # The parent serves the connection, and would wait five minutes for its client while the rental goes on.
        os.kill(os.getppid(), signal.SIGKILL)
        self.exit(1)

    def _assign(self) -> None:
        while self.idle and self.queued:
            slot, (_, call) = self.idle.pop(), self.queued.popleft()
            slot.call, slot.is_killed = call.number, False
            slot.inbox.put(call)

    def _tick(self) -> None:
        beat_at = time.monotonic()
        while True:
            time.sleep(_TICK_S)
            now, frames = time.monotonic(), []
            with self.lock:
                while self.queued and now - self.queued[0][0] > _QUEUED_MAX_S:
                    frames.append(Frame(Kind.RETURNED, self.queued.popleft()[1].number))
            if now - beat_at > _remote_frames.HEARTBEAT_S:
                frames, beat_at = [*frames, Frame(Kind.HEARTBEAT)], now
            for frame in frames:
                self.send(frame)

    def _hear(self) -> None:
        self.heard_at = time.monotonic()

    def _receive(self) -> None:
        try:
            while True:
                self._handle(_remote_frames.read(self.input, self._hear))
        except EOFError:
            self.exit(0)
        except Exception as error:  # noqa: BLE001 - the executor repeats the calls on another machine
            self.fail(error)

    def _handle(self, frame: Frame) -> None:
        if frame.kind == Kind.CALL:
            with self.lock:
                self.queued.append((time.monotonic(), frame))
                self._assign()
        elif frame.kind == Kind.KILL:
            self._kill(frame.number)
        elif frame.kind == Kind.BLOB:
            _store(os.path.join(BLOBS, str(frame.number)), frame.body)
        elif frame.kind == Kind.DROP:
            os.remove(os.path.join(BLOBS, str(frame.number)))
        elif frame.kind == Kind.MODULE:
            path, _, source = frame.body.partition(b"\0")
            _store(os.path.join(_remote_setup.HERE, os.fsdecode(bytes(path))), source)
        elif frame.kind == Kind.INITIALIZER:
            self.initializer = frame
        elif frame.kind == Kind.SETUP:
            self._set_up(json.loads(frame.body))

    def _kill(self, number: int) -> None:
        with self.lock:
            count = len(self.queued)
            self.queued = deque(entry for entry in self.queued if entry[1].number != number)
            was_queued = len(self.queued) < count
            for slot in self.slots:
                # The slot's own thread ends the interpreter, so that the signal cannot hit its next call.
                slot.is_killed |= slot.call == number
        if was_queued:
            self.send(Frame(Kind.RETURNED, number))

    def _set_up(self, settings: dict[str, Any]) -> None:
        self.mode, self.time_limit_s = settings["mode"], settings["time_limit_s"]
        gpus = [gpu for gpu in os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",") if gpu]
        for index in range(settings["slots"]):
            own = {"CUDA_VISIBLE_DEVICES": ",".join(share(gpus, index, settings["slots"]))} if gpus else {}
            self.slots.append(Slot(self, {**settings["variables"], **own}))
        self.idle = self.slots[::-1]
        self.send(Frame(Kind.READY))


def share(gpus: list[str], index: int, slots: int) -> list[str]:
    """Returns the GPUs of one of several slots. Slots share GPUs evenly if there are more slots than GPUs."""
    first = index * len(gpus) // slots
    return gpus[first : first + max(1, len(gpus) // slots)]


def _store(path: str, data: bytes | bytearray) -> None:
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as file:
        file.write(data)


def _report(**fields: object) -> Frame:
    return Frame(Kind.FAILURE, 0, json.dumps(fields).encode())


def main(wanted: str) -> None:
    mismatch = _remote_setup.require_version(wanted)
    supervisor = Supervisor()
    supervisor.output.write(b"\n" + _remote_frames.GREETING)
    if mismatch is not None:
        supervisor.send(_report(**mismatch))
        supervisor.exit(1)
    supervisor.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
