"""Pickles functions for the machines, and builds the directory that `map` sends to them."""

import functools
import inspect
import io
import json
import shutil
import sys
import sysconfig
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from pickle import PickleBuffer
from types import CodeType, FunctionType, ModuleType
from typing import Any

import cloudpickle

from . import _modules, _remote, _sources, _system
from ._errors import UsageError
from ._options import JobOptions
from ._remote_setup import FALLBACK_MODULES, MODULES, PACKAGES, identity, is_package_directory
from ._user_types import UserTypes

RUNNER = "_remote.py"
# The files of this package that a machine needs side by side.
RUNTIME_FILES = (RUNNER, "_remote_setup.py", "_remote_values.py", "_remote_reports.py")

# cloudpickle's registry of modules to pickle by value is global to the process, so access to it is locked.
_registry = threading.Lock()


@dataclass
class References:
    """The modules and classes that a job's pickles refer to."""

    modules: set[str] = field(default_factory=set)
    """Names of modules that the machine may import."""
    classes: list[type] = field(default_factory=list)


class RecordingPickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles as cloudpickle does, and records the references."""

    def __init__(
        self, file: object, references: References, buffer_callback: Callable[[PickleBuffer], bool] | None = None
    ) -> None:
        super().__init__(file, _remote.PROTOCOL, buffer_callback)
        self.references = references

    def reducer_override(self, value: Any) -> Any:
        if portable := _system.reduce_for_linux(value):
            return portable
        reduced = super().reducer_override(value)
        if isinstance(value, type):
            self.references.classes.append(value)
        if isinstance(value, CodeType):
            self.references.modules.update(_modules.imported_by_code(value))
            return _sources.reduce_code(value)
        if isinstance(value, ModuleType):
            self.references.modules.add(value.__name__)
        elif reduced is NotImplemented and (isinstance(value, type | FunctionType) or callable(value)):
            # It is pickled by its name. That includes decorated functions, such as those of `functools.cache`.
            self.references.modules.add(getattr(value, "__module__", None) or "")
        return reduced


def write(folder: Path, function: object, chunks: Sequence[Sequence[object]], shares_packages: bool) -> UserTypes:
    """Writes the directory, and returns the user's classes in it. Raises `UsageError` if pickling fails."""
    references = References()
    copy_runtime(folder, shares_packages)
    with own_module_by_value(function), (folder / _remote.ITEMS).open("wb") as file:
        (folder / _remote.FUNCTION).write_bytes(_pickled("the function", function, references))
        table, first = bytearray(), 0
        file.seek(_remote.ENTRY.size * len(chunks))
        for chunk in chunks:
            data = _pickled(f"an item (from {first} on)", chunk, references)
            table += _remote.ENTRY.pack(first, file.tell(), len(data))
            file.write(data)
            first += len(chunk)
        file.seek(0)
        file.write(table)
    classes = references.classes
    for source in _modules.source_files(references.modules):
        copy = folder / place_of(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source.path, copy)
        classes += classes_of(source)
    return user_types(classes)


def may_share_packages(python: str, options: JobOptions) -> bool:
    """Whether a job leaves its packages to the machines. A verified job must find the same ones on all of them."""
    chooses = any(options.get(name) for name in ("image", "requirements", "environment", "verify"))
    return python == "python3" and not chooses


def copy_runtime(folder: Path, shares_packages: bool, further_files: Sequence[str] = ()) -> None:
    """Copies cloudpickle and the files of this package that every machine needs."""
    library = Path(cloudpickle.__file__).parent
    shutil.copytree(library, folder / "cloudpickle", ignore=shutil.ignore_patterns("__pycache__"))
    for name in (*RUNTIME_FILES, *further_files):
        shutil.copyfile(Path(__file__).with_name(name), folder / name)
    directories = filter(is_package_directory, sys.path if shares_packages else ())
    identities = list(filter(None, map(identity, directories)))
    (folder / PACKAGES).write_text(json.dumps([sysconfig.get_platform(), identities]), encoding="utf-8")


def place_of(source: _modules.SourceFile) -> Path:
    """Returns a module's path among the files that are sent."""
    return Path(MODULES if source.is_beside_script else FALLBACK_MODULES, source.relative)


def classes_of(source: _modules.SourceFile) -> list[type]:
    """Returns the classes in a module that is sent, if it is imported here."""
    members = getattr(sys.modules.get(source.module), "__dict__", {})
    return [value for value in members.values() if isinstance(value, type)]


def user_types(classes: Iterable[type]) -> UserTypes:
    """Returns the user's own among these classes."""
    return UserTypes(filter(_is_own_class, {id(one): one for one in classes}.values()))


def _is_own_class(kind: type) -> bool:
    # Exclude this package, which may be an editable installation: a forged `Job` could start any program.
    if kind.__module__.partition(".")[0] == __package__:
        return False
    return kind.__module__ == "__main__" or _modules.is_own(getattr(sys.modules.get(kind.__module__), "__file__", None))


def _pickled(what: str, value: object, references: References) -> bytes:
    try:
        file = io.BytesIO()
        RecordingPickler(file, references).dump(value)
        return file.getvalue()
    except Exception as error:
        raise UsageError(f"{what} cannot be sent: {error}", "not_picklable") from error


@contextmanager
def own_module_by_value(function: object) -> Iterator[None]:
    """Makes cloudpickle serialise the function's own module by value, like `__main__`, since no machine has it."""
    while isinstance(function, functools.partial):
        function = function.func
    module = inspect.getmodule(function)
    file = getattr(module, "__file__", None) or ""
    is_own = file.endswith(".py") and _modules.is_own(file)
    with _registry:
        if module is None or not is_own or module.__name__ in cloudpickle.list_registry_pickle_by_value():
            yield
            return
        cloudpickle.register_pickle_by_value(module)
        try:
            yield
        finally:
            cloudpickle.unregister_pickle_by_value(module)
