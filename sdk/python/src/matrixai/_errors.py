"""The exception hierarchy: one class for each exit status of the program, and a few for this package's own errors."""

from typing import Any


class MatrixAIError(Exception):
    """The base class of all errors. `code` is the program's `error.code`, such as "insufficient_funds".

    Attributes:
        results: For an error from `map`, the results that were already computed and paid for, by item index.
    """

    code = "error"

    def __init__(self, text: str, code: str | None = None) -> None:
        super().__init__(text)
        self.results: dict[int, Any] = {}
        if code is not None:
            self.code = code


class Refused(MatrixAIError):
    """The cluster refused the command. `code` names the reason."""

    code = "refused"


class UsageError(MatrixAIError):
    """An argument or an input file is invalid."""

    code = "usage"


class Unreachable(MatrixAIError):
    """No coordinator answered in time."""

    code = "unreachable"


class LocalError(MatrixAIError):
    """A failure on this computer, such as a missing `matrixai` program ("no_program")."""

    code = "local"


class OutcomeUnknown(MatrixAIError):
    """The command may or may not have been executed. Run `matrixai resend` to find out."""

    code = "unknown"


class Timeout(MatrixAIError):
    """The operation did not finish within its timeout."""

    code = "timeout"


class JobFailed(MatrixAIError):
    """A job ended without success.

    `code` is its state ("failed", "cancelled"), "unchecked" with `require_check`, or "python_version" from `map`.
    """

    code = "failed"


class RemoteError(JobFailed):
    """A function raised an exception on a machine.

    An error from `map` is also an instance of that exception's class, if the class is a built-in or your own, and
    otherwise of its nearest built-in base class. It then has the exception's `args` and plain attributes too.

    Attributes:
        type_name: The exception's class, such as "ValueError".
        traceback: The traceback as Python printed it on the machine.
        index: The index of the item, or None if the function or the items could not be loaded.
        original: The exception without these attributes, which may hide its own. It is None if the exception is no
            `Exception`, such as `SystemExit`.
    """

    code = "remote_exception"
    original: Exception | None = None

    def __init__(self, text: str, type_name: str = "", traceback: str = "", index: int | None = None) -> None:
        super().__init__(text)
        self.type_name = type_name
        self.traceback = traceback
        self.index = index


class UnsafeResult(MatrixAIError):
    """A result of a function is not plain data, or is corrupted. No code from it was run."""

    code = "unsafe_result"


def of_exit_status(status: int, text: str, code: str | None = None) -> MatrixAIError:
    """Returns the exception for an exit status of the program. Any other status becomes a `LocalError`."""
    classes = {1: Refused, 2: UsageError, 3: Unreachable, 5: OutcomeUnknown}
    return classes.get(status, LocalError)(text, code)
