"""Shows text from untrusted machines.

A terminal executes control sequences, which can rewrite earlier lines, set the clipboard or type a reply as input.
"""

import re
import sys
from contextlib import suppress
from typing import Literal

# Programs commonly print colours and cursor movements (ECMA-48, section 5.4), so these are dropped without a trace.
_CONTROL_SEQUENCE = re.compile(r"\x1b\[[0-?]{0,64}[ -/]{0,4}[@-~]")
# These are the control characters other than tab and newline, the bidirectional overrides, and lone surrogates.
_UNPRINTABLE = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")


def printable(text: str) -> str:
    """Removes colours and cursor movements, and escapes every other control character except tab and newline."""
    return _UNPRINTABLE.sub(lambda match: ascii(match[0])[1:-1], _CONTROL_SEQUENCE.sub("", text))


def relay(text: str, stream: Literal["stdout", "stderr"]) -> None:
    """Writes any fragment of a machine's output to this process's stream of that name, and flushes it.

    Carriage returns pass the filter, because progress bars need them and they affect only the current line.
    """
    file = getattr(sys, stream)
    if file is None or not text:
        return
    encoding = getattr(file, "encoding", None) or "utf-8"
    shown = "\r".join(map(printable, text.split("\r"))).encode(encoding, "backslashreplace").decode(encoding)
    # A closed stream is no reason to lose results that have been paid for.
    with suppress(OSError, ValueError):
        file.write(shown)
        file.flush()
