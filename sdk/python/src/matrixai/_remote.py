"""Runs one task of `map` on a machine: `python3 _remote.py VERSION plain|trusted stop|continue`.

This file is sent with the job, together with cloudpickle, FUNCTION and ITEMS. It imports nothing from the package, and
must run far enough on any Python from 3.7 onwards to report a version mismatch.

It writes the file OUTCOME. With exit status 0, that file is the pickled list of results. Otherwise it is one line with
a JSON list of failures, followed by the pickled list of the results so far, with None for each failed item. With
`stop`, the first exception ends the task.
"""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import io
import json
import os
import pathlib
import pickle
import shutil
import struct
import sys
import traceback
import types
import uuid
from collections.abc import Callable
from typing import Any

FUNCTION = "function.pickle"
# The items file has one ENTRY per task, followed by the chunks, so that a task reads only its own chunk.
ITEMS = "items.bin"
# The index of the chunk's first item in the whole list, and the chunk's offset and length in bytes.
ENTRY = struct.Struct("<QQQ")
OUTCOME = "matrixai-outcome"
# The directories of the user's modules: those beside the script, and those used only if the machine has no copy.
MODULES = "modules"
FALLBACK_MODULES = "fallback-modules"
PROTOCOL = 5
# A `defaultdict` with another factory arrives without one, since a factory is code.
DEFAULT_FACTORIES: dict[str, Callable[[], Any]] = {
    kind.__name__: kind for kind in (list, set, dict, int, float, str, bool, tuple, collections.Counter)
}
BUILT_IN = {type(None), bool, int, float, str, bytes, bytearray, list, tuple, set, frozenset, dict}


class NotPlain(Exception):
    """A result that the caller would refuse. Detecting it here stops the job before all of it is paid for."""


class PlainPickler(pickle.Pickler):
    """Writes pickles that reference no class or function. Non-native types are encoded as a tag with plain fields."""

    def persistent_id(self, value: Any) -> tuple[Any, ...] | None:
        kind = type(value)
        if kind in BUILT_IN:
            return None
        if kind in (datetime.datetime, datetime.date, datetime.time):
            return kind.__name__, value.isoformat()
        if kind is datetime.timedelta:
            return kind.__name__, value.days, value.seconds, value.microseconds
        if kind in (decimal.Decimal, uuid.UUID):
            return kind.__name__, str(value)
        if kind is fractions.Fraction:
            return kind.__name__, value.numerator, value.denominator
        if kind is complex:
            return kind.__name__, value.real, value.imag
        if kind in (collections.Counter, collections.OrderedDict):
            return kind.__name__, dict(value)
        if kind is collections.defaultdict:
            names = [name for name, factory in DEFAULT_FACTORIES.items() if factory is value.default_factory]
            return kind.__name__, "".join(names), dict(value)
        if kind is collections.deque:
            return kind.__name__, list(value), -1 if value.maxlen is None else value.maxlen
        if kind is range:
            return kind.__name__, value.start, value.stop, value.step
        if kind is types.SimpleNamespace:
            return kind.__name__, dict(vars(value))
        if isinstance(value, pathlib.PurePosixPath):
            return "path", str(value)
        numpy = sys.modules.get("numpy")
        if numpy and (kind is numpy.ndarray or isinstance(value, numpy.generic)) and value.dtype.kind in "biufc":
            tag = "ndarray" if kind is numpy.ndarray else "numpy scalar"
            return tag, value.dtype.str, value.shape, bytearray(value.tobytes())
        return record_id(value)

    def reducer_override(self, value: Any) -> Any:
        raise NotPlain(f"{type(value).__module__}.{type(value).__qualname__}")


