"""Reads the steps of a tutorial from its Markdown, and compares printed output with its own.

In a `console` block, a line that starts with `$ ` is a command, a backslash continues it, and the
lines up to the next command are its output. Other blocks are not run. A comment of the form
`<!-- test: DIRECTIVE; DIRECTIVE -->` applies to the block that follows it:

    file NAME      The block is the content of a file that the reader saves.
    foreground     The command keeps running, and the reader continues in a second terminal once it
                   has printed the block's last line.
    interrupt      The reader presses Ctrl-C in the first terminal, which then prints the block.
    poll [REGEX]   The reader repeats the block's last command until it prints the output shown,
                   and until its output matches the regular expression if there is one.
    status N       The block's last command exits with N instead of 0.
    counts vary    Whole numbers in the output differ between runs.
    ignore REGEX   The output lines that match differ between runs, and are not compared.
"""

import re
from dataclasses import dataclass
from typing import Literal

BLOCK = re.compile(
    r"(?:^<!-- test: ([^\n]*) -->\n+)?^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL
)
COMMAND = re.compile(r"^\$ ((?:[^\n]*\\\n)*[^\n]*)\n", re.MULTILINE)
DIRECTIVE = re.compile(r"(file|foreground|interrupt|poll|status|counts vary|ignore) ?(.*)")
# A line of a tutorial's output that stands for omitted lines.
OMISSION = "..."
# The parts of a line that differ between runs, each with the text that replaces it.
VARIABLE_PARTS = [
    (r"(?<![\w.])/(?:home|tmp)/[^\s\"`,:]*", "PATH"),
    (r"127\.0\.0\.1:\d+", "ADDRESS"),
    (r"\b0x[0-9a-fA-F]{40,64}\b", "ID"),
    (r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", "DATE"),
    (r"\b\d+(\.\d+)? ?(ms|s|min|h)\b( \d+(s|min)\b)?", "TIME"),
    (r"\b\d+(\.\d+)? (B|KiB|MiB|GiB|[kMGT]op/s)\b", "AMOUNT"),
    (r"\b\d+\.\d+(e-?\d+)?", "NUMBER"),
    (r"\b[0-9a-f]{8,}\b", "ID"),
    # Any coordinator can win an election.
    (r"\b(leader|voter)\b", "MEMBER"),
]


@dataclass(frozen=True)
class Step:
    """One action of the reader. `text` is a command, or the name of a file to save."""

    action: Literal["file", "run", "poll", "foreground", "interrupt"]
    text: str
    # The output that the tutorial shows, or the content of the file.
    shown: str
    status: int = 0
    counts_vary: bool = False
    ignore: str | None = None
    # A regular expression that the output of a polled command must match.
    until: str = ""

    def missing_line(self, output: str) -> str | None:
        """Returns the first line shown that `output` lacks. The lines must appear in order."""
        printed = (self.stable_part(line) for line in output.splitlines())
        for line in self.shown.splitlines():
            if line.strip() in ("", OMISSION) or (self.ignore and re.search(self.ignore, line)):
                continue
            if self.stable_part(line) not in printed:
                return line
        return None

    def stable_part(self, line: str) -> str:
        """Returns a line without its alignment and without the values that differ between runs."""
        for pattern, replacement in VARIABLE_PARTS:
            line = re.sub(pattern, replacement, line)
        if self.counts_vary:
            line = re.sub(r"\b\d+\b", "NUMBER", line)
        return " ".join(line.split())


def parse(markdown: str) -> list[Step]:
    """Returns the steps of a tutorial in order. Raises `ValueError` for an unknown directive."""
    steps = []
    for comment, language, body in BLOCK.findall(markdown):
        directives = {}
        for directive in filter(None, comment.split("; ")):
            if not (match := DIRECTIVE.fullmatch(directive)):
                raise ValueError(f"unknown directive: {directive}")
            directives[match[1]] = match[2]
        if "file" in directives:
            steps.append(Step("file", directives["file"], body))
        elif "interrupt" in directives:
            steps.append(Step("interrupt", "Ctrl-C", body.removeprefix("^C")))
        elif language == "console":
            steps += commands(body, directives)
    return steps


def commands(block: str, directives: dict[str, str]) -> list[Step]:
    """Returns one step for each command of a `console` block."""
    parts = COMMAND.split(block)[1:]
    steps = []
    for index in range(0, len(parts), 2):
        action: Literal["run", "poll", "foreground"] = "run"
        status, until = 0, ""
        if index == len(parts) - 2:
            status = int(directives.get("status", 0))
            if "poll" in directives:
                action, until = "poll", directives["poll"]
            elif "foreground" in directives:
                action = "foreground"
        counts_vary, ignore = "counts vary" in directives, directives.get("ignore")
        command, output = parts[index : index + 2]
        steps.append(Step(action, command, output, status, counts_vary, ignore, until))
    return steps
