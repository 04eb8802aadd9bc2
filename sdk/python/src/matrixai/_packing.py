"""Serialises an executor's calls, so that a large value which many calls share travels to each machine once.

A call's functions are pickled separately from its arguments. Small arguments are pickled together, and otherwise each by
itself. Each such pickle is a *part*. A large pickle, or a large buffer such as an array's, becomes a *blob*, which the
part names by its number. Blobs are compared by their contents, so a value that has changed is sent again.
"""

import itertools
import os
import pickle
import sys
import threading
import weakref
import zlib
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

from . import _modules, _parcel, _remote
from ._errors import UsageError
from ._remote_frames import BODY_BYTES_MAX
from ._user_types import UserTypes

Invocation: TypeAlias = tuple[Callable[..., Any], Sequence[Any], Mapping[str, Any]]
CallForm: TypeAlias = Literal["single", "batch", "joblib"]
"""A batch returns the list of its invocations' results. In one of joblib, a nested `Parallel` uses threads."""
_Part: TypeAlias = tuple[bytes | int, tuple[int, ...]]

_BLOB_BYTES_MIN = 64 << 10
# The blobs of finished calls are kept up to this size, here and on the machines, for later calls.
_KEPT_BYTES_MAX = 512 << 20
_SAMPLE_BYTES = 4 << 10
# The number of blobs with the same samples with which a value is compared.
_CANDIDATES_MAX = 4


@dataclass(frozen=True, eq=False)
class Blob:
    """A snapshot of a large value. Machines delete it once nothing here refers to it."""

    number: int
    data: bytes


@dataclass(frozen=True)
class Packed:
    """The body of a call's frame, and the blobs that must precede it."""

    body: bytes
    blobs: Sequence[Blob]


class _TooLarge(Exception):
    """Ends the attempt to pickle all arguments together."""


class _CallPickler(_parcel.RecordingPickler):
    """Keeps code that communicates through files on one computer from giving a wrong result on several."""

    def reducer_override(self, value: Any) -> Any:
        kind = value if isinstance(value, type) else type(value)
        if str(kind.__module__).partition(".")[0] == "partd" or kind.__name__ == "maybe_buffered_partd":
            advice = 'set Dask\'s option "dataframe.shuffle.method" to "tasks", or pass shuffle="tasks" to a bag'
            raise UsageError(f"Dask's disk shuffle would lose rows, because machines share no disk: {advice}")
        numpy = sys.modules.get("numpy")
        if numpy is not None and isinstance(value, numpy.memmap) and value.mode in ("r+", "w+"):
            # A write would not reach the file, so it must fail.
            copy = numpy.asarray(value, order="C").view()
            copy.flags.writeable = False
            return copy.__reduce_ex__(_remote.PROTOCOL)
        return super().reducer_override(value)


