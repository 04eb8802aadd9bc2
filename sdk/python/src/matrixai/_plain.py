"""A restricted unpickler for results from untrusted machines, which can only produce plain data.

The usual allow-list in `Unpickler.find_class` is not enough: a pickle could still call the allowed classes with any
arguments, set their attributes, and pass raw pointers to numpy through `__setstate__`. This unpickler implements no
opcode that looks up a name, calls an object or sets state. Types that pickle does not support natively arrive as
persistent ids, each a tag with fields of fixed types (see `_remote_values`).

The unpickler restricts a result's types but not its size, so a large result still costs memory and time.
"""

import pickle
import pickletools
import re
import struct
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID

from . import _plain_arrays, _plain_arrow, _plain_pandas
from ._checks import Tags, exactly, key, shallow
from ._errors import MatrixAIError, UnsafeResult
from ._output import printable
from ._remote_values import DEFAULT_FACTORIES
from ._user_types import UserTypes, namespace


def _text(data: memoryview) -> str:
    return str(data, "utf-8", "surrogatepass")


def _integer(data: memoryview) -> int:
    return int.from_bytes(data, "little", signed=True)


_U8, _U16, _U32, _U64, _I32, _F64 = map(struct.Struct, ("<B", "<H", "<I", "<Q", "<i", ">d"))
_CODES = {opcode.name: ord(opcode.code) for opcode in pickletools.opcodes}
_NAMES = {code: name for name, code in _CODES.items()}


def _by_code(**by_name: Any) -> dict[int, Any]:
    return {_CODES[name]: value for name, value in by_name.items()}


_NUMBERS: dict[int, struct.Struct] = _by_code(BININT1=_U8, BININT2=_U16, BININT=_I32, BINFLOAT=_F64)
# These opcodes are followed by a length and by that many bytes.
_SIZED: dict[int, tuple[struct.Struct, Callable[[memoryview], Any]]] = {
    **_by_code(SHORT_BINUNICODE=(_U8, _text), BINUNICODE=(_U32, _text), BINUNICODE8=(_U64, _text)),
    **_by_code(SHORT_BINBYTES=(_U8, bytes), BINBYTES=(_U32, bytes), BINBYTES8=(_U64, bytes)),
    **_by_code(BYTEARRAY8=(_U64, bytearray), LONG1=(_U8, _integer), LONG4=(_U32, _integer)),
}
_GETS: dict[int, struct.Struct] = _by_code(BINGET=_U8, LONG_BINGET=_U32)
_CONSTANTS = _by_code(NONE=None, NEWTRUE=True, NEWFALSE=False, EMPTY_TUPLE=())
_EMPTIES = _by_code(EMPTY_LIST=list, EMPTY_DICT=dict, EMPTY_SET=set)
# The number of bytes that follow these opcodes, which have no effect.
_SKIPPED = _by_code(PROTO=1, FRAME=8)
# The number of values that these opcodes pop. With 0, an opcode pops everything above the last mark.
_POPPING = _by_code(TUPLE1=1, TUPLE2=2, TUPLE3=3, APPEND=1, SETITEM=2, POP=1, BINPERSID=1)
_POPPING |= _by_code(TUPLE=0, APPENDS=0, SETITEMS=0, ADDITEMS=0, FROZENSET=0, POP_MARK=0)
_MEMOIZE, _MARK, _STOP = _CODES["MEMOIZE"], _CODES["MARK"], _CODES["STOP"]
# A run of BINFLOAT, BININT1, BININT2, BININT, NONE, NEWTRUE and NEWFALSE. Each has a fixed length and only pushes a
# constant, so the fast C unpickler splits a match into the same opcodes, and can do nothing else with it.
_NUMBER_RUN = re.compile(rb"(?:G.{8}|K.|M.{2}|J.{4}|[N\x88\x89]){8,1000}", re.DOTALL)
_NO_USER_TYPES = UserTypes()


