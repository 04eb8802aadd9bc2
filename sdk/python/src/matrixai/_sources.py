"""Adds source lines to the tracebacks of functions whose files exist only on this computer.

The lines are inserted here instead of being sent, because a script's comments are not meant for the machines' owners.
A machine chooses the file names in its tracebacks, so only the files of code that has been pickled are ever read.
"""

import linecache
import re
from types import CodeType
from typing import Any

import cloudpickle

_FRAME = re.compile(r'^(?P<margin>[ |]*)File "(?P<file>[^"\n]+)", line (?P<line>[0-9]{1,9}), in .*\n', re.MULTILINE)

_pickled_files: set[str] = set()


def reduce_code(code: CodeType) -> tuple[Any, ...]:
    """Reduces a code object as cloudpickle does, but keeps its file name, and allows `annotated` to read that file.

    A pickler's `reducer_override` must return this for each code object. No source text is sent.
    """
    _pickled_files.add(code.co_filename)
    make, arguments = cloudpickle.Pickler.dispatch_table[CodeType](code)
    return make, tuple(code.co_filename if type(one) is str and one == "<dynamic-code>" else one for one in arguments)


def is_pickled(filename: str) -> bool:
    """Whether code from this file or notebook cell has been pickled."""
    return filename in _pickled_files


def annotated(traceback: str) -> str:
    """Returns a traceback with a source line below each frame of pickled code that has none."""

    def with_source(frame: re.Match[str]) -> str:
        indent = frame["margin"] + "  "
        if not is_pickled(frame["file"]) or traceback.startswith(indent, frame.end()):
            return frame[0]
        source = linecache.getline(frame["file"], int(frame["line"])).strip()
        return f"{frame[0]}{indent}{source}\n" if source else frame[0]

    return _FRAME.sub(with_source, traceback)
