"""Implements `environment="current"` as a requirements file that pins this interpreter's packages.

The machines cache an environment under the hash of that file, so its text must depend only on the installed packages.
"""

import importlib
import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from importlib import metadata
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from . import _modules
from ._errors import UsageError
from ._options import JobOptions, listed
from ._program import log

_REQUIREMENTS = "matrixai-requirements.txt"
_PACKAGES = "matrixai-packages"
_DISTRIBUTIONS_MAX = 2_000
_COPIED_BYTES_MAX = 64 << 20

_NAME = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
_VERSION = re.compile(r"(?P<public>[0-9][A-Za-z0-9.!_-]*)(\+(?P<label>[A-Za-z0-9._-]+))?")
# These characters cannot end a line of a requirements file, or start a comment, an option or a variable.
_URL_PART = re.compile(r"[A-Za-z0-9._~:/%+@=,!-]+")
# A function needs neither this package nor an installer. The other packages belong to conda, to a Linux distribution
# or to another operating system, and PyPI has no version of them that installs on the machines.
_OMITTED = re.compile(
    r"matrixai|pip"
    r"|(ana)?conda(-.*)?|(lib)?mamba(py)?|menuinst|navigator-updater|pycosat|mkl-(fft|random|service)|ruamel-yaml-conda"
    r"|python-apt|python-debian|dbus-python|pygobject|pycairo|systemd-python|distro-info|unattended-upgrades|ufw"
    r"|command-not-found|cloud-init|ubuntu-.*|appnope|appscript|pyobjc(-.*)?|pywin32|pywinpty"
    r"|pypiwin32|windows-curses|winloop|wmi|winrt-.*|triton-windows"
)
_TORCH_PACKAGES = {"torch", "torchaudio", "torchvision"}
_TORCH_LABEL = re.compile(r"cpu|xpu|cu[0-9]+|rocm[0-9.]+")
_COMPILED = re.compile(r".*\.(so(\.[0-9.]+)?|pyd|dylib|dll)")


@contextmanager
def resolved(options: JobOptions, *, sends_folder: bool = False) -> Iterator[JobOptions]:
    """Yields a copy of the options in which other options replace `environment`. Its files exist only in the block.

    Args:
        options: The options of a job.
        sends_folder: Whether to upload the current directory by default, as for any job with requirements. A program
            needs that directory, whereas a function's code is sent with the function.

    Raises:
        UsageError: The option is invalid, or the interpreter has too many packages.
    """
    options = options.copy()
    environment = options.pop("environment", None)
    if environment is None:
        yield options
        return
    if environment != "current":
        raise UsageError(f'environment must be "current", not {environment!r}: pass a file as requirements=')
    if options.get("requirements") or options.get("uv"):
        raise UsageError('environment="current" cannot be combined with requirements or uv: pass only one of them')
    packages = _installed()
    with tempfile.TemporaryDirectory(prefix="matrixai-") as temporary:
        options["requirements"] = file = Path(temporary, _REQUIREMENTS)
        file.write_text("".join(f"{line}\n" for line in sorted(packages.lines)), encoding="utf-8", newline="\n")
        options.setdefault("no_folder", not sends_folder)
        if packages.copied:
            # A local wheel among the requirements would make the machines rebuild the environment for every job.
            _copy(packages.copied, Path(temporary, _PACKAGES))
            options["inputs"] = [*listed("inputs", options.get("inputs") or ()), Path(temporary, _PACKAGES)]
            env = dict(options.get("env") or {})
            env["PYTHONPATH"] = ":".join(filter(None, (env.get("PYTHONPATH"), _PACKAGES)))
            options["env"] = env
        yield options


@dataclass
class _Packages:
    """The ways in which the installed packages reach the machines."""

    lines: list[str] = field(default_factory=list)
    """The lines of the requirements file."""
    copied: dict[Path, Path] = field(default_factory=dict)
    """The files of the packages that a machine cannot download, by their paths relative to `site-packages`."""

    def add(self, name: str, distribution: metadata.Distribution) -> None:
        """Chooses the way for one package."""
        origin = _origin(distribution)
        if not origin:
            self._pin(name, distribution)
        elif origin.get("dir_info", {}).get("editable"):
            # Its modules count as the user's own, so those that a function imports are sent with the function.
            pass
        elif url := _public_url(origin):
            self.lines.append(f"{name} @ {url}")
        else:
            self._copy_later(name, distribution)

    def _pin(self, name: str, distribution: metadata.Distribution) -> None:
        version = _VERSION.fullmatch(distribution.version or "")
        if version is None:
            log.warning("the package %s is not installed on the machines, because its version is invalid", name)
        elif name in _TORCH_PACKAGES and _TORCH_LABEL.fullmatch(version["label"] or ""):
            # Unlike another index, this page cannot supply any other package.
            self.lines.append(f"--find-links https://download.pytorch.org/whl/{version['label']}/{name}/")
            self.lines.append(f"{name}=={version[0]}")
        else:
            # PyPI accepts no local version labels (PEP 440).
            self.lines.append(f"{name}=={version['public']}")
            if version["label"]:
                log.warning("the machines install %s %s in place of %s", name, version["public"], version[0])

    def _copy_later(self, name: str, distribution: metadata.Distribution) -> None:
        files = [file for file in distribution.files or () if not file.is_absolute() and ".." not in file.parts]
        if not files or any(_COMPILED.fullmatch(file.name) for file in files):
            log.warning(
                "the package %s is not installed on the machines, because they cannot download it, and it is compiled "
                "for this computer or lists no files: if the job needs it, use requirements= or image=",
                name,
            )
            return
        # `direct_url.json` has the URL or the path from which the package was installed.
        wanted = (file for file in files if file.suffix != ".pyc" and file.name != "direct_url.json")
        paths = {Path(file): Path(str(distribution.locate_file(file))) for file in wanted}
        self.copied.update({relative: path for relative, path in paths.items() if path.is_file()})