def load(data: bytes | bytearray | memoryview, user_types: UserTypes | None = None) -> Any:
    """Decodes a pickle. Named tuples, dataclasses and enums get their class if it is among `user_types`.

    Raises:
        UnsafeResult: The pickle contains more than plain data, or is corrupted.
        LocalError: The pickle contains data of a library that is not installed.
    """
    try:
        return _interpret(memoryview(data), user_types or _NO_USER_TYPES)
    except MatrixAIError:
        raise
    except Exception as error:  # noqa: BLE001 - each library rejects invalid data with exceptions of its own
        reason = printable(str(error)[:200])
        raise UnsafeResult(f"a result is corrupted: {type(error).__name__}: {reason}") from None


def _interpret(data: memoryview, user_types: UserTypes) -> Any:
    # This loop decodes the opcodes itself, because `pickletools.genops` is slow and copies large buffers twice.
    stack: list[Any] = []
    below_marks: list[list[Any]] = []
    memo: list[Any] = []
    position = 0
    while True:
        code = data[position]
        position += 1
        if code == _MEMOIZE:
            memo.append(stack[-1])
        elif code in _NUMBERS:
            layout = _NUMBERS[code]
            stack += layout.unpack_from(data, position)
            position += layout.size
        elif code in _SIZED:
            layout, convert = _SIZED[code]
            start = position + layout.size
            position = start + layout.unpack_from(data, position)[0]
            if position > len(data):
                raise ValueError("the data is truncated")
            stack.append(convert(data[start:position]))
        elif code in _GETS:
            layout = _GETS[code]
            stack.append(memo[layout.unpack_from(data, position)[0]])
            position += layout.size
        elif code in _POPPING:
            if count := _POPPING[code]:
                values = [stack.pop()] if count == 1 else [stack.pop() for _ in range(count)][::-1]
            else:
                values, stack = stack, below_marks.pop()
            _combine(_NAMES[code], values, stack, user_types)
        elif code == _MARK:
            below_marks.append(stack)
            stack = []
            if run := _NUMBER_RUN.match(data, position):
                stack = pickle.loads(pickle.MARK + run[0] + pickle.LIST + pickle.STOP)
                position = run.end()
        elif code in _CONSTANTS:
            stack.append(_CONSTANTS[code])
        elif code in _EMPTIES:
            stack.append(_EMPTIES[code]())
        elif code in _SKIPPED:
            position += _SKIPPED[code]
        elif code == _STOP:
            (value,) = stack
            return value
        else:
            reason = f"a machine sent a result that is not plain data (pickle opcode {_NAMES.get(code, code)})"
            raise UnsafeResult(f"{reason}; no code from it was run")


def _combine(name: str, values: list[Any], stack: list[Any], user_types: UserTypes) -> None:
    """Executes an opcode on the values that it popped from the stack."""
    if name.startswith("TUPLE"):
        stack.append(tuple(values))
    elif name.startswith("APPEND"):
        exactly(list, stack[-1]).extend(values)
    elif name.startswith("SETITEM"):
        exactly(dict, stack[-1]).update(zip(map(key, values[::2]), values[1::2], strict=True))
    elif name == "ADDITEMS":
        exactly(set, stack[-1]).update(map(key, values))
    elif name == "FROZENSET":
        stack.append(frozenset(map(key, values)))
    elif name == "BINPERSID":
        tag, *fields = exactly(tuple, values[0])
        make, kinds = _TAGS[exactly(str, tag)]
        for kind, field in zip(kinds, fields, strict=True):
            if kind is not object:
                exactly(kind, field)
        stack.append(make(user_types, *fields) if tag in _USER_TAGS else make(*fields))


_USER_TAGS: Tags = {
    "namedtuple": (UserTypes.named_tuple, (str, str, dict)),
    "dataclass": (UserTypes.dataclass, (str, str, dict)),
    "enum": (UserTypes.enum_member, (str, str, str, tuple)),
}
_TAGS: Tags = {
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
    "deque": (lambda items, length_max: deque(shallow(items), None if length_max < 0 else length_max), (list, int)),
    "range": (range, (int, int, int)),
    "SimpleNamespace": (namespace, (dict,)),
    "path": (PurePosixPath, (str,)),
    **_USER_TAGS,
    **_plain_arrays.TAGS,
    **_plain_arrow.TAGS,
    **_plain_pandas.TAGS,
}
