"""Checks that the decoders of untrusted results share. A failed check raises an exception that `_plain` converts."""

import dataclasses
import importlib
import sys
from collections import deque
from collections.abc import Callable
from typing import Any, TypeAlias

from ._errors import LocalError, UnsafeResult

Tags: TypeAlias = dict[str, tuple[Callable[..., Any], tuple[type, ...]]]
"""For each tag, the function that builds the value, and its fields' exact types. It checks `object` fields itself."""

# Hashing a tuple recurses without a guard, and visits shared parts again: a small key could crash or hang Python.
_KEY_PARTS_MAX = 1_000
_ATOMS = {str, int, float, bool, bytes, type(None)}
_NESTING_MAX = 32


def exactly(kind: type, value: Any) -> Any:
    """Returns a value if it has exactly this type."""
    if type(value) is not kind:
        raise TypeError(f"{type(value).__name__} in place of {kind.__name__}")
    return value


def key(value: Any) -> Any:
    """Returns a value if hashing it is safe."""
    if type(value) in _ATOMS:
        return value
    parts = [value]
    for part in parts:
        if isinstance(part, tuple | frozenset):
            parts.extend(part)
        elif dataclasses.is_dataclass(part):
            parts.extend(getattr(part, field.name) for field in dataclasses.fields(part))
        if len(parts) > _KEY_PARTS_MAX:
            raise UnsafeResult(f"a result has a key of more than {_KEY_PARTS_MAX} parts")
    return value


def shallow(items: list[Any]) -> list[Any]:
    """Returns the items of a deque or an object array, unless more of these containers are nested deeply in them.

    These containers free their items recursively without a guard, so deep nesting would overflow the C stack.
    """
    array = getattr(sys.modules.get("numpy"), "ndarray", None)
    level = items
    for _ in range(_NESTING_MAX):
        nested = {id(one): one for one in level if type(one) is deque or (type(one) is array and one.dtype.kind == "O")}
        if not nested:
            return items
        level = [item for one in nested.values() for item in (one if type(one) is deque else one.reshape(-1))]
    raise UnsafeResult(f"a result has deques or object arrays that are nested more than {_NESTING_MAX} deep")


def library(name: str) -> Any:
    """Imports a library that a result needs. The name is always a constant, and never comes from a machine."""
    try:
        return importlib.import_module(name)
    except ImportError:
        raise LocalError(f"reading a result needs {name}: install it locally, or return built-in types") from None
