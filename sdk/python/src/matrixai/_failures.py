"""Turns the reports of `_remote_reports` into exceptions and warnings. The reports come from untrusted machines.

A class name is looked up only among the built-in exceptions and the user's own classes. No constructor runs, and the
arguments and attributes are plain data.
"""

import base64
import builtins
import functools
import importlib.util
import inspect
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from . import _modules, _plain, _sources
from ._errors import JobFailed, MatrixAIError, RemoteError, UnsafeResult
from ._output import printable
from ._remote_reports import BUILT_IN_FIELDS, GROUP_DEPTH_MAX, PARTS_MAX, TEXT_CHARACTERS_MAX, attributes_of
from ._user_types import UserTypes

PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"

_Error = TypeVar("_Error", bound=Exception)

_BUILT_INS = {name: one for name, one in vars(builtins).items() if isinstance(one, type) and issubclass(one, Exception)}
# Python 3.10 has no exception groups.
_GROUP: Any = getattr(builtins, "BaseExceptionGroup", ())
# Python prints as many spaces as the offset of a `SyntaxError`.
_POSITION_MAX = 1 << 24
_WARNINGS_REMEMBERED_MAX = 10_000
# The warnings that have been shown, by file, so that one from each of a thousand tasks appears once.
_shown: dict[str, dict[Any, Any]] = {}


def error_of(
    report: object, where: str, user_types: UserTypes, *, exact_type: bool = False
) -> tuple[int | None, BaseException]:
    """Parses a report of `_remote.failure` into an item index and an exception, which is always an `Exception`.

    Args:
        report: The report, as decoded from JSON.
        where: The call and the machine, for messages.
        user_types: The user's classes that the exception may be an instance of.
        exact_type: Whether to return an instance of exactly the built-in or the user's class, whose `__cause__` is a
            `RemoteError`. Otherwise the exception is an instance of both.

    Raises:
        ValueError: The report is malformed.
    """
    match report:
        case {"kind": "exception", "name": str(name), "traceback": str(text), "index": int() | None as index, **state}:
            name, text = _clean(name), _sources.annotated(_clean(text))
            message = f"{name}{_for_item(index)}, in {where}\n\n{text.rstrip()}{_import_advice(state.get('module'))}"
            remote = RemoteError(message, name, text, index)
            original = _rebuild(state, user_types, 0)
            if original is None:
                return index, remote
            if exact_type:
                _set(original, "__cause__", remote)
                return index, original
            return index, _combine(original, message, vars(remote))
        case {"kind": "python_version", "name": str(version)}:
            reason = f"{where} has Python {_clean(version)}, but this function needs Python {PYTHON_VERSION}"
            return None, JobFailed(f'{reason}: add image="python:{PYTHON_VERSION}"', "python_version")
        case {"kind": "not_plain", "name": str(name), "index": int() | None as index}:
            advice = "return plain data, or add trust_results=True to let the job's machines run any code locally"
            return index, UnsafeResult(f"{where} returned a {_clean(name)}{_for_item(index)}: {advice}")
    raise ValueError("the task's failure report is malformed")


def append_to_message(error: MatrixAIError, text: str) -> None:
    """Extends an error's message, without changing the `args` that it has from a remote exception."""
    if isinstance(error, _Combined):
        vars(error)["_message"] += text
    else:
        error.args = (f"{error}{text}",)


def warn(report: object) -> None:
    """Issues the warning that `_remote.warning` has described, under this process's warning filters.

    Raises:
        ValueError: The report is malformed.
        Warning: A filter turns the warning into an error.
    """
    match report:
        case {"kind": "warning", "classes": classes, "text": str(text), "filename": str(file), "lineno": int(line)} if (
            names := _class_names(classes)
        ):
            category = next(filter(None, (_warning_category(*name) for name in names)), UserWarning)
            prefix = "" if category.__name__ == names[0][1] else f"{names[0][1]}: "
            # Python would open any other file to show the line, unless its name is in angle brackets.
            file = file if _sources.is_pickled(file) else f"<{_clean(file)}>"
            if sum(map(len, _shown.values())) + len(_shown) > _WARNINGS_REMEMBERED_MAX:
                _shown.clear()
            line, registry = min(max(line, 0), _POSITION_MAX), _shown.setdefault(file, {})
            # The default filters show a `DeprecationWarning` only from `__main__`, and the machine has applied them.
            warnings.warn_explicit(_clean(prefix + text), category, file, line, "__main__", registry)
        case _:
            raise ValueError("the task's warning report is malformed")


class _Text(str):
    """A string that prints differently: it stands for a value that is not plain data, or has control characters."""

    shown: str
    represented: str

    def __str__(self) -> str:
        return self.shown

    def __repr__(self) -> str:
        return self.represented


