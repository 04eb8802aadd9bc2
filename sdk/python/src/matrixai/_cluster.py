"""The door of the package: a cluster, as one account sees it."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from . import _map, _options, _program
from ._errors import MatrixAIError, UsageError
from ._job import Job
from ._options import Duration, FilePath, JobOptions, Money
from ._rent import Rent, rented

if TYPE_CHECKING:
    # `typing` has it from Python 3.11 on. Type checkers bring this module along.
    from typing_extensions import Unpack

Item = TypeVar("Item")
Result = TypeVar("Result")


class Cluster:
    """A cluster and the key that signs. It holds no connection, and threads may share it.

    What is not given the program finds as it does in a shell: `MATRIXAI_CLUSTER`, `MATRIXAI_KEY` and `MATRIXAI_TLS_CA`,
    its defaults, or a running `matrixai up`.

    Args:
        address: `host:port` of coordinators, as a list or separated by commas.
        key: The account's key file.
        tls_ca: The cluster's certificate authority (PEM).
        program: The `matrixai` program; otherwise `MATRIXAI_BIN`, otherwise the one in PATH.

    Raises:
        LocalError: There is no such program ("no_program").
    """

    def __init__(
        self,
        address: str | Sequence[str] | None = None,
        key: FilePath | None = None,
        *,
        tls_ca: FilePath | None = None,
        program: FilePath | None = None,
    ) -> None:
        files = {"key": key, "tls-ca": tls_ca}
        options = [f"--{name}={os.path.abspath(path)}" for name, path in files.items() if path is not None]
        if address is not None:
            options.append(f"--cluster={address if isinstance(address, str) else ','.join(address)}")
        self._program = _program.Program(_program.find(program), tuple(options))

    def submit(
        self,
        command: Sequence[FilePath] = (),
        *,
        tasks: int | None = None,
        each: Iterable[str] | None = None,
        keep: Sequence[str] = (),
        gang: bool = False,
        stop_after_fails: int = 0,
        **options: Unpack[JobOptions],
    ) -> Job:
        """Uploads a job's files and submits it. It does not wait for it.

        Args:
            command: The program and its arguments, in which `{index}` and `{line}` are filled in. No shell reads them.
                It may be empty for an image's own.
            tasks: How often it runs; once if not given.
            each: It runs once for each of these one-line texts, which is the task's `{line}` and `MATRIXAI_LINE`.
            keep: Files, folders or patterns of each task's folder, for `Job.fetch`.
            gang: All tasks run at once or not at all.
            stop_after_fails: The job ends when so many tasks have failed; 0: never.
            options: See `JobOptions`.

        Raises:
            MatrixAIError: Nothing was submitted, unless it is `OutcomeUnknown`.
        """
        words = _options.listed("command", command)
        if not words and not options.get("image"):
            raise UsageError("a job needs a command or an image")
        args = ["job", "run", "--yes", f"--stop-after-fails={stop_after_fails}", *_options.arguments(options)]
        args += [f"--keep={path}" for path in _options.listed("keep", keep)]
        args += [] if tasks is None else [f"--tasks={tasks}"]
        args += ["--gang"] if gang else []
        lines = ""
        if each is not None:
            lines = json.dumps(_options.listed("each", each))
            args.append("--from-json=-")
        args += ["--", *words] if words else []
        submitted = self._program.ask(*args, stdin=lines, secrets=_options.secret_values(options), remarks=True)
        return Job(submitted["job"], self._program)

    def job(self, id_or_name: str) -> Job:
        """The job with this id or beginning of one, or the account's newest of this name.

        Raises:
            MatrixAIError: There is none ("not_found"), or several.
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
        """Calls a function with each item on the cluster's machines, and returns the results in the items' order.

        A call may happen more than once. The first failure, a timeout and Ctrl-C end the job. The error's
        `results` then has what was computed before. The job's name gets a random ending.

        Args:
            function: Any that cloudpickle can send. What it uses of its own file travels with it, and so do the local
                modules that it imports. Installed packages must be on the machine, or come with `requirements` or
                `image`. Data files come with `inputs`.
            items: Anything that cloudpickle can send. Every machine of the job gets all of them.
            chunk_size: Items for each task; by default one, or as many as keep the job to 1,000 tasks.
            timeout: Seconds to wait for the job.
            python: The interpreter on the machines. If its minor version is not this one's, `python3.X` is tried there.
            trust_results: Reads results with `pickle`. They may be any objects then, and **the job's machines can run
                any code here**. Otherwise they must be plain data: None, bool, numbers (also Decimal and Fraction),
                str, bytes, bytearray, list, tuple, set, frozenset, dict, Counter, OrderedDict, defaultdict, deque,
                range, named tuples, dataclasses, enums, SimpleNamespace, paths, UUID, dates and times (a time zone
                becomes its offset), and numpy arrays and scalars of numbers or bool.
            return_exceptions: A failure does not end the job, and its `MatrixAIError` takes the place of the item's
                result. An error is still raised if no machine could load the function.
            options: See `JobOptions`.

        Raises:
            RemoteError: The function raised an exception.
            JobFailed: A task ended otherwise, the job was cancelled, or the machines have another Python
                ("python_version").
            UnsafeResult: A result is not plain data.
            UsageError: The function or an item cannot be pickled.
            Timeout: The time is over.
        """
        call = _map.Call(function, list(items), chunk_size, python, trust_results, return_exceptions)
        return _map.run(self, call, timeout, options)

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
    ) -> AbstractContextManager[Rent]:
        """Rents machines, all or none, from the beginning of a `with` block to its end, however that comes.

        At least a minute is paid, or under an offer by the hour each hour that has begun. If this process is killed,
        the rent lasts for `duration`.

        Args:
            price: MAI per hour and machine at most, or "market".
            total: MAI in all at most, fees included. It is held at once, and what is not used comes back.
            machines: How many.
            duration: How long at most.
            where: A query that each machine must meet, besides running renters' programs or containers.
            prefer: An expression of which the highest is taken, instead of the cheapest machines.
            wait: How long to wait for offers; by default only present ones count. Later ones are paid all of `price`.

        Raises:
            Refused: No machines were to be had, or the account lacks the money.
        """
        args = [f"--price={_options.money(price)}", f"--total={_options.money(total)}", f"--machines={machines}"]
        args.append(f"--for={_options.duration(duration)}")
        args.append("--now" if wait is None else f"--waits={_options.duration(wait)}")
        args += [f"--{name}={query}" for name, query in {"where": where, "prefer": prefer}.items() if query]
        return rented(self._program, args)
