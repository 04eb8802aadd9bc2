"""The options and the input of an inference batch, and their conversion to the arguments of `matrixai infer`."""

import csv
import json
import os
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeAlias, TypedDict, cast

from . import _tables
from ._errors import UsageError
from ._options import FilePath, Money, location, money

Requests: TypeAlias = FilePath | Iterable[str] | Iterable[Mapping[str, Any]] | _tables.Table
"""The path of an input file, a list of prompts, a list of requests in OpenAI's format, or a DataFrame."""

# The program has the same limit. It is checked here too, so that an endless iterator cannot fill the disk.
_REQUESTS_MAX = 50_000
# The route of a request's body, by the field that only such a body has.
_ROUTES = {
    "messages": "/v1/chat/completions",
    "prompt": "/v1/completions",
    "input": "/v1/embeddings",
    "documents": "/v1/rerank",
}


class MachineOptions(TypedDict, total=False):
    """Keyword arguments that choose a batch's machines. Each matches the `matrixai infer` option of that name."""

    budget: Money
    """Rents machines, without asking, and spends at most this, including fees."""
    own_machines: bool
    """Uses the machines that the account owns, borrows or rents already. No independent machine checks them."""
    here: bool
    """Answers on this computer, which needs no cluster and no account."""
    threads: int
    """The number of threads with `here`."""
    machines: int
    """The number of machines to rent."""
    stages: int
    """The number of machines over which the model's layers are split."""
    where: str
    """A query that each machine must match, and by default each verifier too."""
    project: str
    """The project under which usage reports list the job. It is public, and replaces that of the `Cluster`."""
    verifiers: str
    """A query that each verifier must match instead of `where`. With "true", any machine may verify."""
    trust: Sequence[str]
    """Encrypts the job for the machines of these owners: "self", full account ids or public keys."""
    disclose: bool
    """With `trust`, lets a dispute show the coordinators the inputs of the disputed step."""


class InferenceOptions(MachineOptions, total=False):
    """Keyword arguments of `infer` and `plan_inference`. Each matches the `matrixai infer` option of that name."""

    revision: str
    """The branch, tag or commit of a Hugging Face model."""
    seed: int
    """The seed from which the requests without a seed get theirs."""
    context: int
    """The maximum number of tokens in a prompt and its answer together."""
    column: str
    """The only column from which the prompts are taken. By default they are built as for training."""
    system: str
    """The system message for every prompt. Other users of this computer can see it in the process list."""
    max_tokens: int
    """The maximum number of tokens in each answer to a prompt. The default is 256, or the rest of the context."""
    temperature: float
    """The sampling temperature for prompts. The default is 0, which always takes the most probable token."""


def arguments(options: Mapping[str, Any], allowed: type) -> list[str]:
    """Returns the options that a `TypedDict` allows, each as `--name=value`, so that no value is mistaken for an option."""
    args = []
    for name, value in options.items():
        if name not in allowed.__annotations__:
            raise UsageError(f"there is no option {name!r}: matrixai.{allowed.__name__} lists them")
        flag = "--" + name.replace("_", "-")
        if allowed.__annotations__[name] is bool:
            args += [flag] if value else []
        elif name == "trust" and value is not None:
            args.append(f"{flag}={owners(value)}")
        elif value is not None:
            args.append(f"{flag}={money(value) if name == 'budget' else value}")
    return args


def owners(trust: str | Sequence[str]) -> str:
    """Returns the value of `--trust`. An empty list is refused, because it would leave the job unencrypted."""
    if not trust:
        raise UsageError("trust needs at least one owner: leave it out to run without encryption")
    return trust if isinstance(trust, str) else ",".join(trust)


def names_machines(options: MachineOptions) -> bool:
    """Returns whether the options say where to compute. Otherwise the program would choose a budget by itself."""
    trusts_only_self = options.get("trust") in (["self"], ("self",), "self")
    return bool(options.get("budget") is not None or options.get("own_machines") or options.get("here") or trusts_only_self)


@contextmanager
def input_file(requests: Requests) -> Iterator[str]:
    """Yields the path of a file with the requests. A list or a table is written to a private temporary directory."""
    if isinstance(requests, str | os.PathLike):
        yield location(requests)
        return
    if isinstance(requests, Mapping):
        raise UsageError("requests must be a list, not a single request")
    is_table = _tables.is_table(requests)
    source = _tables.rows(requests) if is_table else cast("Iterable[Any]", requests)
    items: list[Any] = [item for _, item in zip(range(_REQUESTS_MAX + 1), source)]
    if not 1 <= len(items) <= _REQUESTS_MAX:
        raise UsageError(f"a batch must have 1 to {_REQUESTS_MAX} requests")
    if is_table:
        # The program chooses the columns, as it does for the same table in a file.
        with _tables.rows_file(items, "prompts.jsonl") as table:
            yield table
        return
    are_prompts = all(isinstance(item, str) for item in items)
    if not are_prompts and not all(isinstance(item, Mapping) for item in items):
        raise UsageError("requests must be either all prompts (str) or all requests (dict)")
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "prompts.csv" if are_prompts else "requests.jsonl")
        try:
            with path.open("w", encoding="utf-8", newline="") as file:
                if are_prompts:
                    # A table lets a prompt have several lines, and leaves the choice of the route to the program.
                    csv.writer(file, quoting=csv.QUOTE_ALL).writerows([("custom_id", "prompt"), *enumerate(items)])
                else:
                    file.writelines(json.dumps(_line(index, item)) + "\n" for index, item in enumerate(items))
        except (TypeError, ValueError, csv.Error) as error:
            raise UsageError(f"a request cannot be written to the input file: {error}") from None
        yield str(path)


def _line(index: int, request: Mapping[str, Any]) -> dict[str, Any]:
    """Completes a request to a line of OpenAI's batch format. The program reports a line without a route."""
    line = dict(request) if "body" in request else {"body": dict(request)}
    fields = line["body"] if isinstance(line["body"], Mapping) else {}
    route = next((route for field, route in _ROUTES.items() if field in fields), None)
    return {"custom_id": str(index), "method": "POST", "url": route, **line}
