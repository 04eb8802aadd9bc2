"""One family of exceptions: a class for each exit status of the program, and a few for what only this package does."""

from typing import Any


class MatrixAIError(Exception):
    """Any failure. `code` is the program's `error.code`, such as "insufficient_funds"; `str()` is for people.

    Attributes:
        results: If `map` raised it, the results that were computed and paid for, by the index of their item.
    """

    code = "error"

    def __init__(self, text: str, code: str | None = None) -> None:
        super().__init__(text)
        self.results: dict[int, Any] = {}
        if code is not None:
            self.code = code


class Refused(MatrixAIError):
    """The cluster said no; `code` names the refusal."""

    code = "refused"


class UsageError(MatrixAIError):
    """An argument or an input file is wrong."""

    code = "usage"


class Unreachable(MatrixAIError):
    """No coordinator answered in time."""

    code = "unreachable"


class LocalError(MatrixAIError):
    """Trouble on this machine, such as a missing `matrixai` program ("no_program")."""

    code = "local"


class OutcomeUnknown(MatrixAIError):
    """The command may or may not have been done; `matrixai resend` finds out."""

    code = "unknown"


class Timeout(MatrixAIError):
    """The time to wait is over."""

    code = "timeout"


class JobFailed(MatrixAIError):
    """A job ended without success; `code` is its state ("failed", "cancelled"), or "python_version" from `map`."""

    code = "failed"


class RemoteError(JobFailed):
    """A mapped function raised an exception. It comes as text: making the exception would run a stranger's code.

    Attributes:
        type_name: The exception's class, such as "ValueError".
        traceback: As Python printed it on the machine.
        index: The place of the item; None if the function or the items could not be loaded.
    """

    code = "remote_exception"

    def __init__(self, text: str, type_name: str = "", traceback: str = "", index: int | None = None) -> None:
        super().__init__(text)
        self.type_name = type_name
        self.traceback = traceback
        self.index = index


class UnsafeResult(MatrixAIError):
    """A result of `map` is not plain data, or is damaged. Nothing of it was run."""

    code = "unsafe_result"


def of_exit_status(status: int, text: str, code: str | None = None) -> MatrixAIError:
    """The exception for an exit status of the program. One that it does not document is a crash."""
    classes = {1: Refused, 2: UsageError, 3: Unreachable, 5: OutcomeUnknown}
    return classes.get(status, LocalError)(text, code)
