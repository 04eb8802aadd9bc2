"""Job options, and their conversion to command-line arguments."""

import math
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any, Literal, TypeAlias, TypedDict

from ._errors import UsageError

Money: TypeAlias = Decimal | int | str
"""An amount of MAI. Floats are refused, because they cannot represent amounts such as 0.1 exactly."""
Duration: TypeAlias = timedelta | float | str
"""Seconds, a timedelta, or text such as "30min", "1h30m" or "01:30:00". It is rounded up to seconds."""
FilePath: TypeAlias = str | os.PathLike[str]


class JobOptions(TypedDict, total=False):
    """Keyword arguments of `submit` and `map`. Each matches the `matrixai run` option of that name (see `--help`)."""

    name: str
    """The job's name, which is public."""
    project: str
    """The project under which usage reports list the job. It is public, and replaces that of the `Cluster`."""
    public: bool
    trust: Sequence[str]
    """Encrypts the job for the machines of these owners, each "self", a full account id or a public key."""
    env: Mapping[str, str]
    """Environment variables of the tasks. Other users of this computer can see the values in the process list."""
    secrets: Sequence[str] | Mapping[str, str]
    """Names of this process's environment variables, or a mapping of names to values. No command line shows them."""
    inputs: Sequence[FilePath]
    """Files and directories to copy into each task's working directory. Machines download an `s3://` URL directly.

    "NAME=SOURCE" places an input under another name.
    """
    upload_to: str
    """An `s3://` prefix to which the machines upload the files that `keep` names."""
    url_lifetime: Duration
    """How long the machines' presigned bucket URLs are valid."""
    volumes: Sequence[str]
    """The volumes to mount in the tasks' containers, each as "NAME:/path" or "NAME:/path:ro"."""
    image: FilePath
    layers: Literal["pull", "copy"]
    platform: str
    workdir: str
    entrypoint: str
    """Replaces the image's entrypoint and default command; "" removes them."""
    requirements: FilePath
    uv: bool
    environment: Literal["current"]
    """Installs the packages of this interpreter on the machines, in the same versions. `run` has no such option."""
    internet: bool
    no_folder: bool
    """Do not upload the current directory, which is otherwise sent with a job that has an image or requirements."""
    cores: int
    gpus: float
    gpu_memory: str
    """The memory required of each GPU, such as "24GB.." for at least 24 GB."""
    memory: float | str
    """MiB, or text such as "1.5GiB"."""
    disk_gib: float | str
    """GiB, or text such as "1.5TB"."""
    where: str
    prefer: str
    per_machine: int
    max_running: int
    """The most tasks that run at once on all machines."""
    no_copies: bool
    budget: Money
    """Rents machines for the job, without asking, and spends at most this."""
    rent: int
    """The number of machines to rent."""
    price: Money
    """The maximum price in MAI per hour and machine, or "market"."""
    total: Money
    rent_for: Duration
    """The maximum duration of the rental (`--for` on the command line)."""
    retries: int
    time_limit: Duration
    within: Duration
    grace: Duration
    away: Duration
    """How long a machine may be unreachable and still keep its running tasks."""
    priority: int
    after: Sequence[str]
    """The ids of the jobs that this job depends on."""
    files_of: Sequence[str]
    checkpoint: str
    verify: bool | float
    """Whether other machines rerun a sample of the tasks, or the lowest share of the tasks that they rerun."""
    tolerance: float
    """The difference up to which two decimal numbers in the results of a rerun are equal."""
    verifiers: str
    """A query that the machines must match that rerun the tasks. The default is `where`, and "true" allows any."""
    require_check: bool
    """Refuses the job if no machine could rerun its tasks, and makes `wait` and `map` fail if none did."""
    wasm: FilePath
    """For `submit`, a WASI module to run in the virtual machine. The command then holds only its arguments."""
    seed: int
    fuel: int


def money(amount: Money) -> str:
    """Formats an amount as a command-line value."""
    if isinstance(amount, bool) or not isinstance(amount, Decimal | int | str):
        raise UsageError(f'money must be a Decimal, an int or a string such as "0.5", not {amount!r}')
    return format(amount, "f") if isinstance(amount, Decimal) else str(amount)


def duration(time: Duration) -> str:
    """Formats a duration as a command-line value."""
    return str(math.ceil(time.total_seconds()) if isinstance(time, timedelta) else time)


def listed(name: str, values: Iterable[FilePath]) -> list[str]:
    """Converts values to a list of strings. A single string is refused, since it would be split into characters."""
    if isinstance(values, str | bytes | os.PathLike):
        raise UsageError(f"{name} must be a list, not a single string or path")
    return [os.fspath(value) for value in values]


def location(data: FilePath) -> str:
    """Returns a URL of a bucket or of the Hub unchanged, and makes a path absolute."""
    return data if isinstance(data, str) and data.startswith(("s3://", "hf://")) else local_path(data)


def local_path(path: FilePath) -> str:
    """Makes a path absolute. Raises UsageError for a URL, which would become a directory such as `s3:`."""
    # `Path("s3://lab")` has only one slash.
    if url := re.match(r"([A-Za-z][A-Za-z0-9+.-]+):[/\\]", os.fspath(path)):
        raise UsageError(f"a path on this computer is needed, but this is a URL ({url[1]}://…): name a local path, and transfer its files with another tool")
    return os.path.abspath(path)


def arguments(options: JobOptions) -> list[str]:
    """Returns the options for `job run`, each as `--name=value`, so that no value is mistaken for an option."""
    args = []
    given: Mapping[str, Any] = options
    for name, value in given.items():
        if name not in JobOptions.__annotations__:
            raise UsageError(f"there is no option {name!r}: matrixai.JobOptions lists them")
        if value is None:
            continue
        assert name != "environment", "`_environment.resolved` replaces this option"
        if name == "trust" and not value:
            raise UsageError("trust needs at least one owner: leave it out to run without encryption")
        flag = "--" + _RENAMED.get(name, name).replace("_", "-")
        if name in _SWITCHES or (name == "verify" and isinstance(value, bool)):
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
    """Returns the secrets to add to the environment that the program inherits from this process."""
    secrets = options.get("secrets")
    if not isinstance(secrets, Mapping):
        return {}
    for name in secrets:
        if name.startswith("MATRIXAI_"):
            raise UsageError(f"the secret {name} would be mistaken for a matrixai setting: give it another name")
    return secrets


def _variable(name: str) -> str:
    if "=" in name:
        # The text after "=" may be a secret, so the message leaves it out.
        raise UsageError(f"the variable {name.partition('=')[0]} has '=' in its name: write {{name: value}}")
    return name


def _path(value: object) -> str:
    if not isinstance(value, (str, os.PathLike)):
        raise UsageError(f"{value!r} is not a file or image name: list packages in a requirements file")
    return str(os.fspath(value))


_RENAMED = {"secrets": "secret", "inputs": "input", "volumes": "volume", "rent_for": "for"}
_SWITCHES = {"public", "uv", "internet", "no_folder", "no_copies", "require_check"}
_LISTS = {"trust", "inputs", "volumes", "after", "files_of"}
_WRITERS: dict[str, Callable[[Any], str]] = {
    **dict.fromkeys(["budget", "price", "total"], money),
    **dict.fromkeys(["rent_for", "time_limit", "within", "grace", "away", "url_lifetime"], duration),
    **dict.fromkeys(["image", "requirements", "wasm"], _path),
}
