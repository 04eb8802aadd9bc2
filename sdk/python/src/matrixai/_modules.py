"""Finds the user's local modules that a mapped function needs, so that their source files can be sent with the job.

Only modules that are reachable through imports are sent, because other files beside the script may hold secrets.
Installed packages are never sent, because they may be compiled for this computer.
"""

import ast
import dis
import functools
import importlib.util
import site
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import CodeType

from ._errors import UsageError

_FILES_MAX = 2_000
_BYTES_MAX = 64 << 20


@dataclass(frozen=True)
class SourceFile:
    """The file of one module."""

    module: str
    path: Path
    relative: Path
    """The file's path relative to its entry of `sys.path`."""
    is_beside_script: bool
    """If false, the file may belong to an editable installation, and the machine's installed copy is preferred."""


# An executor asks this and the next function for every call.
@functools.lru_cache(maxsize=1_024)
def is_own(file: str | Path | None) -> bool:
    """Whether a module's file or folder is outside the standard library and the installed packages."""
    if not file:
        return False
    path = Path(file).resolve()
    installed = [sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages()]
    if {"site-packages", "dist-packages"} & set(path.parts):
        return False
    return not any(path.is_relative_to(Path(place).resolve()) for place in installed)


@functools.lru_cache(maxsize=1_024)
def imported_by_code(code: CodeType) -> tuple[str, ...]:
    """Returns the module names that the import statements in a function's body may load."""
    module, names = "", []
    for instruction in dis.get_instructions(code):
        if instruction.opname == "IMPORT_NAME":
            module = instruction.argval
            names.append(module)
        elif instruction.opname == "IMPORT_FROM":
            names.append(f"{module}.{instruction.argval}")
    return tuple(names)


def source_files(names: Iterable[str]) -> list[SourceFile]:
    """Returns the source files of the local modules among `names`, and of the local modules they import transitively.

    Raises:
        UsageError: There are more than 2,000 files or 64 MiB.
    """
    found: dict[str, SourceFile] = {}
    pending, seen, size = list(names), set(), 0
    while pending:
        name = pending.pop()
        if name in seen:
            continue
        seen.add(name)
        if "." in name:
            pending.append(name.rpartition(".")[0])
        if (file := _locate(name)) is None:
            continue
        found[name] = file
        size += file.path.stat().st_size
        if len(found) > _FILES_MAX or size > _BYTES_MAX:
            limit = f"{_FILES_MAX} files or {_BYTES_MAX >> 20} MiB"
            raise UsageError(f"the function imports more than {limit} of local modules: install them as a package")
        pending += _imported_by_file(file)
    return list(found.values())


def _locate(name: str) -> SourceFile | None:
    """Finds a module's source file without importing it."""
    top, *rest = name.split(".")
    if top in ("", "__main__", "cloudpickle"):
        return None
    try:
        spec = importlib.util.find_spec(top)
    except (ImportError, ValueError):
        return None
    if spec is None:
        return None
    # Each candidate is a file, its path in the job, and the top-level file or folder that it belongs to.
    candidates = [(Path(spec.origin), Path(f"{top}.py"), Path(spec.origin))] if spec.origin and not rest else []
    if spec.submodule_search_locations is not None:
        endings = [Path(*rest, "__init__.py"), *([Path(*rest[:-1], f"{rest[-1]}.py")] if rest else [])]
        folders = map(Path, spec.submodule_search_locations)
        candidates = [(folder / ending, top / ending, folder) for folder in folders for ending in endings]
    for path, relative, root in candidates:
        if path.suffix == ".py" and path.is_file() and is_own(path):
            beside = {Path(place).resolve() for place in [*sys.path[:1], "."]}
            return SourceFile(name, path, relative, root.parent.resolve() in beside)
    return None


def _imported_by_file(file: SourceFile) -> Iterator[str]:
    try:
        tree = ast.parse(file.path.read_bytes())
    except (SyntaxError, ValueError):
        # If the machine imports this module, it reports the error with a traceback.
        return
    package = file.relative.parent.parts
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = package[: len(package) - node.level + 1] if node.level else ()
            module = ".".join([*base, *([node.module] if node.module else [])])
            yield module
            yield from (f"{module}.{alias.name}" for alias in node.names)