class _Pieces:
    """Collects what a pickler writes, without copying it."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_left = bytes_max
        self.written: list[memoryview] = []
        self.buffers: list[memoryview] = []

    def write(self, data: Any) -> None:
        self._add(self.written, pickle.PickleBuffer(data).raw())

    def take_buffer(self, buffer: pickle.PickleBuffer) -> bool:
        """Keeps a large buffer out of the pickle. It returns whether the buffer stays in it."""
        view = buffer.raw()
        if len(view) >= _BLOB_BYTES_MIN:
            self._add(self.buffers, view)
        return len(view) < _BLOB_BYTES_MIN

    def _add(self, views: list[memoryview], view: memoryview) -> None:
        self.bytes_left -= len(view)
        if self.bytes_left < 0:
            raise _TooLarge
        views.append(view)


class Packer:
    """Serialises the calls of one executor. It is thread-safe.

    Attributes:
        modules: The bodies of the frames with the user's source files, in the order in which calls needed them.
        user_types: The user's classes that the calls have mentioned.
    """

    def __init__(self) -> None:
        self.modules: list[bytes] = []
        self.user_types = UserTypes()
        self._lock = threading.RLock()
        self._names: set[str] = set()
        self._sent_modules: set[str] = set()
        self._classes: dict[tuple[str, str], type] = {}
        self._numbers = itertools.count(1)
        self._blobs: weakref.WeakValueDictionary[tuple[int, int, int], Blob] = weakref.WeakValueDictionary()
        self._recent: OrderedDict[Blob, None] = OrderedDict()
        self._recent_bytes = 0

    def pack(self, invocations: Sequence[Invocation], form: CallForm) -> Packed:
        """Serialises one call.

        Raises:
            UsageError: A function or an argument cannot be pickled, or is too large.
        """
        references, blobs = _parcel.References(), list[Blob]()
        functions = {id(function): function for function, _, _ in invocations}
        places = {key: place for place, key in enumerate(functions)}
        calls = [(places[id(function)], args, kwargs) for function, args, kwargs in invocations]
        with self._lock, _parcel.own_module_by_value(invocations[0][0]):
            try:
                function_parts = [self._part(function, references, blobs) for function in functions.values()]
                value_parts, layout = self._arguments(calls, references, blobs)
            except _TooLarge:
                raise UsageError(f"a function or an argument has more than {BODY_BYTES_MAX >> 30} GiB") from None
            except UsageError:
                raise
            except Exception as error:
                raise UsageError(f"the call cannot be sent: {error}", "not_picklable") from error
            self._register(references)
            self._keep(blobs)
            body = pickle.dumps((len(self.modules), form, function_parts, value_parts, layout), _remote.PROTOCOL)
        return Packed(body, blobs)

    def _arguments(
        self, calls: list[tuple[int, Any, Any]], references: _parcel.References, blobs: list[Blob]
    ) -> tuple[list[_Part], list[tuple[int, list[int], dict[str, int]]] | None]:
        """Returns the parts of the arguments, and each call's places among them unless there is one part for all."""
        try:
            return [self._part(calls, references, blobs, _BLOB_BYTES_MIN - 1)], None
        except _TooLarge:
            values = {id(value): value for _, args, kwargs in calls for value in (*args, *kwargs.values())}
        places = {key: place for place, key in enumerate(values)}
        layout = [
            (function, [places[id(value)] for value in args], {key: places[id(value)] for key, value in kwargs.items()})
            for function, args, kwargs in calls
        ]
        return [self._part(value, references, blobs) for value in values.values()], layout

    def _part(
        self, value: object, references: _parcel.References, blobs: list[Blob], bytes_max: int = BODY_BYTES_MAX
    ) -> _Part:
        pieces = _Pieces(bytes_max)
        _CallPickler(pieces, references, pieces.take_buffer).dump(value)
        buffers = tuple(self._blob([view], blobs) for view in pieces.buffers)
        is_large = sum(map(len, pieces.written)) >= _BLOB_BYTES_MIN
        return self._blob(pieces.written, blobs) if is_large else b"".join(pieces.written), buffers

    def _blob(self, views: list[memoryview], blobs: list[Blob]) -> int:
        """Adds the blob with these contents to `blobs`, and returns its number."""
        offsets = list(itertools.accumulate(map(len, views), initial=0))
        largest = max(views, key=len)
        step = max(_SAMPLE_BYTES, len(largest) // 8)
        samples = b"".join(largest[start : start + _SAMPLE_BYTES] for start in range(0, len(largest), step))
        digest = zlib.crc32(samples)
        keys = [(offsets[-1], digest, place) for place in range(_CANDIDATES_MAX)]
        for blob in map(self._blobs.get, keys):
            # `startswith` compares at the speed of memory, unlike the `==` of a memoryview.
            if blob is not None and all(map(blob.data.startswith, views, offsets)):
                break
        else:
            blob = Blob(next(self._numbers), b"".join(views))
            self._blobs[min(keys, key=lambda key: getattr(self._blobs.get(key), "number", 0))] = blob
        blobs.append(blob)
        return blob.number

    def _keep(self, blobs: list[Blob]) -> None:
        """Keeps a call's blobs beyond its end, and forgets those that have been unused for longest."""
        for blob in blobs:
            self._recent_bytes += 0 if blob in self._recent else len(blob.data)
            self._recent[blob] = None
            self._recent.move_to_end(blob)
        while blobs and self._recent_bytes > _KEPT_BYTES_MAX and next(iter(self._recent)) not in blobs:
            self._recent_bytes -= len(self._recent.popitem(last=False)[0].data)

    def _register(self, references: _parcel.References) -> None:
        """Adds the modules and the classes that no earlier call has mentioned."""
        classes = references.classes
        if names := references.modules - self._names:
            for source in _modules.source_files(names):
                if source.module not in self._sent_modules:
                    self._sent_modules.add(source.module)
                    place = os.fsencode(_parcel.place_of(source).as_posix())
                    self.modules.append(place + b"\0" + source.path.read_bytes())
                    classes += _parcel.classes_of(source)
            self._names |= names
        named = {(kind.__module__, kind.__qualname__): kind for kind in classes}
        if any(self._classes.get(name) is not kind for name, kind in named.items()):
            # The newest definition of a name comes last, and wins.
            self._classes = {name: kind for name, kind in self._classes.items() if name not in named} | named
            self.user_types = _parcel.user_types(self._classes.values())
