"""Calls a reward function with TRL's signature on behalf of the `matrixai` program.

The program embeds this file and runs it with `python3 -c SOURCE FILE NAME`, so it may import only the standard library.

Each message is one line of JSON. The host first sends an array with a text that identifies the function, or an empty
array if the file is a script. It then answers each group with an array of numbers. In place of either array, a string
gives the reason for a failure.

The connection is a Unix socket. Windows uses loopback TCP instead, as `proto/platform/src/local_socket.rs` describes.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import hashlib
import hmac
import importlib.util
import inspect
import json
import math
import os
import select
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any

# The program adds this column to a row. It has the messages from which the completions were sampled.
_SAMPLED_PROMPT = "matrixai_prompt"
_REWARD_MAX = 1000
_REASON_CHARACTERS_MAX = 500
_SECRET_TIMEOUT_S = 5.0

# A forked process needs a loop of its own, so the key is the process's id.
_loops: dict[int, Any] = {}
_loops_lock = threading.Lock()


class LoopbackListener:
    """Accepts TCP connections from the processes that know `line`. Every user of this computer can reach the port."""

    def __init__(self) -> None:
        self.server, secret = socket.create_server(("127.0.0.1", 0)), os.urandom(16).hex()
        self.line = f"{self.server.getsockname()[1]} {secret}\n".encode()
        self._greeting = f"{secret}\n".encode()

    def accept(self) -> socket.socket:
        """Returns the next connection that begins with the secret."""
        while True:
            connection, received = self.server.accept()[0], b""
            connection.settimeout(_SECRET_TIMEOUT_S)
            with contextlib.suppress(OSError):
                while len(received) < len(self._greeting) and (part := connection.recv(len(self._greeting) - len(received))):
                    received += part
            if hmac.compare_digest(received, self._greeting):
                connection.settimeout(None)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return connection
            connection.close()

    def connect(self) -> socket.socket:
        """Returns a connection to this listener."""
        connection = socket.create_connection(self.server.getsockname())
        connection.sendall(self._greeting)
        return connection


def serve(function: Callable[..., Any], identity: str, connection: socket.socket) -> None:
    """Answers groups until the connection ends."""
    accepted, bound = _accepted_keywords(function), function.keywords if isinstance(function, functools.partial) else {}
    _send(connection, [identity])
    with connection.makefile("rb") as requests:
        for line in requests:
            try:
                arguments = _arguments(json.loads(line))
                names = arguments.keys() if accepted is None else arguments.keys() & accepted
                result = function(**{name: arguments[name] for name in names if name not in bound})
                if inspect.isawaitable(result):
                    result = _awaited(result)
                reply: Any = _numbers(result, len(arguments["completions"]))
            except (Exception, SystemExit) as error:  # noqa: BLE001 (the user's code may raise anything)
                reply = _reason(error)
            _send(connection, reply)


def _awaited(awaitable: Any) -> Any:
    """Runs a coroutine on the one loop of all rewards, because clients and semaphores stay bound to their first."""
    import asyncio

    async def outcome() -> tuple[Any, BaseException | None]:
        try:
            return await awaitable, None
        # `SystemExit` would end the loop.
        except (Exception, SystemExit) as error:  # noqa: BLE001 (the caller raises it again)
            return None, error

    with _loops_lock:
        if os.getpid() not in _loops:
            _loops[os.getpid()] = asyncio.new_event_loop()
            threading.Thread(target=_loops[os.getpid()].run_forever, name="reward loop", daemon=True).start()
    result, error = asyncio.run_coroutine_threadsafe(outcome(), _loops[os.getpid()]).result()
    if error is not None:
        raise error
    return result


def _send(connection: socket.socket, message: Any) -> None:
    connection.sendall(json.dumps(message).encode() + b"\n")


def _accepted_keywords(function: Callable[..., Any]) -> set[str] | None:
    """Returns the names of the function's parameters, or None if it takes any keyword."""
    try:
        parameters = inspect.signature(function).parameters
    except ValueError:
        return None
    return None if any(of.kind is of.VAR_KEYWORD for of in parameters.values()) else set(parameters)


def _arguments(group: dict[str, Any]) -> dict[str, Any]:
    """Returns the keyword arguments that TRL's GRPOTrainer passes to a reward function."""
    row, texts = group["example"], group["completions"]
    sampled = row.pop(_SAMPLED_PROMPT, None)
    prompt = row.get("prompt", "") if sampled is None else _prompt(row, sampled)
    if isinstance(prompt, list):
        texts = [[{"role": "assistant", "content": text}] for text in texts]
    return {
        "trainer_state": None,
        **dict.fromkeys(["log_metric", "log_extra"], _ignore),
        **{name: [value] * len(texts) for name, value in row.items() if name != "prompt"},
        "prompts": [prompt] * len(texts),
        "completions": texts,
        "completion_ids": group["ids"],
    }


