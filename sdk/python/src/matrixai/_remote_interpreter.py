"""Runs an executor's calls one after another: `python3 _remote_interpreter.py CALLS REPLIES plain|trusted`.

This file is sent with the job. CALLS and REPLIES are the descriptors of pipes to the supervisor. `_packing.py` describes
the body of a call.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import json
import mmap
import os
import pickle
import sys
import threading
import types
import warnings
from collections import OrderedDict
from typing import TYPE_CHECKING, Any

import cloudpickle

if TYPE_CHECKING or __package__:
    from . import _remote, _remote_frames, _remote_setup
    from ._remote_frames import Frame, Kind
else:
    import _remote
    import _remote_frames
    import _remote_setup
    from _remote_frames import Frame, Kind

_FUNCTIONS_MAX = 16


class Interpreter:
    """The state that lasts from call to call."""

    def __init__(self, replies: Any, is_trusted: bool) -> None:
        self.replies = replies
        self.dump = functools.partial(cloudpickle.dumps, protocol=_remote.PROTOCOL) if is_trusted else _remote.dump_plain
        self.pid, self.lock = os.getpid(), threading.RLock()
        self.functions: OrderedDict[Any, Any] = OrderedDict()
        self.modules = 0

    def send(self, kind: Kind, body: bytes) -> None:
        """Sends a frame to the supervisor, after the output that precedes it."""
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(AttributeError, OSError, ValueError):
                stream.flush()
        with self.lock:
            _remote_frames.write(self.replies, Frame(kind, 0, body))
            self.replies.flush()

    def show_warning(self, message: Any, category: Any, filename: str, lineno: int, *_: Any, **__: Any) -> None:
        """Replaces `warnings.showwarning`. A forked process must not write to the pipe of its parent."""
        if os.getpid() == self.pid:
            self.send(Kind.WARNING, json.dumps(_remote.warning(message, category, filename, lineno)).encode())
        else:
            sys.stderr.write(warnings.formatwarning(message, category, filename, lineno))

    def run(self, frame: Frame) -> None:
        """Runs a call, and sends its result or its exception."""
        try:
            is_batch, calls = self._load(frame.body)
            results = []
            for function, args, kwargs in calls:
                results.append(function(*args, **kwargs))
            if frame.kind == Kind.INITIALIZER:
                _share_globals(calls[0][0])
                results = [None]
            kind, body = Kind.RESULT, self.dump(results if is_batch else results[0])
            if len(body) > _remote_frames.BODY_BYTES_MAX:
                raise ValueError(f"the result has more than {_remote_frames.BODY_BYTES_MAX >> 30} GiB")
        except BaseException as error:  # noqa: BLE001 - every exception is reported to the caller
            kind, body = Kind.FAILURE, json.dumps(_remote.failure(error, None)).encode()
        if os.getpid() != self.pid:
            # The call has forked, and this is the child.
            os._exit(0)
        self.send(kind, body)

    def _load(self, body: bytes | bytearray) -> tuple[bool, list[tuple[Any, Any, Any]]]:
        modules, is_batch, function_parts, value_parts, layout = pickle.loads(body)
        if modules > self.modules:
            self.modules = modules
            importlib.invalidate_caches()
        functions, values = list(map(self._function, function_parts)), list(map(_unpickled, value_parts))
        if layout is None:
            return is_batch, [(functions[index], args, kwargs) for index, args, kwargs in values[0]]
        return is_batch, [
            (functions[index], [values[at] for at in args], {name: values[at] for name, at in kwargs.items()})
            for index, args, kwargs in layout
        ]

    def _function(self, part: Any) -> Any:
        """Unpickles a function. One without a closure is kept, so that its globals last as they do in a module."""
        function = self.functions.pop(part, None) or _unpickled(part)
        if isinstance(function, types.FunctionType) and not function.__closure__ and not function.__defaults__:
            self.functions[part] = function
            if len(self.functions) > _FUNCTIONS_MAX:
                self.functions.popitem(last=False)
        return function


def _unpickled(part: Any) -> Any:
    data, buffers = part
    return pickle.loads(_mapped(data) if isinstance(data, int) else data, buffers=list(map(_mapped, buffers)))


def _mapped(blob: int) -> mmap.mmap:
    """Maps a blob privately, so that all interpreters share its memory and no call sees another's changes."""
    with open(os.path.join(_remote_setup.HERE, _remote_frames.BLOBS, str(blob)), "rb") as file:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)


def _share_globals(initializer: Any) -> None:
    """Gives the globals that the initializer has left to the later functions of its module.

    A function that is pickled by value brings a copy of the caller's globals, in which it would not see them.
    """
    namespace = getattr(getattr(initializer, "func", initializer), "__globals__", {})
    library = cloudpickle.cloudpickle
    set_state = library._function_setstate
    code = (types.FunctionType, type, types.ModuleType)

    def set_state_and_globals(function: Any, state: Any) -> None:
        set_state(function, state)
        name = namespace.get("__name__")
        if function.__globals__.get("__name__") == name:
            for key, value in namespace.items():
                # The caller may have redefined a function or a class since.
                is_definition = isinstance(value, code) and isinstance(function.__globals__.get(key), code)
                if not is_definition and not key.startswith("__"):
                    function.__globals__[key] = value

    library._function_setstate = set_state_and_globals


def main(calls: str, replies: str, mode: str) -> None:
    for descriptor in (calls, replies):
        os.set_inheritable(int(descriptor), False)
    for stream in (sys.stdout, sys.stderr):
        # Whole lines keep the output of several interpreters apart.
        stream.reconfigure(line_buffering=True, write_through=False, encoding="utf-8")  # type: ignore[union-attr]
    for folder in (_remote_setup.MODULES, _remote_setup.FALLBACK_MODULES):
        os.makedirs(os.path.join(_remote_setup.HERE, folder), exist_ok=True)
    _remote_setup.extend_path()
    del sys.argv[1:]
    with open(int(calls), "rb") as input, open(int(replies), "wb") as output, contextlib.suppress(EOFError):
        interpreter = Interpreter(output, mode == "trusted")
        warnings.showwarning = interpreter.show_warning
        while True:
            interpreter.run(_remote_frames.read(input))


if __name__ == "__main__":
    main(*sys.argv[1:])
