"""The rewards of `Cluster.train`. Functions run in this process, and the program calls them through local sockets."""

import functools
import hashlib
import os
import re
import socket
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from types import CodeType
from typing import Any, TypeAlias

from . import _reward_host
from ._errors import LocalError, UsageError
from ._options import FilePath

Reward: TypeAlias = FilePath | Callable[..., Any]
"""The name of a built-in reward, the path of a program, or a function with the signature of TRL's reward functions."""

# The path of a Unix socket may have only about 100 bytes.
_NAME_CHARACTERS_MAX = 24

if sys.platform == "win32":

    class _Listener(_reward_host.LoopbackListener):
        """Publishes its port and its secret in a file."""

        def __init__(self, path: str) -> None:
            super().__init__()
            with open(path, "wb") as file:
                file.write(self.line)

else:

    class _Listener:
        """Listens on a Unix socket."""

        def __init__(self, path: str) -> None:
            self.server, self._path = socket.socket(socket.AF_UNIX), path
            try:
                self.server.bind(path)
            except OSError as error:
                self.server.close()
                raise LocalError(f"cannot create the socket {path} ({error}): set TMPDIR to a shorter path") from error
            self.server.listen()

        def accept(self) -> socket.socket:
            return self.server.accept()[0]

        def connect(self) -> socket.socket:
            connection = socket.socket(socket.AF_UNIX)
            connection.connect(self._path)
            return connection


def listed(rewards: Reward | Sequence[Reward]) -> list[Any]:
    """Returns one or several rewards as a list."""
    return list(rewards) if isinstance(rewards, list | tuple) else [rewards]


@contextmanager
def arguments(rewards: Reward | Sequence[Reward], weights: Sequence[float] | None) -> Iterator[list[str]]:
    """Yields the options `--reward`, and serves the functions among the rewards until the `with` block ends."""
    given = listed(rewards)
    if weights is not None and len(weights) != len(given):
        raise UsageError(f"reward_weights has {len(weights)} numbers for {len(given)} rewards")
    with ExitStack() as stack:
        args = []
        for index, reward in enumerate(given):
            if callable(reward):
                reward = "socket:" + stack.enter_context(_served(reward))
            elif not isinstance(reward, str | os.PathLike):
                raise UsageError(f"a reward must be a name, a path or a function, not {type(reward).__name__}")
            weight = "" if weights is None else f"{float(weights[index])}:"
            args.append(f"--reward={weight}{os.fspath(reward)}")
        yield args


@contextmanager
def _served(function: Callable[..., Any]) -> Iterator[str]:
    """Yields the path of a socket in a directory that only this user can enter."""
    inner, bound = function, []
    if isinstance(function, functools.partial):
        # Other values may print their address, which differs in every process.
        values = [*enumerate(function.args), *sorted(function.keywords.items())]
        inner, bound = function.func, [of for of in values if isinstance(of[1], str | int | float | None)]
    name = re.sub(r"[^A-Za-z0-9_]", "", getattr(inner, "__name__", type(inner).__name__))[:_NAME_CHARACTERS_MAX]
    fingerprint = repr((_fingerprint(getattr(inner, "__code__", None)), bound))
    identity = f"{name} {hashlib.sha256(fingerprint.encode()).hexdigest()}"
    has_ended = threading.Event()

    def answer(connection: socket.socket) -> None:
        # The program closes the connection if a call takes too long.
        with connection, suppress(OSError):
            _reward_host.serve(function, identity, connection)

    def accept(listener: _Listener) -> None:
        while True:
            connection = listener.accept()
            if has_ended.is_set():
                return connection.close()
            threading.Thread(target=answer, args=[connection], name=f"reward {name}", daemon=True).start()

    with tempfile.TemporaryDirectory(prefix="reward-") as directory:
        path = os.path.join(directory, name or "function")
        listener = _Listener(path)
        accepting = threading.Thread(target=accept, args=[listener], daemon=True)
        accepting.start()
        try:
            yield path
        finally:
            has_ended.set()
            with listener.server, listener.connect():
                accepting.join()


def _fingerprint(value: Any) -> Any:
    """Returns the instructions and constants of compiled code, in a form that is the same in every process."""
    if isinstance(value, CodeType):
        return value.co_code, value.co_names, [_fingerprint(constant) for constant in value.co_consts]
    return sorted(map(repr, value)) if isinstance(value, frozenset) else value
