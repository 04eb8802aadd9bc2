"""Describes exceptions and warnings on a machine as JSON, for `_failures`. This file travels with the job."""

from __future__ import annotations

import base64
import builtins
import contextlib
import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING or __package__:
    from . import _remote_values
else:
    import _remote_values

TEXT_CHARACTERS_MAX = 1 << 16
# The most arguments, attributes, base classes and grouped exceptions that a report lists, each.
PARTS_MAX = 100
GROUP_DEPTH_MAX = 8
# The arguments and attributes of an exception share this size. A value that does not fit is described in text.
_STATE_BYTES_MAX = 1 << 20
_DESCRIPTION_CHARACTERS_MAX = 1_000
# The attributes that built-in exceptions store outside `__dict__`, with their types.
BUILT_IN_FIELDS: dict[type, dict[str, Any]] = {
    OSError: {"errno": object, "strerror": object, "filename": object, "filename2": object},
    ImportError: {"msg": str, "name": str, "path": str},
    AttributeError: {"name": str},
    NameError: {"name": str},
    StopIteration: {"value": object},
    SyntaxError: {"msg": str, "filename": str, "text": str, "lineno": int, "offset": int},
    UnicodeError: {"encoding": str, "object": (str, bytes), "start": int, "end": int, "reason": str},
}


def failure(error: BaseException, index: int | None) -> dict[str, Any]:
    """Converts an exception to JSON. `index` is the item's index, or None if the exception belongs to no item.

    The traceback omits its first frame, which is the one that has caught the exception.
    """
    if isinstance(error, _remote_values.NotPlain):
        return {"kind": "not_plain", "name": str(error), "traceback": "", "index": index}
    below_runner = error.__traceback__ and error.__traceback__.tb_next
    return {
        "kind": "exception",
        "name": type(error).__qualname__,
        "traceback": _shortened("".join(traceback.format_exception(type(error), error, below_runner))),
        "index": index,
        "module": _missing_module(error),
        **_StateEncoder().exception(error, 0),
    }


def warning(message: Warning | str, category: type, filename: str, lineno: int) -> dict[str, Any]:
    """Converts the arguments of `warnings.showwarning` to JSON."""
    text = _shortened(_text(str, message))
    return {"kind": "warning", "classes": _classes(category), "text": text, "filename": filename, "lineno": lineno}


def attributes_of(error: BaseException) -> dict[str, Any]:
    """Returns an exception's attributes, including those in slots and in the fields of built-in classes."""
    names = [name for kind, fields in BUILT_IN_FIELDS.items() if isinstance(error, kind) for name in fields]
    for kind in type(error).__mro__:
        slots = vars(kind).get("__slots__", ())
        names += [slots] if isinstance(slots, str) else slots
    found = {name: getattr(error, name) for name in names if getattr(error, name, None) is not None}
    found.update(vars(error))
    return {name: value for name, value in found.items() if name == "__notes__" or not name.startswith("__")}


class _StateEncoder:
    """Encodes the state of an exception, and of the members of an exception group, within one size limit."""

    def __init__(self) -> None:
        self.bytes_left = _STATE_BYTES_MAX

    def exception(self, error: BaseException, depth: int) -> dict[str, Any]:
        """Returns the exception's classes, arguments and attributes."""
        kind: Any = type(error)
        state: dict[str, Any] = {"classes": _classes(kind)}
        if isinstance(error, getattr(builtins, "BaseExceptionGroup", ())):
            group: Any = error
            members = group.exceptions[:PARTS_MAX] if depth < GROUP_DEPTH_MAX else ()
            state["members"] = [self.exception(member, depth + 1) for member in members if self.bytes_left > 0]
            state["args"] = [self.value(group.message)]
        else:
            state["args"] = [self.value(argument) for argument in error.args[:PARTS_MAX]]
        state["attributes"] = {
            name: self.value(value) for name, value in list(attributes_of(error).items())[:PARTS_MAX]
        }
        # If the caller must substitute the built-in base class, that class cannot format the same message.
        base: Any = next(one for one in kind.__mro__ if one.__module__ == "builtins")
        text = _text(str, error)
        state["text"] = None if text == _text(base.__str__, error) else _shortened(text)
        self.bytes_left -= len(state["text"] or "") + _DESCRIPTION_CHARACTERS_MAX
        return state

    def value(self, value: object) -> str | list[str]:
        """Returns plain data in Base64, and the `str` and `repr` of any other value."""
        with contextlib.suppress(Exception):
            data = _remote_values.dump_plain(value)
            if len(data) <= self.bytes_left:
                self.bytes_left -= len(data)
                return base64.b64encode(data).decode()
        texts = [_shortened(_text(convert, value), _DESCRIPTION_CHARACTERS_MAX) for convert in (str, repr)]
        self.bytes_left -= sum(map(len, texts))
        return texts


def _classes(kind: type) -> list[list[str]]:
    return [[str(one.__module__), one.__name__] for one in kind.__mro__[:-1][:PARTS_MAX]]


def _missing_module(error: BaseException) -> str | None:
    """Returns the module that could not be imported. Libraries often wrap that error in one of their own."""
    for one in (error, error.__cause__, error.__context__ if isinstance(error, ImportError) else None):
        if isinstance(one, ModuleNotFoundError) and isinstance(one.name, str):
            return one.name
    return None


def _text(convert: Callable[[Any], str], value: object) -> str:
    try:
        return convert(value)
    except Exception:  # noqa: BLE001 - a broken `__str__` must not hide the failure that is being reported
        return f"<unprintable {type(value).__name__}>"


def _shortened(text: str, length_max: int = TEXT_CHARACTERS_MAX) -> str:
    half = length_max // 2 - 2
    return text if len(text) <= length_max else f"{text[:half]} … {text[-half:]}"