class _Combined(RemoteError):
    """The base of the classes that derive from both `RemoteError` and the class of a remote exception."""

    # These hide slots and properties of the same names in the user's class.
    type_name = traceback = ""
    index = None
    results: Any = None

    def __str__(self) -> str:
        return str(vars(self)["_message"])

    def __reduce__(self) -> tuple[Any, ...]:
        return _combine, (self.original, str(self), {name: getattr(self, name) for name in vars(RemoteError(""))})


def _rebuild(state: Any, user_types: UserTypes, depth: int) -> Exception | None:
    """Returns an instance of the first of the reported classes that is allowed, if there is one."""
    match state:
        case {"classes": classes, "args": list(encoded), "attributes": dict(named), "text": str() | None as text} if (
            max(len(encoded), len(named)) <= PARTS_MAX and depth <= GROUP_DEPTH_MAX
        ):
            args = tuple(_value(one, user_types) for one in encoded)
            attributes = {name: _value(one, user_types) for name, one in named.items()}
        case _:
            raise ValueError("the task's failure report is malformed")
    if isinstance(members := state.get("members"), list):
        rebuilt = (_rebuild(member, user_types, depth + 1) for member in members[:PARTS_MAX])
        args = (*args[:1], [member for member in rebuilt if member is not None])
    for kind, is_reported_class in _allowed_classes(classes, user_types):
        # A built-in base class lacks the `__str__` of the reported class, so it gets the finished message.
        needs_text = not is_reported_class and kind.__module__ == "builtins"
        # A class is passed over if the state does not suit it, or if it cannot be created without its constructor.
        with suppress(TypeError, ValueError):
            if needs_text and text is not None and members is None:
                return _instance(kind, (_substitute(text, text),), attributes)
            return _instance(kind, args, attributes)
    return None


def _allowed_classes(classes: object, user_types: UserTypes) -> Iterator[tuple[type[Exception], bool]]:
    for place, (module, name) in enumerate(_class_names(classes)):
        kind = _BUILT_INS.get(name) if module == "builtins" else user_types.find(module, name)
        if (
            kind
            and issubclass(kind, Exception)
            and not issubclass(kind, KeyboardInterrupt | SystemExit | GeneratorExit)
        ):
            yield kind, place == 0


def _class_names(classes: object) -> list[tuple[str, str]]:
    if not isinstance(classes, list) or not all(
        type(one) is list and list(map(type, one)) == [str, str] for one in classes
    ):
        raise ValueError("the task's report has a malformed list of classes")
    return [(module, name) for module, name in classes[:PARTS_MAX]]


def _value(encoded: object, user_types: UserTypes) -> Any:
    match encoded:
        case [str(shown), str(represented)]:
            return _substitute(shown, represented)
        case str():
            try:
                value = _plain.load(base64.b64decode(encoded), user_types)
            except MatrixAIError as error:
                return f"<unreadable: {error}>"
            # The string keeps its value, but an uncaught exception must not print its control characters.
            return _substitute(value, repr(value)) if type(value) is str and printable(value) != value else value
    raise ValueError("the task's failure report has a malformed value")


def _substitute(text: str, represented: str) -> _Text:
    substitute = _Text(text)
    substitute.shown, substitute.represented = printable(text), printable(represented)
    return substitute


def _instance(kind: type[_Error], args: tuple[Any, ...], attributes: dict[str, Any]) -> _Error:
    """Creates an exception without running any code of its class. Raises `TypeError` or `ValueError` if it cannot."""
    error = _allocate(kind, args)
    _set(error, "args", args)
    fields = {
        name: of for base, known in BUILT_IN_FIELDS.items() if issubclass(kind, base) for name, of in known.items()
    }
    if issubclass(kind, UnicodeEncodeError | UnicodeDecodeError | UnicodeTranslateError):
        _check_unicode_fields(kind, attributes)
    for name, value in attributes.items():
        declared = inspect.getattr_static(kind, name, None)
        if name == "__notes__" and isinstance(value, list):
            vars(error)[name] = [printable(note) for note in value if isinstance(note, str)]
        elif name.startswith("__") or name == "print_file_and_line" or not isinstance(value, fields.get(name, object)):
            continue
        elif issubclass(kind, SyntaxError) and name in fields:
            _set(error, name, _clean(value) if isinstance(value, str) else min(max(value, 0), _POSITION_MAX))
        elif inspect.ismemberdescriptor(declared):
            # Other members of built-in classes would bypass the check of their types.
            if name in fields or declared.__objclass__.__module__ != "builtins":
                declared.__set__(error, value)
        elif not hasattr(declared, "__get__"):
            vars(error)[name] = value
    if isinstance(error, SyntaxError) and error.text is None:
        # Otherwise Python would read the line from the file that the machine has named.
        _set(error, "text", "")
    if not issubclass(kind, _Combined) and (kind.__module__ != "builtins" or isinstance(error, UnicodeError)):
        # Pickle and `copy` would call the constructor with `args`, which often are not its parameters.
        vars(error)["__reduce_ex__"] = functools.partial(_reduce, error)
    return error


