"""The package's entry point: a client for one cluster and one account."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from datetime import date
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from . import _batch, _environment, _infer_options, _map, _options, _program, _storage, _teams, _training, _workspace
from ._answers import InferencePlan, plan_of
from ._batch import Batch, BatchStatus
from ._catalog import Catalog
from ._errors import MatrixAIError, UsageError
from ._executor import Executor
from ._infer_options import InferenceOptions, Requests
from ._job import Job
from ._options import Duration, FilePath, JobOptions, Money
from ._pools import Pools
from ._rent import Rent, rented
from ._storage import Storage, Volume
from ._teams import Member, Usage, UsageColumn
from ._training import Examples, TrainedModel, TrainingOptions
from ._workspace import START_TIMEOUT_S, Workspace, WorkspaceOptions

if TYPE_CHECKING:
    # `typing.Unpack` needs Python 3.11. Type checkers always provide `typing_extensions`.
    from typing_extensions import Unpack

Item = TypeVar("Item")
Result = TypeVar("Result")


class Cluster:
    """A client for a cluster, with the key that signs its commands. It holds no connection and is thread-safe.

    Omitted arguments are resolved as on the command line: from `MATRIXAI_CLUSTER`, `MATRIXAI_KEY` and
    `MATRIXAI_TLS_CA`, from a running `matrixai up`, from `matrixai login`, or from the program's defaults.

    Args:
        address: `host:port` of coordinators, as a list or separated by commas.
        key: The key file of the account, or of one of its members.
        tls_ca: The cluster's certificate authority (PEM).
        project: The public name under which usage reports list this client's jobs, rentals and purchases. The default
            is `MATRIXAI_PROJECT`.
        program: The path of the `matrixai` program. The default is `MATRIXAI_BIN`, else the program that was
            installed from the same wheel as this package, else `matrixai` in PATH.

    Raises:
        LocalError: The `matrixai` program was not found ("no_program").
    """

    def __init__(
        self,
        address: str | Sequence[str] | None = None,
        key: FilePath | None = None,
        *,
        tls_ca: FilePath | None = None,
        project: str | None = None,
        program: FilePath | None = None,
    ) -> None:
        files = {"key": key, "tls-ca": tls_ca}
        options = [f"--{name}={os.path.abspath(path)}" for name, path in files.items() if path is not None]
        if address is not None:
            options.append(f"--cluster={address if isinstance(address, str) else ','.join(address)}")
        if project is not None:
            options.append(f"--project={project}")
        self._program = _program.Program(_program.find(program), tuple(options))

    @property
    def pools(self) -> Pools:
        """The cluster's computing pools, to list, create, update, join or leave."""
        return Pools(self._program)

    @property
    def catalog(self) -> Catalog:
        """The cluster's catalog, in which models, data sets and applications are sold."""
        return Catalog(self._program)

    def submit(
        self,
        command: Sequence[FilePath] = (),
        *,
        tasks: int | None = None,
        each: Iterable[str] | None = None,
        keep: Sequence[str] = (),
        gang: bool = False,
        network: str | None = None,
        stop_after_fails: int = 0,
        **options: Unpack[JobOptions],
    ) -> Job:
        """Uploads a job's files and submits the job, without waiting for it to finish.

        Args:
            command: The program and its arguments, in which `{index}` and `{line}` are substituted. No shell
                interprets them. Leave it empty to run an image's default command.
            tasks: The number of tasks. The default is one.
            each: Single-line strings. One task runs for each string, and gets it as `{line}` and `MATRIXAI_LINE`.
            keep: The output files, directories or patterns to save from each task's directory, for `Job.fetch`.
            gang: Whether to use gang scheduling, in which all tasks run at the same time or not at all.
            network: The network of a gang, `"host"` or `"private"`. By default it is chosen when the gang starts.
            stop_after_fails: The number of failed tasks after which the job stops. With 0 there is no limit.
            options: See `JobOptions`.

        Raises:
            MatrixAIError: The submission failed. After `OutcomeUnknown`, the job may have been submitted.
        """
        words = _options.listed("command", command)
        if not words and not options.get("image") and not options.get("wasm"):
            raise UsageError("a job needs a command or an image, or a module in `wasm`")
        args = [f"--stop-after-fails={stop_after_fails}"]
        args += [f"--keep={path}" for path in _options.listed("keep", keep)]
        args += [] if tasks is None else [f"--tasks={tasks}"]
        args += ["--gang"] if gang else []
        args += [] if network is None else [f"--network={network}"]
        lines = ""
        if each is not None:
            lines = json.dumps(_options.listed("each", each))
            args.append("--from-json=-")
        args += ["--", *words] if words else []
        with _environment.resolved(options, sends_folder=True) as resolved:
            args = ["job", "run", "--yes", *_options.arguments(resolved), *args]
            submitted = self._program.ask(*args, stdin=lines, secrets=_options.secret_values(options), remarks=True)
        return Job(submitted["job"], self._program, bool(options.get("require_check")))

    def members(self) -> dict[str, Member]:
        """Returns the account's members by name. `matrixai access` adds and revokes them."""
        return _teams.members(self._program)

    def usage(
        self,
        by: UsageColumn | Sequence[UsageColumn] = "member",
        start: date | str | None = None,
        end: date | str | None = None,
        *,
        member: str | None = None,
        project: str | None = None,
    ) -> Usage:
        """Returns the computing time, storage and money that the account's jobs have used, including free ones.

        Args:
            by: The column or the columns by which the usage is grouped.
            start: The first day in UTC, as a date or as text such as "2027-01-01" or "7d". The default is the first day
                of the month of `end`.
            end: The last day, which is included. The default is today.
            member: The only member whose jobs are counted.
            project: The only project whose jobs are counted. The default is this client's project, and "" counts all.

        Raises:
            UsageError: A column or a date is invalid, or `start` is later than `end`.
        """
        return _teams.usage(self._program, by, {"from": start, "to": end, "member": member, "project": project})

    def storage(self) -> Storage:
        """Returns what the coordinators store for this account. `Job.delete` and `Volume.delete` free it."""
        return _storage.storage(self._program)

    def volumes(self) -> dict[str, Volume]:
        """Returns the account's volumes by name."""
        return {of["name"]: Volume(of["name"], self._program) for of in self._program.ask("volume", "list")}

    def create_volume(self, name: str, *, encrypted: bool = False) -> Volume:
        """Creates an empty volume, whose name is public. Only jobs with `trust` can mount an encrypted one.

        In a context that encrypts its jobs by default, the volume is always encrypted.

        Raises:
            Refused: The account has a volume of this name ("volume_exists").
        """
        self._program.ask("volume", "create", *(["--encrypted"] if encrypted else []), "--", name)
        return Volume(name, self._program)

    def job(self, id_or_name: str) -> Job:
        """Returns the job with this id or id prefix, or the account's newest job with this name.

        Raises:
            MatrixAIError: No job matches ("not_found"), or several do.
        """
        return Job(self._program.ask("job", "status", "--", id_or_name)["job"], self._program)

    @overload
    def map(
        self,
        function: Callable[[Item], Result],
        items: Iterable[Item],
        *,
        chunk_size: int | None = None,
        timeout: float | None = None,
        python: str = "python3",
        trust_results: bool = False,
        return_exceptions: Literal[False] = False,
        **options: Unpack[JobOptions],
    ) -> list[Result]: ...

    @overload
    def map(
        self,
        function: Callable[[Item], Result],
        items: Iterable[Item],
        *,
        chunk_size: int | None = None,
        timeout: float | None = None,
        python: str = "python3",
        trust_results: bool = False,
        return_exceptions: bool,
        **options: Unpack[JobOptions],
    ) -> list[Result | MatrixAIError]: ...

    def map(
        self,
        function: Callable[[Item], Result],
        items: Iterable[Item],
        *,
        chunk_size: int | None = None,
        timeout: float | None = None,
        python: str = "python3",
        trust_results: bool = False,
        return_exceptions: bool = False,
        **options: Unpack[JobOptions],
    ) -> list[Any]:
        """Calls a function on each item on the cluster's machines, and returns the results in the order of the items.

        The function may be called more than once for an item. The first failure, a timeout or Ctrl-C stops the job,
        and the `results` of the error or the `KeyboardInterrupt` holds the results computed so far. The function's
        output and warnings appear in this process. A random suffix is added to the job's name.

        Args:
            function: Any function that cloudpickle can serialise. The definitions that it uses from its own file and
                the local modules that it imports are sent with it. Installed packages must exist on the machine or be
                supplied with `environment="current"`, `requirements` or `image`. Supply data files with `inputs`.
            items: Any values that cloudpickle can serialise. Every machine of the job receives all of them.
            chunk_size: The number of items per task. The default is one, or enough to stay within 1,000 tasks.
            timeout: The maximum time to wait for the job, in seconds.
            python: The interpreter on the machines. If its minor version differs from yours, `python3.X` is tried.
            trust_results: Whether to read results with `pickle`. This allows any object, but **the job's machines can
                then run any code on this computer**. Otherwise results must be plain data: None, bool, numbers
                (including Decimal and Fraction), str, bytes, bytearray, list, tuple, set, frozenset, dict, Counter,
                OrderedDict, defaultdict, deque, range, named tuples, dataclasses, enums, SimpleNamespace, paths, UUID,
                dates and times (a time zone becomes its offset), and the arrays, tables and tensors of numpy, pandas,
                PyArrow, Polars and torch.
            return_exceptions: Whether to continue after a failure, and return its `MatrixAIError` in place of the
                item's result. An error is still raised if no machine could load the function.
            options: See `JobOptions`.

        Raises:
            RemoteError: The function raised an exception. The error is also an instance of that exception's class.
            JobFailed: A task failed in another way, the job was cancelled, or the machines have a different Python
                version ("python_version").
            UnsafeResult: A result is not plain data.
            UsageError: The function or an item cannot be pickled.
            Timeout: The job did not finish within `timeout`.
        """
        call = _map.Call(function, list(items), chunk_size, python, trust_results, return_exceptions)
        return _map.run(self, call, timeout, options)

    def executor(
        self,
        max_workers: int | None = None,
        *,
        initializer: Callable[..., object] | None = None,
        initargs: Sequence[object] = (),
        idle_timeout: float = 60.0,
        python: str = "python3",
        trust_results: bool = False,
        **options: Unpack[JobOptions],
    ) -> Executor:
        """Returns a `concurrent.futures.Executor` that keeps interpreters running on the cluster's machines.

        It takes machines while calls wait, and releases them when they are idle. Without `budget`, it uses only those
        that cost nothing. A call whose machine is lost is repeated, so a function may run more than once.

        Args:
            max_workers: The most calls that run at once, up to 4,096. By default only the machines limit them.
            initializer: A function that each interpreter calls with `initargs` before its first call.
            initargs: The initializer's arguments.
            idle_timeout: The seconds after which a machine without calls is released.
            python: The interpreter on the machines, as for `map`.
            trust_results: Whether to read results with `pickle`, as for `map`. **The machines can then run any code on
                this computer.**
            options: See `JobOptions`. `cores`, `gpus`, `memory`, `time_limit` and `retries` apply to each call. `budget`
                limits all rentals together, and `rent` is the most machines that are rented at a time (1).

        Raises:
            ValueError: `max_workers`, `idle_timeout` or `retries` is out of range.
            UsageError: An option is invalid or does not suit an executor, or the initializer cannot be pickled.
            MatrixAIError: The files could not be uploaded.
        """
        start = None if initializer is None else (initializer, tuple(initargs), dict[str, Any]())
        return Executor(self._program, max_workers, start, idle_timeout, python, trust_results, options)

    def train(
        self,
        model: FilePath,
        data: Examples,
        out: FilePath,
        *,
        timeout: float | None = None,
        **options: Unpack[TrainingOptions],
    ) -> TrainedModel:
        """Fine-tunes a language model on answers, on preference pairs or on rewards, and saves it in a directory.

        One of the options `budget`, `own_machines` and `here` is required. After a timeout or Ctrl-C, a job keeps
        running, and `matrixai proof make OUT --job JOB` collects it. Repeating a call with `here` resumes that training.
        A job with reward functions waits for them, until the call is repeated with `attach` or `reward_wait` has passed.

        Args:
            model: The directory of a model, a GGUF file, or a Hugging Face model name.
            data: The path of a file for `matrixai train --data`, or its rows as dictionaries or a DataFrame.
            out: The directory for the result, which is created if it does not exist.
            timeout: The maximum time to wait, in seconds.
            options: See `TrainingOptions`.

        Raises:
            UsageError: An argument is invalid.
            Refused: No machine can train the model, the budget is too low, or the training has failed or diverged.
            Timeout: The training did not finish within `timeout`.
        """
        return _training.run(self._program, model, data, Path(_options.local_path(out)), timeout, options)

    def infer(
        self,
        model: FilePath,
        requests: Requests,
        out: FilePath,
        *,
        detach: bool = False,
        timeout: float | None = None,
        **options: Unpack[InferenceOptions],
    ) -> BatchStatus:
        """Answers a batch of requests with a language model, and saves the answers and their proof in a directory.

        One of the options `budget`, `own_machines` and `here` is required. An invalid request fails alone. After a
        timeout or Ctrl-C, a job keeps running unless the model is in stages. Repeating the call continues the batch,
        as `Batch.resume` does, and pays for no answer twice.

        Args:
            model: The directory of a model or a LoRA adapter, a GGUF file, or a Hugging Face model name. An embedding
                model gives embeddings.
            requests: A list of prompts, a list of requests, a DataFrame, or a file for `matrixai infer --input`. A
                request is the body of an OpenAI request, with "messages", "prompt" or "input", or a line of OpenAI's
                batch format, with "body". Requests have their own settings, so `system`, `max_tokens` and
                `temperature` apply only to prompts.
            out: The batch's directory, which is created if it does not exist.
            detach: Whether to return once the job is submitted. `Batch.resume` collects its answers. A model in
                stages needs this process, so it cannot be detached.
            timeout: The maximum time to wait, in seconds.
            options: See `InferenceOptions`.

        Raises:
            UsageError: An argument is invalid, or `out` holds another batch.
            Refused: No machine can run the model, the budget is too low, or no request is valid ("bad_input").
            Timeout: The batch did not finish within `timeout`.
        """
        args = [f"--model={os.fspath(model)}", *_infer_options.arguments(options, InferenceOptions)]
        if not _infer_options.names_machines(options):
            raise UsageError("a batch needs machines: pass budget, own_machines=True or here=True")
        batch = Batch(Path(_options.local_path(out)), self._program)
        with _infer_options.input_file(requests) as path:
            return _batch.run(batch, [*args, f"--input={path}"], bool(options.get("here")), detach, timeout)

    def plan_inference(self, model: FilePath, requests: Requests, **options: Unpack[InferenceOptions]) -> InferencePlan:
        """Returns the machines, time and cost that `infer` would need with these arguments. Nothing is rented.

        Raises:
            UsageError: An argument is invalid. The option `here` has no plan.
            Refused: No machine can run the model, or the budget is too low.
        """
        args = [f"--model={os.fspath(model)}", *_infer_options.arguments(options, InferenceOptions)]
        with _infer_options.input_file(requests) as path, tempfile.TemporaryDirectory() as out:
            return plan_of(self._program.ask("infer", "--plan", *args, f"--input={path}", f"--out={out}"))

    def batch(self, directory: FilePath) -> Batch:
        """Returns the batch in a directory, to read, continue or verify it. The cluster is not contacted.

        Raises:
            UsageError: The directory holds no batch.
        """
        return _batch.existing(directory, self._program)

    def workspace(
        self, image: FilePath, *, timeout: float | None = START_TIMEOUT_S, **options: Unpack[WorkspaceOptions]
    ) -> Workspace:
        """Starts a container in which commands can be run, and waits until it is running.

        The workspace ends with `close`, with its `with` block, or when the object is discarded.

        Args:
            image: The name of a container image, a `docker save` archive, or an OCI directory.
            timeout: The maximum time to wait for the start, in seconds.
            options: See `WorkspaceOptions`.

        Raises:
            Refused: No machine can be rented, or the workspace has failed to start.
            Timeout: The workspace did not start within `timeout`, and has been cancelled.
        """
        return _workspace.start(self._program, image, timeout, options)

    def connect(self, id_or_name: str, *, timeout: float | None = START_TIMEOUT_S) -> Workspace:
        """Connects to an existing workspace, or to a job's first task. Closing the result leaves the job running.

        Raises:
            Refused: The job has ended ("job_closed"), or this key may not connect to it.
            Timeout: The task did not start within `timeout` seconds.
        """
        return _workspace.connect(self._program, self.job(id_or_name), timeout)

    def rent(
        self,
        *,
        price: Money,
        total: Money,
        machines: int = 1,
        duration: Duration = "1h",
        where: str | None = None,
        prefer: str | None = None,
        wait: Duration | None = None,
        project: str | None = None,
    ) -> AbstractContextManager[Rent]:
        """Rents machines for the length of a `with` block. Either all of the machines are rented or none is.

        The rental ends with the block, even after an exception. At least one minute is billed, or every started hour
        if the offer is billed by the hour. If this process is killed, the rental continues for `duration`.

        Args:
            price: The maximum price in MAI per hour and machine, or "market".
            total: The spending limit in MAI, including fees. It is reserved at once, and unused funds are refunded.
            machines: The number of machines.
            duration: The maximum duration of the rental.
            where: A query that each machine must match. Machines must also run renters' programs or containers.
            prefer: An expression that ranks the machines, highest first. By default the cheapest are taken.
            wait: How long to wait for new offers. By default only current offers are considered. An offer that
                arrives later is paid the full `price`.
            project: The project under which usage reports list the rental, instead of this client's.

        Raises:
            Refused: No matching machines were available, or the account has insufficient funds.
        """
        args = [f"--price={_options.money(price)}", f"--total={_options.money(total)}", f"--machines={machines}"]
        args.append(f"--for={_options.duration(duration)}")
        args.append("--now" if wait is None else f"--waits={_options.duration(wait)}")
        args += [f"--{name}={query}" for name, query in {"where": where, "prefer": prefer}.items() if query]
        args += [] if project is None else [f"--project={project}"]
        return rented(self._program, args)
