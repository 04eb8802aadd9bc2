"""Runs an executor's calls one after another: `python3 _remote_interpreter.py CALLS REPLIES plain|trusted`.

This file is sent with the job. CALLS and REPLIES are the descriptors of pipes to the supervisor. `_packing.py` describes
the body of a call.
"""

from __future__ import annotations

import base64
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
# This module takes the place of the caller's script.
_MAIN = types.ModuleType("__main__")


class Interpreter:
    """The state that lasts from call to call."""

    def __init__(self, replies: Any, is_trusted: bool) -> None:
        self.replies, self.is_trusted = replies, is_trusted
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
            _open_output()
            form, calls = self._load(frame.body)
            results = []
            with _nested_threads() if form == "joblib" else contextlib.nullcontext():
                for function, args, kwargs in calls:
                    _publish(function)
                    results.append(function(*args, **kwargs))
            if frame.kind == Kind.INITIALIZER:
                _share_globals(calls[0][0])
                results = [None]
            kind, body = Kind.RESULT, self.dump(results[0] if form == "single" else results)
            if len(body) > _remote_frames.BODY_BYTES_MAX:
                raise ValueError(f"the result has more than {_remote_frames.BODY_BYTES_MAX >> 30} GiB")
        except BaseException as error:  # noqa: BLE001 - every exception is reported to the caller
            report = _remote.failure(error, None)
            if self.is_trusted:
                with contextlib.suppress(Exception):
                    report["pickled"] = base64.b64encode(self.dump(error)).decode()
            kind, body = Kind.FAILURE, json.dumps(report).encode()
        if os.getpid() != self.pid:
            # The call has forked, and this is the child.
            os._exit(0)
        self.send(kind, body)

    def _load(self, body: bytes | bytearray) -> tuple[str, list[tuple[Any, Any, Any]]]:
        modules, form, function_parts, value_parts, layout = pickle.loads(body)
        if modules > self.modules:
            self.modules = modules
            importlib.invalidate_caches()
        functions, values = list(map(self._function, function_parts)), list(map(_unpickled, value_parts))
        if layout is None:
            return form, [(functions[index], args, kwargs) for index, args, kwargs in values[0]]
        return form, [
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


def _open_output(always: bool = False) -> None:
    """Opens the standard streams, or those that a call has closed. Whole lines keep several interpreters apart."""
    for descriptor, name in ((1, "stdout"), (2, "stderr")):
        if always or getattr(getattr(sys, name), "closed", False):
            setattr(sys, name, os.fdopen(descriptor, "w", 1, "utf-8", "backslashreplace", closefd=False))


def _publish(function: Any) -> None:
    """Lets `pickle` find the definitions of the caller's script by name, which `multiprocessing` needs."""
    namespace = getattr(function, "__globals__", None)
    if isinstance(namespace, dict) and namespace.get("__name__") == "__main__":
        vars(_MAIN).update({name: value for name, value in namespace.items() if callable(value)})


def _nested_threads() -> Any:
    """Gives a nested `Parallel` threads, as joblib's own backends do, because the machine's cores are taken."""
    try:
        joblib = importlib.import_module("joblib")
    except ImportError:
        return contextlib.nullcontext()
    return joblib.parallel_config(backend=joblib.parallel.ThreadingBackend(nesting_level=1), n_jobs=None)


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
    # Unpickling a class again would reset the attributes that the initializer has set.
    classes, set_class_state = list(library._DYNAMIC_CLASS_TRACKER_BY_ID.values()), library._class_setstate
    library._class_setstate = lambda kind, state: kind if kind in classes else set_class_state(kind, state)


def main(calls: str, replies: str, mode: str) -> None:
    for descriptor in (calls, replies):
        os.set_inheritable(int(descriptor), False)
    _open_output(always=True)
    sys.modules["__main__"] = _MAIN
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