def _prompt(row: dict[str, Any], sampled: list[dict[str, Any]]) -> Any:
    """Returns the prompt in the form in which the row has it, which is a text or a list of messages."""
    text = sampled[-1]["content"]
    chats = {name: of for name, of in row.items() if isinstance(of, list) and of and isinstance(of[0], dict)}
    chats = {name: of for name, of in chats.items() if {"role", "from"} & of[0].keys()}
    for name in ("prompt", "messages"):
        # The row's own messages may have further fields, and may end with an answer that the model has not seen.
        own = chats.get(name, [])[: len(sampled)]
        if [isinstance(of, dict) and of.get("content") for of in own] == [of["content"] for of in sampled]:
            return own
    return sampled if chats and text not in row.values() else text


def _ignore(*args: Any, **kwargs: Any) -> None:
    """Stands for TRL's logging functions."""


def _numbers(result: Any, count: int) -> list[float]:
    """Converts the function's result. As in TRL, None and NaN add nothing to a completion's reward."""
    if not hasattr(result, "__iter__") or isinstance(result, (str, bytes, dict)):
        raise TypeError(f"the function must return a list with one reward for each completion, not {result!r}")
    numbers = [0.0 if of is None or math.isnan(of) else float(of) for of in result]
    if len(numbers) != count:
        raise ValueError(f"the function returned {len(numbers)} rewards for {count} completions")
    if any(abs(number) > _REWARD_MAX for number in numbers):
        raise ValueError(f"a reward must be from -{_REWARD_MAX} to {_REWARD_MAX}, not {max(numbers, key=abs)}")
    return numbers


def _reason(error: BaseException) -> str:
    """Describes an exception, with the line of the user's code that it has passed first."""
    frames = traceback.extract_tb(error.__traceback__)
    own = [frame for frame in frames if frame.filename != frames[0].filename and not frame.filename.startswith("<frozen")]
    place = f" (line {own[0].lineno} of {os.path.basename(own[0].filename)})" if own else ""
    reason = f"{type(error).__name__}: {error}"[:_REASON_CHARACTERS_MAX] + place
    return reason.encode(errors="replace").decode()


def _only_function(source: bytes) -> str | None:
    """Returns the name of a file's reward function without running the file, or None if it is a script.

    A reward function has a parameter for the completions, and its own file never uses it.
    """
    try:
        tree = ast.parse(source)
    except SyntaxError:
        # Running the file as a script reports the error.
        return None
    nodes = list(ast.walk(tree))
    if any(isinstance(of, ast.Attribute) and of.attr == "stdin" and getattr(of.value, "id", "") == "sys" for of in nodes):
        return None
    used = {of.id for of in nodes if isinstance(of, ast.Name)}
    names = [
        of.name
        for of in tree.body
        if isinstance(of, (ast.FunctionDef, ast.AsyncFunctionDef))
        and of.name not in used
        and {"completions", "completion_ids"} & {parameter.arg for parameter in of.args.args + of.args.kwonlyargs}
    ]
    if len(names) > 1:
        raise ValueError(f"the file has the reward functions {', '.join(names)}: select one as FILE.py:{names[0]}")
    return names[0] if names else None


def _load(path: str, name: str) -> tuple[Callable[..., Any], str] | None:
    """Imports a file's function, and returns it with its identity."""
    with open(path, "rb") as file:
        source = file.read()
    selected = name or _only_function(source)
    if selected is None:
        return None
    sys.argv = [path]
    sys.path.insert(0, os.path.dirname(os.path.abspath(path)))
    # The processes that `multiprocessing` spawns import the module by its name.
    stem = os.path.splitext(os.path.basename(path))[0]
    spec = importlib.util.spec_from_file_location(stem if stem.isidentifier() and stem not in sys.modules else "matrixai_reward", path)
    assert spec is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    # Compiling the source that was hashed also avoids a stale bytecode cache.
    exec(compile(source, path, "exec", dont_inherit=True), module.__dict__)  # noqa: S102
    function = getattr(module, selected, None)
    if not callable(function):
        raise TypeError(f"the file has no function {selected!r}")
    return function, f"{selected} {hashlib.sha256(source).hexdigest()}"


if sys.platform == "win32":

    def _connect() -> socket.socket:
        """Waits for the program. Its job object ends this process if the program dies."""
        listener = LoopbackListener()
        with listener.server:
            os.write(1, b"\n" + listener.line)
            # The function's output must not go to that pipe, which nobody reads any more.
            os.dup2(2, 1)
            sys.stdout = sys.stderr
            return listener.accept()

else:

    def _connect() -> socket.socket:
        """Takes the connection from the standard input, which neither the function nor its children may read."""
        connection = socket.socket(fileno=os.dup(0))
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        threading.Thread(target=_exit_on_hangup, args=[connection], daemon=True).start()
        return connection

    def _exit_on_hangup(connection: socket.socket) -> None:
        """Ends the process when the program has gone, even if the function never returns."""
        poller = select.poll()
        poller.register(connection, select.POLLHUP)
        poller.poll()
        os._exit(0)


def _main(path: str, name: str) -> None:
    connection = _connect()
    try:
        loaded = _load(path, name)
    except (Exception, SystemExit) as error:  # noqa: BLE001 (the user's code may raise anything)
        return _send(connection, _reason(error))
    if loaded is None:
        return _send(connection, [])
    return serve(*loaded, connection)


if __name__ == "__main__":
    _main(*sys.argv[1:])
