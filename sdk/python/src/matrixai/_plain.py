"""A restricted unpickler for results from untrusted machines, which can only produce plain data.

The usual allow-list in `Unpickler.find_class` is not enough: a pickle could still call the allowed classes with any
arguments, set their attributes, and pass raw pointers to numpy through `__setstate__`. This unpickler implements no
opcode that looks up a name, calls an object or sets state. Types that pickle does not support natively arrive as
persistent ids, each a tag with fields of fixed types (see `_remote.PlainPickler`).

The unpickler restricts a result's types but not its size, so a large result still costs memory and time.
"""

import dataclasses
import importlib
import pickletools
import re
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID

from ._errors import LocalError, UnsafeResult
from ._remote import DEFAULT_FACTORIES
from ._user_types import UserTypes, namespace

_Tags = dict[str, tuple[Callable[..., Any], tuple[type, ...]]]

# Hashing a tuple recurses without a guard, and visits shared parts again: a small key could crash or hang Python.
_KEY_PARTS_MAX = 1_000
_NUMBERS_DTYPE = re.compile(r"[<>|][biufc][0-9]{1,2}")

# Opcodes that push their argument.
_LITERALS = {
    *("BININT", "BININT1", "BININT2", "LONG1", "LONG4", "BINFLOAT"),
    *("SHORT_BINUNICODE", "BINUNICODE", "BINUNICODE8", "SHORT_BINBYTES", "BINBYTES", "BINBYTES8", "BYTEARRAY8"),
}
_CONSTANTS = {"NONE": None, "NEWTRUE": True, "NEWFALSE": False, "EMPTY_TUPLE": ()}
_EMPTIES: dict[str, type] = {"EMPTY_LIST": list, "EMPTY_DICT": dict, "EMPTY_SET": set}
# Opcodes that pop a fixed number of values, and opcodes that pop everything above the last mark.
_COUNTED = {"TUPLE1": 1, "TUPLE2": 2, "TUPLE3": 3, "APPEND": 1, "SETITEM": 2, "POP": 1, "BINPERSID": 1}
_MARKED = {"TUPLE", "APPENDS", "SETITEMS", "ADDITEMS", "FROZENSET", "POP_MARK"}


def load(data: bytes, user_types: UserTypes | None = None) -> Any:
    """Decodes a pickle. Named tuples, dataclasses and enums get their class if it is among `user_types`.

    Raises:
        UnsafeResult: The pickle contains more than plain data, or is corrupted.
        LocalError: The pickle contains numpy data, and numpy is not installed.
    """
    user_types = user_types or UserTypes()
    tags: _Tags = {
        **_TAGS,
        "namedtuple": (user_types.named_tuple, (str, str, dict)),
        "dataclass": (user_types.dataclass, (str, str, dict)),
        "enum": (user_types.enum_member, (str, str, str, tuple)),
    }
    # If warnings are errors, an invalid string escape raises `DeprecationWarning` before its opcode can be refused.
    try:
        return _interpret(data, tags)
    except (
        ValueError,
        TypeError,
        LookupError,
        ArithmeticError,
        RecursionError,
        SyntaxError,
        DeprecationWarning,
    ) as error:
        raise UnsafeResult(f"a result is corrupted: {type(error).__name__}: {str(error)[:200]}") from None


def _interpret(data: bytes, tags: _Tags) -> Any:
    stack: list[Any] = []
    below_marks: list[list[Any]] = []
    memo: list[Any] = []
    for opcode, argument, _ in pickletools.genops(data):
        name = opcode.name
        if name in _LITERALS:
            stack.append(argument)
        elif name == "MEMOIZE":
            memo.append(stack[-1])
        elif name in ("BINGET", "LONG_BINGET"):
            stack.append(memo[_exactly(int, argument)])
        elif name in _CONSTANTS:
            stack.append(_CONSTANTS[name])
        elif name in _EMPTIES:
            stack.append(_EMPTIES[name]())
        elif name == "MARK":
            below_marks.append(stack)
            stack = []
        elif name in _MARKED:
            values, stack = stack, below_marks.pop()
            _combine(name, values, stack, tags)
        elif name in _COUNTED:
            _combine(name, [stack.pop() for _ in range(_COUNTED[name])][::-1], stack, tags)
        elif name not in ("PROTO", "FRAME", "STOP"):
            raise UnsafeResult(
                f"a machine sent a result that is not plain data (pickle opcode {name}); no code from it was run"
            )
    (value,) = stack
    return value


def _combine(name: str, values: list[Any], stack: list[Any], tags: _Tags) -> None:
    """Executes an opcode on the values that it popped from the stack."""
    if name.startswith("TUPLE"):
        stack.append(tuple(values))
    elif name.startswith("APPEND"):
        _exactly(list, stack[-1]).extend(values)
    elif name.startswith("SETITEM"):
        _exactly(dict, stack[-1]).update(zip(map(_key, values[::2]), values[1::2], strict=True))
    elif name == "ADDITEMS":
        _exactly(set, stack[-1]).update(map(_key, values))
    elif name == "FROZENSET":
        stack.append(frozenset(map(_key, values)))
    elif name == "BINPERSID":
        tag, *fields = _exactly(tuple, values[0])
        make, kinds = tags[_exactly(str, tag)]
        stack.append(make(*(_exactly(kind, field) for kind, field in zip(kinds, fields, strict=True))))


def _exactly(kind: type, value: Any) -> Any:
    if type(value) is not kind:
        raise TypeError(f"{type(value).__name__} in place of {kind.__name__}")
    return value


def _key(value: Any) -> Any:
    parts = [value]
    for part in parts:
        if isinstance(part, tuple | frozenset):
            parts.extend(part)
        elif dataclasses.is_dataclass(part):
            parts.extend(getattr(part, field.name) for field in dataclasses.fields(part))
        if len(parts) > _KEY_PARTS_MAX:
            raise UnsafeResult(f"a result has a key of more than {_KEY_PARTS_MAX} parts")
    return value


def _array(dtype: str, shape: tuple[Any, ...], data: bytearray) -> Any:
    if not _NUMBERS_DTYPE.fullmatch(dtype):
        raise UnsafeResult("a result has a non-numeric array")
    try:
        numpy = importlib.import_module("numpy")
    except ImportError:
        raise LocalError("a result contains numpy data: install numpy locally, or return `.tolist()`") from None
    return numpy.frombuffer(data, dtype).reshape([_exactly(int, length) for length in shape])


_TAGS: _Tags = {
    "datetime": (datetime.fromisoformat, (str,)),
    "date": (date.fromisoformat, (str,)),
    "time": (time.fromisoformat, (str,)),
    "timedelta": (timedelta, (int, int, int)),
    "Decimal": (Decimal, (str,)),
    "UUID": (UUID, (str,)),
    "Fraction": (Fraction, (int, int)),
    "complex": (complex, (float, float)),
    "Counter": (Counter, (dict,)),
    "OrderedDict": (OrderedDict, (dict,)),
    "defaultdict": (lambda factory, items: defaultdict(DEFAULT_FACTORIES.get(factory), items), (str, dict)),
    "deque": (lambda items, length_max: deque(items, None if length_max < 0 else length_max), (list, int)),
    "range": (range, (int, int, int)),
    "SimpleNamespace": (namespace, (dict,)),
    "path": (PurePosixPath, (str,)),
    "ndarray": (_array, (str, tuple, bytearray)),
    "numpy scalar": (lambda *fields: _array(*fields)[()], (str, tuple, bytearray)),
}
