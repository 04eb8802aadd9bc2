"""The catalog, in which models, data sets and applications are sold."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal

from . import _options
from ._options import FilePath, Money
from ._program import Program

Kind = Literal["model", "data", "application"]


@dataclass(frozen=True)
class Listing:
    """A listing. Jobs accept its `reference` in place of a path, and its price is in MAI per `price_unit`."""

    reference: str
    owner: str
    name: str
    kind: Kind
    by_use: bool
    description: str
    licence: str
    price: Decimal
    price_unit: str
    sha256: str
    bytes: int
    hosts: str
    allows_training: bool
    training: str | None
    withdrawn: bool


@dataclass(frozen=True)
class Catalog:
    """The catalog of a cluster, as `Cluster.catalog`. A method raises `Refused` if a listing's terms forbid it."""

    _program: Program = field(repr=False)

    def all(self, *, kind: Kind | None = None, owner: str | None = None) -> list[Listing]:
        """Returns the listings that are on sale, in order of owner and name."""
        return [_listing_of(row) for row in self._program.ask("catalog", "list", *_given(kind=kind, owner=owner))]

    def get(self, reference: str) -> Listing:
        """Returns a listing, after checking the verdict on its training if it has one."""
        return _listing_of(self._program.ask("catalog", "show", "--", reference))

    def publish(
        self,
        kind: Kind,
        path: FilePath,
        *,
        name: str,
        price: Money,
        licence: str,
        description: str = "",
        by_use: bool = False,
        hosts: str | None = None,
        allow_unsandboxed: bool = False,
        allow_training: bool = False,
        applications: Sequence[str] = (),
        with_verdict: bool = False,
    ) -> Listing:
        """Puts a file or a directory on sale. The listing never changes, and its name cannot be used again.

        Args:
            kind: The kind of the contents.
            path: The file or directory. Hidden files and a model's proof are left out.
            name: Up to 64 lowercase letters, digits, hyphens and dots, starting with a letter.
            price: The price in MAI of a purchase or, with `by_use`, of a million tokens or of one task.
            licence: The name or address of the licence.
            description: One line that describes the contents.
            by_use: Whether to charge for each use, and let no buyer read the contents.
            hosts: A query that names the machines, owners or pools that may run it. Their owners can copy it.
            allow_unsandboxed: Whether to accept hosts that run renters' programs outside containers.
            allow_training: Whether buyers may train adapters on a model, whose gradients can reveal its weights.
            applications: The references of the applications that may read a data set that is sold by use.
            with_verdict: Whether to attach the verdict on the training job that wrote the model's directory.
        """
        args = _given(name=name, price=_options.money(price), licence=licence, description=description, hosts=hosts)
        flags = {
            "--by-use": by_use,
            "--allow-unsandboxed": allow_unsandboxed,
            "--allow-training": allow_training,
            "--with-verdict": with_verdict,
        }
        args += [flag for flag, is_set in flags.items() if is_set]
        args += [f"--application={reference}" for reference in _options.listed("applications", applications)]
        return _listing_of(self._program.ask("catalog", "publish", "--yes", *args, "--", kind, os.fspath(path)))

    def buy(self, reference: str) -> Listing:
        """Pays for a listing that is sold for download, unless this account has done so before."""
        return _listing_of(self._program.ask("catalog", "buy", "--yes", "--", reference))

    def download(self, reference: str, out: FilePath | None = None) -> Path:
        """Buys a listing if necessary, and saves it as a new file or directory, whose path it returns."""
        args = _given(out=None if out is None else os.fspath(out))
        return Path(self._program.ask("catalog", "download", "--yes", *args, "--", reference)["path"])

    def withdraw(self, name: str) -> None:
        """Ends the sale of one of this account's listings. Jobs that were submitted earlier continue."""
        self._program.ask("catalog", "withdraw", "--", name)


def _given(**options: str | None) -> list[str]:
    return [f"--{name}={value}" for name, value in options.items() if value is not None]


def _listing_of(row: Mapping[str, Any]) -> Listing:
    values = {**row, "price": Decimal(row["price"]), "withdrawn": row["withdrawn_ms"] > 0}
    return Listing(**{of.name: values[of.name] for of in fields(Listing)})
