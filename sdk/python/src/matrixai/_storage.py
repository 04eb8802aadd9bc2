"""The data that the coordinators store for an account, and its volumes."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timezone

from ._options import FilePath, local_path
from ._program import Program


@dataclass(frozen=True)
class StoredItem:
    """A job, a listing or a volume that takes up storage."""

    kind: str
    """One of "job", "listing", "volume" and "other"."""
    id: str
    name: str
    size_bytes: int
    expires: datetime | None
    """The time at which the data is deleted, or None if that is not yet known or never happens."""


@dataclass(frozen=True)
class Storage:
    """An account's use of the coordinators' storage."""

    size_bytes: int
    quota_bytes: int | None
    items: tuple[StoredItem, ...]
    """The items, largest first."""


@dataclass(frozen=True)
class Volume:
    """A named directory that outlives jobs. A job mounts it with `volumes=["NAME:/path"]`."""

    name: str
    _program: Program = field(repr=False, compare=False)

    def put(self, source: FilePath, destination: str = "/", *, delete: bool = False) -> int:
        """Copies a file or a directory's contents into a directory of the volume, and returns the bytes uploaded.

        With `delete`, everything else in that directory is deleted.

        Raises:
            Refused: A job uses the volume ("volume_in_use"), or the quota is full.
        """
        args = [*(["--delete"] if delete else []), "--", self.name, local_path(source), destination]
        return int(self._program.ask("volume", "put", *args)["uploaded_bytes"])

    def get(self, directory: FilePath, path: str = "/") -> None:
        """Downloads the volume, or one `path` in it, into a local directory, and replaces existing files."""
        self._program.ask("volume", "get", f"--to={local_path(directory)}", "--", self.name, path)

    def delete(self) -> None:
        """Deletes the volume with all its files.

        Raises:
            Refused: A job uses the volume ("volume_in_use").
        """
        self._program.ask("volume", "delete", "--yes", "--", self.name)


def storage(program: Program) -> Storage:
    value = program.ask("storage", "list")
    items = (StoredItem(of["kind"], of["id"], of["name"], of["bytes"], _time(of["expires_ms"])) for of in value["items"])
    return Storage(value["bytes"], value["quota_bytes"], tuple(items))


def _time(ms: int | None) -> datetime | None:
    return None if ms is None else datetime.fromtimestamp(ms / 1000, timezone.utc)
