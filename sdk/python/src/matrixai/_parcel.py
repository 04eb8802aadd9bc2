"""The folder that goes to the machines of a `map`: the function, the items, and all that it takes to read them."""

import functools
import inspect
import shutil
import site
import sysconfig
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import cloudpickle

from . import _remote
from ._errors import UsageError

RUNNER = "_remote.py"

# Which modules cloudpickle sends by value is a setting of the whole process.
_registry = threading.Lock()


def write(folder: Path, function: object, chunks: Sequence[Sequence[object]]) -> None:
    """Makes the folder. Raises `UsageError` if something cannot be pickled."""
    library = Path(cloudpickle.__file__).parent
    shutil.copytree(library, folder / "cloudpickle", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copyfile(_remote.__file__, folder / RUNNER)
    with _own_module_by_value(function), (folder / _remote.ITEMS).open("wb") as file:
        (folder / _remote.FUNCTION).write_bytes(_pickled("the function", function))
        table, first = bytearray(), 0
        file.seek(_remote.ENTRY.size * len(chunks))
        for chunk in chunks:
            data = _pickled(f"an item (from {first} on)", chunk)
            table += _remote.ENTRY.pack(first, file.tell(), len(data))
            file.write(data)
            first += len(chunk)
        file.seek(0)
        file.write(table)


def _pickled(what: str, value: object) -> bytes:
    try:
        return bytes(cloudpickle.dumps(value, _remote.PROTOCOL))
    except Exception as error:
        raise UsageError(f"{what} cannot be sent: {error}", "not_picklable") from error


@contextmanager
def _own_module_by_value(function: object) -> Iterator[None]:
    """Treats the user's file that holds the function as cloudpickle treats `__main__`: no machine can import it."""
    while isinstance(function, functools.partial):
        function = function.func
    module = inspect.getmodule(function)
    file = Path(getattr(module, "__file__", None) or "").resolve()
    installed = [sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages()]
    is_own = file.suffix == ".py" and not any(file.is_relative_to(Path(place).resolve()) for place in installed)
    with _registry:
        if module is None or not is_own or module.__name__ in cloudpickle.list_registry_pickle_by_value():
            yield
            return
        cloudpickle.register_pickle_by_value(module)
        try:
            yield
        finally:
            cloudpickle.unregister_pickle_by_value(module)
