"""What a job may ask for, and how that is written on the program's command line."""

import math
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any, Literal, TypeAlias, TypedDict

from ._errors import UsageError

Money: TypeAlias = Decimal | int | str
"""An amount of MAI. Floats are refused: 0.1 is not a tenth."""
Duration: TypeAlias = timedelta | int | str
"""Seconds, a timedelta (rounded up to seconds), or text such as "30min"."""
FilePath: TypeAlias = str | os.PathLike[str]


class JobOptions(TypedDict, total=False):
    """Keyword arguments of `submit` and `map`. Each is the option of `matrixai run` so named; see its `--help`."""

    name: str
    """Everybody can read it."""
    public: bool
    env: Mapping[str, str]
    """Other users of this machine can see these values in its list of processes."""
    secrets: Sequence[str] | Mapping[str, str]
    """Names of variables of this process, or names with their values. Values are never on a command line."""
    inputs: Sequence[FilePath]
    """Files and folders that each task finds in its folder."""
    image: FilePath
    layers: Literal["pull", "copy"]
    platform: str
    workdir: str
    entrypoint: str
    """Replaces the image's entrypoint and default command; "" removes them."""
    requirements: FilePath
    uv: bool
    internet: bool
    no_folder: bool
    """Without it, the current folder goes along with an image or packages."""
    cores: int
    gpus: float
    gpu_memory: str
    """Of each card, such as "24GB.."."""
    memory: int | str
    """MiB, or text such as "2GiB"."""
    disk_gib: int
    where: str
    prefer: str
    per_machine: int
    no_copies: bool
    budget: Money
    """Rents machines for the job, without asking, and spends at most this."""
    rent: int
    """How many machines."""
    price: Money
    """MAI per hour and machine at most, or "market"."""
    total: Money
    rent_for: Duration
    """The program's `--for`."""
    retries: int
    time_limit: Duration
    within: Duration
    grace: Duration
    away: Duration
    """How long a machine may be unreachable and still keep its running tasks."""
    priority: int
    after: Sequence[str]
    """Ids of jobs."""
    files_of: Sequence[str]
    checkpoint: str


def money(amount: Money) -> str:
    """An amount as the program reads it."""
    if isinstance(amount, bool) or not isinstance(amount, Decimal | int | str):
        raise UsageError(f'money is a Decimal, an int or a string such as "0.5", not {amount!r}')
    return format(amount, "f") if isinstance(amount, Decimal) else str(amount)


def duration(time: Duration) -> str:
    """A time as the program reads it."""
    return str(math.ceil(time.total_seconds()) if isinstance(time, timedelta) else time)


def listed(name: str, values: Iterable[FilePath]) -> list[str]:
    """A list of texts. One string is refused, since it would pass for a list of its letters."""
    if isinstance(values, str | bytes | os.PathLike):
        raise UsageError(f"{name} is a list, not one string or path")
    return [os.fspath(value) for value in values]


def arguments(options: JobOptions) -> list[str]:
    """The options for `job run`. Each is one `--name=value`, so that no value is taken for an option."""
    args = []
    given: Mapping[str, Any] = options
    for name, value in given.items():
        if name not in JobOptions.__annotations__:
            raise UsageError(f"there is no option {name!r}: matrixai.JobOptions lists them")
        if value is None:
            continue
        flag = "--" + _RENAMED.get(name, name).replace("_", "-")
        if name in _SWITCHES:
            args += [flag] if value else []
        elif name == "env":
            args += [f"{flag}={_variable(key)}={text}" for key, text in value.items()]
        elif name == "secrets":
            args += [f"{flag}={_variable(key)}" for key in listed(name, value)]
        elif name in _LISTS:
            args += [f"{flag}={one}" for one in listed(name, value)]
        else:
            args.append(f"{flag}={_WRITERS.get(name, str)(value)}")
    return args


def secret_values(options: JobOptions) -> Mapping[str, str]:
    """What the program's environment gets beside this process's."""
    secrets = options.get("secrets")
    if not isinstance(secrets, Mapping):
        return {}
    for name in secrets:
        if name.startswith("MATRIXAI_"):
            raise UsageError(f"the secret {name} would be taken for a setting of the program: give it another name")
    return secrets


def _variable(name: str) -> str:
    if "=" in name:
        # What follows may be a secret's value, and is not repeated.
        raise UsageError(f"the variable {name.partition('=')[0]} has '=' in its name: write {{name: value}}")
    return name


def _path(value: object) -> str:
    if not isinstance(value, (str, os.PathLike)):
        raise UsageError(f"{value!r} is no name of a file or an image: packages go into a requirements file")
    return str(os.fspath(value))


_RENAMED = {"secrets": "secret", "inputs": "input", "rent_for": "for"}
_SWITCHES = {"public", "uv", "internet", "no_folder", "no_copies"}
_LISTS = {"inputs", "after", "files_of"}
_WRITERS: dict[str, Callable[[Any], str]] = {
    **dict.fromkeys(["budget", "price", "total"], money),
    **dict.fromkeys(["rent_for", "time_limit", "within", "grace", "away"], duration),
    **dict.fromkeys(["image", "requirements"], _path),
}