def record_id(value: Any) -> tuple[Any, ...] | None:
    """Returns the tag and fields of an enum member, named tuple or dataclass, if the fields are its entire state."""
    kind = type(value)
    if isinstance(value, enum.Enum) and value.name in kind.__members__:
        return "enum", kind.__module__, kind.__name__, value.name, (value.value,)
    if isinstance(value, tuple) and hasattr(kind, "_fields"):
        tag, fields = "namedtuple", {name: value[place] for place, name in enumerate(kind._fields)}
    elif dataclasses.is_dataclass(kind) and kind.__new__ is object.__new__:
        tag, fields = "dataclass", {field.name: getattr(value, field.name) for field in dataclasses.fields(kind)}
    else:
        return None
    return (tag, kind.__module__, kind.__name__, fields) if set(getattr(value, "__dict__", ())) <= set(fields) else None


def dump_plain(value: object) -> bytes:
    """Pickles a value for `_plain.load`. Raises `NotPlain` with the name of any unsupported type."""
    file = io.BytesIO()
    PlainPickler(file, PROTOCOL).dump(value)
    return file.getvalue()


def main(wanted: str, mode: str, on_failure: str) -> int:
    # Resolve the path now, because the function may change the working directory.
    outcome = os.path.abspath(OUTCOME)
    version = f"{sys.version_info[0]}.{sys.version_info[1]}"
    if version == wanted:
        failures, results = compute(mode == "trusted", on_failure == "continue")
    else:
        # Bytecode from another minor version may crash the interpreter or behave differently.
        other = shutil.which(f"python{wanted}")
        if other and not os.getenv("MATRIXAI_HANDED_ON"):
            os.execve(other, [other, *sys.argv], {**os.environ, "MATRIXAI_HANDED_ON": "1"})
        failures, results = [{"kind": "python_version", "name": version, "traceback": "", "index": None}], b""
    with open(outcome, "wb") as file:
        if failures:
            file.write(json.dumps(failures).encode() + b"\n")
        file.write(results)
    return 1 if failures else 0


def compute(trusted: bool, continues: bool) -> tuple[list[dict[str, Any]], bytes]:
    """Runs this task's chunk, and returns the failures and the pickled results."""
    import cloudpickle

    here = os.path.dirname(os.path.abspath(__file__))
    # Modules that came as inputs or with the caller's folder are preferred, since their data files are beside them.
    sys.path[1:1] = [os.getcwd(), os.path.join(here, MODULES)]
    sys.path.append(os.path.join(here, FALLBACK_MODULES))
    try:
        with open(os.path.join(here, FUNCTION), "rb") as file:
            function = pickle.load(file)
        with open(os.path.join(here, ITEMS), "rb") as file:
            file.seek(ENTRY.size * int(os.environ["MATRIXAI_INDEX"]))
            first, offset, length = ENTRY.unpack(file.read(ENTRY.size))
            file.seek(offset)
            items = pickle.loads(file.read(length))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - every exception is reported to the caller
        return [failure(error, None)], b""

    failures: list[dict[str, Any]] = []
    results: list[object] = []
    for index, item in enumerate(items, first):
        try:
            results.append(function(item))
        except (Exception, SystemExit) as error:  # noqa: BLE001 - as above
            failures.append(failure(error, index))
            results.append(None)
            if not continues:
                break

    def dump(value: object) -> bytes:
        return bytes(cloudpickle.dumps(value, PROTOCOL)) if trusted else dump_plain(value)

    try:
        return failures, dump(results)
    except Exception:  # noqa: BLE001 - the loop below finds the results that cannot be sent
        sendable = list(results)
    for place, result in enumerate(results):
        try:
            dump([result])
        except Exception as error:  # noqa: BLE001 - as above
            failures.append(failure(error, first + place))
            sendable[place] = None
    return failures, dump(sendable)


def failure(error: BaseException, index: int | None) -> dict[str, Any]:
    """Converts an exception to JSON. `index` is the item's index, or None if loading the function or items failed."""
    if isinstance(error, NotPlain):
        return {"kind": "not_plain", "name": str(error), "traceback": "", "index": index}
    below_compute = error.__traceback__ and error.__traceback__.tb_next
    text = "".join(traceback.format_exception(type(error), error, below_compute))
    sys.stderr.write(text)
    module = error.name if isinstance(error, ModuleNotFoundError) else None
    return {"kind": "exception", "name": type(error).__qualname__, "traceback": text, "index": index, "module": module}


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
