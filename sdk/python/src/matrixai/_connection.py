"""The connection to the supervisor on one machine of an executor. Everything that it receives is untrusted."""

import codecs
import json
import queue
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any

from . import _output, _remote_frames, _system
from ._errors import MatrixAIError
from ._packing import Blob, Packed, Packer
from ._program import Program
from ._remote_frames import Frame, Kind

_BANNER_LINES_MAX = 1_000
_LINE_BYTES_MAX = 4 << 10
_STDERR_LINES = 20
_DECODERS_MAX = 4_096
# The time in which `matrixai ssh` disconnects, or explains why it has ended.
_EXIT_TIMEOUT_S = 5.0


class Connection:
    """Carries frames through `matrixai ssh`, with one thread for each direction.

    Attributes:
        blob_bytes: The bytes of blobs that it has sent.
    """

    def __init__(self, packer: Packer, on_frame: Callable[[Frame], None], on_end: Callable[[str], None]) -> None:
        self._packer, self._on_frame, self._on_end = packer, on_frame, on_end
        self._outbox: queue.SimpleQueue[tuple[Frame, Packed | None] | None] = queue.SimpleQueue()
        self._blobs: dict[int, weakref.ref[Blob]] = {}
        self._modules = 0
        self._waiting_since: float | None = None
        self._stderr: deque[bytes] = deque(maxlen=_STDERR_LINES)
        self._decoders: dict[tuple[Kind, int], codecs.IncrementalDecoder] = {}
        self._closed = threading.Event()
        self._thread: threading.Thread | None = None
        self.blob_bytes = 0

    def open(self, program: Program, job: str, settings: object, initializer: Packed | None) -> None:
        """Connects in the background. `on_end` is called once, with the reason, however the connection ends."""
        self.send(Frame(Kind.SETUP, 0, json.dumps(settings).encode()))
        if initializer is not None:
            self.send(Frame(Kind.INITIALIZER, 0, initializer.body), initializer)
        self._thread = _start(self._run, program, job)

    def send(self, frame: Frame, packed: Packed | None = None) -> None:
        """Queues a frame, and before it the modules and the blobs of `packed` that the machine lacks."""
        self._outbox.put((frame, packed))

    def is_silent(self) -> bool:
        """Whether the machine has stopped sending. The time that callbacks take here does not count."""
        since = self._waiting_since
        return since is not None and time.monotonic() - since > _remote_frames.SILENCE_MAX_S

    def close(self) -> None:
        """Begins to disconnect, which ends the machine's interpreters."""
        self._closed.set()

    def join(self) -> None:
        """Waits until a closed connection has ended."""
        if self._thread is not None:
            self._thread.join()

    def _run(self, program: Program, job: str) -> None:
        reason = ""
        try:
            with program.start(["ssh", "--job-command", job]) as child:
                pipes: Any = (child.stdin, child.stdout, child.stderr)
                works = (self._write, self._read, self._read_stderr)
                writer, reader, logger = (_start(work, pipe.buffer) for work, pipe in zip(works, pipes))
                self._closed.wait()
                self._outbox.put(None)
                _system.request_stop(child)
                logger.join(_EXIT_TIMEOUT_S)
                child.kill()
                for thread in (writer, logger):
                    thread.join()
                # A callback on that thread may be the one that waits for the executor to close.
                reader.join(_EXIT_TIMEOUT_S)
        except MatrixAIError as error:
            reason = str(error)
        self._on_end(reason or _output.printable(b"".join(self._stderr).decode(errors="replace")).strip())

    def _read_stderr(self, file: IO[bytes]) -> None:
        while line := file.readline(_LINE_BYTES_MAX):
            if not line.startswith(b"Waiting for the task to start"):
                self._stderr.append(line.replace(b"\r", b""))

    def _write(self, file: IO[bytes]) -> None:
        beat_at = time.monotonic()
        with suppress(OSError):
            while True:
                with suppress(queue.Empty):
                    if (entry := self._outbox.get(timeout=_remote_frames.HEARTBEAT_S)) is None:
                        return
                    self._write_frame(file, *entry)
                    del entry
                if time.monotonic() - beat_at >= _remote_frames.HEARTBEAT_S:
                    beat_at = time.monotonic()
                    _remote_frames.write(file, Frame(Kind.HEARTBEAT))
                    for number in [number for number, blob in self._blobs.items() if blob() is None]:
                        del self._blobs[number]
                        _remote_frames.write(file, Frame(Kind.DROP, number))
                if self._outbox.empty():
                    file.flush()

    def _write_frame(self, file: IO[bytes], frame: Frame, packed: Packed | None) -> None:
        if packed is not None:
            for module in self._packer.modules[self._modules :]:
                _remote_frames.write(file, Frame(Kind.MODULE, 0, module))
                self._modules += 1
            for blob in packed.blobs:
                if blob.number not in self._blobs:
                    self._blobs[blob.number] = weakref.ref(blob)
                    self.blob_bytes += len(blob.data)
                    _remote_frames.write(file, Frame(Kind.BLOB, blob.number, blob.data))
        _remote_frames.write(file, frame)

    def _read(self, file: IO[bytes]) -> None:
        try:
            lines = (file.readline(_LINE_BYTES_MAX) for _ in range(_BANNER_LINES_MAX))
            if _remote_frames.GREETING not in lines:
                raise EOFError
            while not self._closed.is_set():
                self._hear()
                frame = _remote_frames.read(file, self._hear)
                self._waiting_since = None
                self._handle(frame)
        except EOFError:
            pass
        except (ValueError, RecursionError) as error:
            self._stderr.append(f"The machine has sent an invalid message: {error}".encode())
        finally:
            self.close()

    def _hear(self) -> None:
        self._waiting_since = time.monotonic()

    def _handle(self, frame: Frame) -> None:
        if frame.kind in (Kind.STDOUT, Kind.STDERR):
            if len(self._decoders) > _DECODERS_MAX:
                self._decoders.clear()
            # A character may be split between two frames of an interpreter.
            new = codecs.getincrementaldecoder("utf-8")("replace")
            text = self._decoders.setdefault((frame.kind, frame.number), new).decode(frame.body)
            _output.relay(text, "stdout" if frame.kind == Kind.STDOUT else "stderr")
        elif frame.kind != Kind.HEARTBEAT:
            self._on_frame(frame)


def _start(work: Callable[..., None], *args: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=args, name="matrixai-executor", daemon=True)
    thread.start()
    return thread