def _installed() -> _Packages:
    found: dict[str, metadata.Distribution] = {}
    for distribution in metadata.distributions():
        # As for imports, the first entry of `sys.path` wins. An interrupted installation may have left no metadata.
        if distribution.read_text("METADATA") or distribution.read_text("PKG-INFO") or distribution.read_text(""):
            names = distribution.metadata.get_all("Name") or [""]
            found.setdefault(_normalised(names[0]), distribution)
    if len(found) > _DISTRIBUTIONS_MAX:
        raise UsageError(f"this interpreter has more than {_DISTRIBUTIONS_MAX} packages: list fewer in requirements=")
    packages = _Packages()
    for name, distribution in found.items():
        if _NAME.fullmatch(name) and not _OMITTED.fullmatch(name):
            packages.add(name, distribution)
    # A series of `pip install` commands often leaves conflicts behind, but pip refuses to install them in one command.
    for name, requirer in _conflicts(found, {line.split("==")[0].split(" @ ")[0] for line in packages.lines}).items():
        if any(line.startswith(f"{name}==") for line in packages.lines):
            packages.lines = [name if line.startswith(f"{name}==") else line for line in packages.lines]
            log.warning("the machines install another version of %s, because %s does not accept yours", name, requirer)
    return packages


def _conflicts(installed: dict[str, metadata.Distribution], requirers: set[str]) -> dict[str, str]:
    """Returns the packages whose installed version is refused by one of `requirers`, each with that package."""
    parse = None
    # `packaging` is no dependency of this package, but nearly every environment has it, at least inside pip.
    for module in ("packaging.requirements", "pip._vendor.packaging.requirements"):
        with suppress(ImportError):
            parse = parse or importlib.import_module(module).Requirement
    conflicts: dict[str, str] = {}
    for requirer in sorted(requirers & installed.keys()):
        for text in installed[requirer].requires or ():
            # pip reports invalid metadata itself.
            with suppress(ValueError):
                if parse is None or "extra" in text.partition(";")[2]:
                    continue
                wanted = parse(text)
                name = _normalised(wanted.name)
                applies = name in installed and (wanted.marker is None or wanted.marker.evaluate())
                if applies and not wanted.specifier.contains(installed[name].version, prereleases=True):
                    conflicts.setdefault(name, requirer)
    return conflicts


def _normalised(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def _origin(distribution: metadata.Distribution) -> dict[str, Any]:
    """Returns the record of a package that was not installed from an index (PEP 610), or else an empty dictionary."""
    # conda's packages name the directory in which they were built, but have the names and versions of PyPI.
    if (distribution.read_text("INSTALLER") or "").strip() == "conda":
        return {}
    # setuptools leaves an `.egg-info` directory beside the sources of a project, and `setup.py develop` relies on it.
    if distribution.read_text("SOURCES.txt") and _modules.is_own(str(distribution.locate_file(""))):
        return {"dir_info": {"editable": True}}
    try:
        origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    except ValueError:
        origin = None
    return origin if isinstance(origin, dict) else {"url": ""}


def _public_url(origin: dict[str, Any]) -> str | None:
    """Returns the URL from which anybody can install a package, or None if it is local or may hold a credential."""
    url, vcs = str(origin.get("url")), origin.get("vcs_info")
    # The pattern excludes queries, which hold the signatures of presigned URLs.
    if not _URL_PART.fullmatch(url) or urlsplit(url).scheme not in ("http", "https") or "@" in urlsplit(url).netloc:
        return None
    hashes = origin.get("archive_info", {}).get("hashes", {})
    fragments = [f"sha256={hashes['sha256']}"] if "sha256" in hashes else []
    fragments += [f"subdirectory={origin['subdirectory']}"] if origin.get("subdirectory") else []
    url = f"{vcs.get('vcs')}+{url}@{vcs.get('commit_id')}" if vcs else url
    if not all(map(_URL_PART.fullmatch, [url, *fragments])):
        return None
    return f"{url}#{'&'.join(fragments)}" if fragments else url


def _copy(files: dict[Path, Path], folder: Path) -> None:
    if sum(map(os.path.getsize, files.values())) > _COPIED_BYTES_MAX:
        raise UsageError(
            f"the packages that were installed from local files or private URLs exceed {_COPIED_BYTES_MAX >> 20} MiB: "
            "use requirements= or image="
        )
    for relative, path in files.items():
        (folder / relative).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, folder / relative)
