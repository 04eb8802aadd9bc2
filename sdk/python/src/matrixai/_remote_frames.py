"""The frames that an executor exchanges with a machine's supervisor, and the supervisor with its interpreters.

This file is sent with the job. Both sides always come from the same copy of the package, so frames have no version.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Callable
from typing import Any, NamedTuple

# The supervisor's first line. An image's entrypoint may print others before it.
GREETING = b"matrixai-executor\n"
# Both sides send a frame at least this often, and give the other up after SILENCE_MAX_S without a byte.
HEARTBEAT_S = 2.0
SILENCE_MAX_S = 25.0
BODY_BYTES_MAX = 16 << 30
# The directory in which a machine keeps each blob as a file, under its number.
BLOBS = "blobs"
_HEADER = struct.Struct("<BQdQ")
_READ_BYTES = 1 << 20


class Kind(enum.IntEnum):
    """A frame's kind, which determines the meaning of its number and its body."""

    HEARTBEAT = 0

    # To the machine.
    SETUP = 1
    """The settings as JSON. It is the first frame."""
    INITIALIZER = 2
    CALL = 3
    BLOB = 4
    """A large piece of an argument, which later calls name by the frame's number."""
    DROP = 5
    """The blob with this number is no longer needed."""
    MODULE = 6
    """The path of a source file, a zero byte and its contents."""
    KILL = 7
    """The call with this number must end, with its interpreter if it has started."""

    # From the machine.
    READY = 8
    RESULT = 9
    FAILURE = 10
    """A call has failed, as the report in its body says. The number 0 means the whole machine."""
    INITIALIZER_FAILURE = 11
    RETURNED = 12
    """A call has not started, and another machine should take it."""
    STDOUT = 13
    STDERR = 14
    WARNING = 15


class Frame(NamedTuple):
    """A message. `seconds` is the time that a call has taken."""

    kind: Kind
    number: int = 0
    body: bytes | bytearray = b""
    seconds: float = 0.0


def write(file: Any, frame: Frame) -> None:
    """Writes a frame to a buffered file, without flushing it."""
    file.write(_HEADER.pack(frame.kind, frame.number, frame.seconds, len(frame.body)))
    file.write(frame.body)


def read(file: Any, on_bytes: Callable[[], None] = lambda: None) -> Frame:
    """Reads a frame from a buffered or an unbuffered file. Memory is allocated only for bytes that have arrived.

    Raises:
        EOFError: The file has ended.
        ValueError: The header is invalid.
    """
    kind, number, seconds, length = _HEADER.unpack(_read_exactly(file, _HEADER.size, on_bytes))
    if length > BODY_BYTES_MAX:
        raise ValueError(f"a frame has more than {BODY_BYTES_MAX >> 30} GiB")
    return Frame(Kind(kind), number, _read_exactly(file, length, on_bytes), seconds)


def _read_exactly(file: Any, length: int, on_bytes: Callable[[], None]) -> bytearray:
    data = bytearray()
    read_some = getattr(file, "read1", file.read)
    while len(data) < length:
        piece = read_some(min(length - len(data), _READ_BYTES))
        if not piece:
            raise EOFError
        on_bytes()
        data += piece
    return data