def _allocate(kind: type[_Error], args: tuple[Any, ...]) -> _Error:
    for base in kind.__mro__:
        if base.__module__ == "builtins" and issubclass(base, BaseException):
            # Python accepts only the `__new__` of a base class with the right memory layout.
            with suppress(TypeError):
                new: Callable[..., _Error] = vars(base).get("__new__", BaseException.__new__)
                return new(kind, *(args if issubclass(kind, _GROUP) else ()))
    raise TypeError(f"{kind.__name__} cannot be created without its constructor")


def _check_unicode_fields(kind: type, attributes: dict[str, Any]) -> None:
    """Checks the fields that the C code of these classes uses without a check of its own."""
    match attributes:
        case {"object": bytes() | str() as text, "start": int(start), "end": int(end), "reason": str()}:
            has_encoding = issubclass(kind, UnicodeTranslateError) or isinstance(attributes.get("encoding"), str)
            has_text = isinstance(text, bytes) == issubclass(kind, UnicodeDecodeError)
            if has_encoding and has_text and 0 <= start <= end <= len(text):
                return
    raise ValueError("the fields of a UnicodeError are invalid")


def _set(error: BaseException, name: str, value: object) -> None:
    # The user's class may define `__setattr__`, as a frozen dataclass does, or a property of this name.
    owner = next(base for base in type(error).__mro__ if base.__module__ == "builtins" and name in vars(base))
    vars(owner)[name].__set__(error, value)


def _reduce(error: Exception, _protocol: int) -> tuple[Any, ...]:
    return _instance, (type(error), error.args, attributes_of(error))


@functools.lru_cache(maxsize=256)
def _combined_class(kind: type[Exception]) -> type[_Combined]:
    # `map` sets `results`, even if the user's class is frozen.
    members = {"__module__": __package__, "__setattr__": BaseException.__setattr__}
    return type(f"RemoteError({kind.__name__})", (_Combined, kind), members)


def _combine(original: Exception, message: str, fields: dict[str, Any]) -> RemoteError:
    """Returns a `RemoteError` with these fields that is also an instance of the original's class, or of a base."""
    error = RemoteError(message)
    bases: list[type] = [one for one in type(original).__mro__ if issubclass(one, Exception)]
    for kind in bases:
        # The user's class may refuse subclasses in any way.
        with suppress(Exception):
            error = _instance(_combined_class(kind), original.args, attributes_of(original))
            break
    vars(error).update(fields, code=RemoteError.code, original=original, _message=message)
    if isinstance(error, SyntaxError):
        # Python prints only the `msg` of a `SyntaxError`, so the remote traceback needs another place.
        error.__cause__ = RemoteError(message)
    return error


def _warning_category(module: str, name: str) -> type[Warning] | None:
    """Returns a category from a module that is already imported, if creating and printing it runs no Python code."""
    kind = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    if type(kind) is not type or not issubclass(kind, Warning):
        return None
    hooks = {"__new__", "__init__", "__str__", "__del__"}
    return kind if all(one.__module__ == "builtins" or not hooks & set(vars(one)) for one in kind.__mro__) else None


def _import_advice(module: object) -> str:
    """Returns the remedy for a module that a machine could not import."""
    top = module.partition(".")[0] if isinstance(module, str) else ""
    if not top.isidentifier():
        return ""
    try:
        # Finding a top-level module runs none of its code.
        spec = importlib.util.find_spec(top)
    except (ImportError, ValueError):
        spec = None
    place = spec and next(iter(spec.submodule_search_locations or ()), spec.origin)
    if place and Path(place).exists() and _modules.is_own(place):
        return f'\n\nThe machine lacks your module {top}. Add inputs=["{Path(place).name}"] to send it.'
    remedy = 'Add environment="current"' if spec else 'Install it on this computer and add environment="current"'
    return (
        f"\n\nThe machine lacks the package {top}. {remedy} to install this interpreter's packages on the machines, "
        "or provide it with requirements= or image=."
    )


def _for_item(index: int | None) -> str:
    return "" if index is None else f" for item {index}"


def _clean(text: str) -> str:
    return printable(text[:TEXT_CHARACTERS_MAX])
