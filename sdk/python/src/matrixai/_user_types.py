"""Reconstructs named tuples, dataclasses, enums and exceptions in results from untrusted machines.

A result names its class, but that name is only looked up among the user's own classes that were sent to the machine.
Nothing is imported, and no constructor runs. Any other class is replaced with a generic one that has the same fields.
"""

import collections
import dataclasses
import enum
import functools
import inspect
import types
from collections.abc import Iterable
from typing import Any

# Creating a class is slow, and its cost grows with its fields.
_FIELDS_MAX = 10_000


class UserTypes:
    """The classes that results may be instances of."""

    def __init__(self, classes: Iterable[type] = ()) -> None:
        # Exclude classes with a finalizer, which would run automatically on untrusted values.
        self._classes = {(one.__module__, one.__name__): one for one in classes if not hasattr(one, "__del__")}

    def find(self, module: str, name: str) -> type | None:
        """The user's class with this name, if there is one."""
        return self._classes.get((module, name))

    def named_tuple(self, module: str, name: str, fields: dict[Any, Any]) -> Any:
        """An instance of the user's named tuple, or else of a new one with this name and these fields."""
        known = self._classes.get((module, name))
        if known and issubclass(known, tuple) and getattr(known, "_fields", None) == tuple(fields):
            return tuple.__new__(known, fields.values())
        return _neutral_tuple(name, _names(fields), tuple(fields.values()))

    def dataclass(self, module: str, name: str, fields: dict[Any, Any]) -> Any:
        """An instance of the user's dataclass, or else a `SimpleNamespace`."""
        known = self._classes.get((module, name))
        if known is None or not _is_dataclass_with(known, _names(fields)):
            return namespace(fields)
        instance: object = object.__new__(known)
        for field, value in fields.items():
            object.__setattr__(instance, field, value)
        return instance

    def enum_member(self, module: str, name: str, member: str, value: tuple[Any]) -> Any:
        """The member of the user's enum, or else its value."""
        known = self._classes.get((module, name))
        return known.__members__[member] if known and issubclass(known, enum.Enum) else value[0]


def namespace(fields: dict[Any, Any]) -> types.SimpleNamespace:
    """A `SimpleNamespace` with these attributes."""
    # numpy would take an attribute `__array_interface__` for the address of an array's memory.
    if any(name.startswith("__") for name in _names(fields)):
        raise ValueError("the name of a field may not start with two underscores")
    return types.SimpleNamespace(**fields)


def _names(fields: dict[Any, Any]) -> tuple[str, ...]:
    if len(fields) > _FIELDS_MAX or any(type(name) is not str for name in fields):
        raise ValueError(f"a record may have at most {_FIELDS_MAX} fields, all named by strings")
    return tuple(fields)


def _is_dataclass_with(kind: type, names: tuple[str, ...]) -> bool:
    """Whether a class is a dataclass with exactly these fields, and setting them calls no descriptor of the user's."""
    if not dataclasses.is_dataclass(kind) or tuple(field.name for field in dataclasses.fields(kind)) != names:
        return False
    attributes = (inspect.getattr_static(kind, name, None) for name in names)
    return all(inspect.ismemberdescriptor(one) or not inspect.isdatadescriptor(one) for one in attributes)


def _neutral_tuple(name: str, fields: tuple[str, ...], values: tuple[Any, ...]) -> Any:
    return _neutral_tuple_class(name, fields)._make(values)


@functools.lru_cache(maxsize=256)
def _neutral_tuple_class(name: str, fields: tuple[str, ...]) -> Any:
    # `namedtuple` accepts only identifiers as names.
    factory: Any = collections.namedtuple
    made = factory(name, fields, rename=True)
    # No module has this class, so `pickle` could not save such a result otherwise.
    made.__reduce__ = lambda self: (_neutral_tuple, (name, fields, tuple(self)))
    return made
