"""One task of `map`, as a machine runs it: `python3 _remote.py VERSION plain|trusted`.

This file travels with the job, beside cloudpickle, FUNCTION and ITEMS. It imports nothing of the package, and any
Python from 3.7 on must get as far as saying that it is the wrong one.

It leaves OUTCOME: the pickled list of results with exit status 0, otherwise a JSON object that says what went wrong.
"""

from __future__ import annotations

import collections
import datetime
import decimal
import fractions
import io
import json
import os
import pickle
import shutil
import struct
import sys
import traceback
import uuid
from typing import Any

FUNCTION = "function.pickle"
# A table with an ENTRY for each task, then their chunks: a task reads only its own.
ITEMS = "items.bin"
# The place of the chunk's first item in the whole list, and the chunk's offset and length in bytes.
ENTRY = struct.Struct("<QQQ")
OUTCOME = "matrixai-outcome"
PROTOCOL = 5


class NotPlain(Exception):
    """A result that the caller would refuse. Saying so here stops the job before all of it is paid for."""


class PlainPickler(pickle.Pickler):
    """Writes pickles that name no class or function. Values beyond pickle's own are a tag with plain fields."""

    def persistent_id(self, value: Any) -> tuple[Any, ...] | None:
        kind = type(value)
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
        numpy = sys.modules.get("numpy")
        if numpy and (kind is numpy.ndarray or isinstance(value, numpy.generic)) and value.dtype.kind in "biufc":
            tag = "ndarray" if kind is numpy.ndarray else "numpy scalar"
            return tag, value.dtype.str, value.shape, bytearray(value.tobytes())
        return None

    def reducer_override(self, value: Any) -> Any:
        raise NotPlain(f"{type(value).__module__}.{type(value).__qualname__}")


def dump_plain(value: object) -> bytes:
    """What `_plain.load` reads. Raises `NotPlain` with the name of a type that it would not."""
    file = io.BytesIO()
    PlainPickler(file, PROTOCOL).dump(value)
    return file.getvalue()


def main(wanted: str, mode: str) -> int:
    # The function may change the working folder.
    outcome = os.path.abspath(OUTCOME)
    version = f"{sys.version_info[0]}.{sys.version_info[1]}"
    if version == wanted:
        status, content = compute(mode == "trusted")
    else:
        # Bytecode of another minor version crashes the interpreter, or does something else.
        other = shutil.which(f"python{wanted}")
        if other and not os.getenv("MATRIXAI_HANDED_ON"):
            os.execve(other, [other, *sys.argv], {**os.environ, "MATRIXAI_HANDED_ON": "1"})
        status, content = failure("python_version", version)
    with open(outcome, "wb") as file:
        file.write(content)
    return status


def compute(trusted: bool) -> tuple[int, bytes]:
    """The exit status and the outcome of this task's chunk."""
    import cloudpickle

    here = os.path.dirname(os.path.abspath(__file__))
    # Modules that came as inputs, or with the caller's folder.
    sys.path.insert(1, os.getcwd())
    index = None
    try:
        with open(os.path.join(here, FUNCTION), "rb") as file:
            function = pickle.load(file)
        with open(os.path.join(here, ITEMS), "rb") as file:
            file.seek(ENTRY.size * int(os.environ["MATRIXAI_INDEX"]))
            first, offset, length = ENTRY.unpack(file.read(ENTRY.size))
            file.seek(offset)
            items = pickle.loads(file.read(length))
        results: list[object] = []
        for item in items:
            index = first + len(results)
            results.append(function(item))
        index = None
        return 0, cloudpickle.dumps(results, PROTOCOL) if trusted else dump_plain(results)
    except NotPlain as error:
        return failure("not_plain", str(error))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever it is, the caller gets it
        below_this_frame = error.__traceback__ and error.__traceback__.tb_next
        text = "".join(traceback.format_exception(type(error), error, below_this_frame))
        sys.stderr.write(text)
        return failure("exception", type(error).__qualname__, text, index)


def failure(kind: str, name: str, text: str = "", index: int | None = None) -> tuple[int, bytes]:
    return 1, json.dumps({"kind": kind, "name": name, "traceback": text, "index": index}).encode()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
