"""Regenerates the parts of commands.md and settings.md that come from the built program.

Usage: MATRIXAI_BIN=target/debug/matrixai python3 docs/reference/generate.py

Only the text below a page's marker is replaced. The text above it is written by hand.
"""

import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from pathlib import Path

from program import Command, Option, read_command, read_settings

DIRECTORY = Path(__file__).resolve().parent
MARKER = (
    "<!-- generate.py writes the rest of this page from the program's output. Do not edit it. -->\n"
)
# Each key shares most of its options with its value, so the reference lists only the differences.
SIMILAR = {"matrixai job run": "matrixai run"}


def pages(program: Command) -> dict[Path, str]:
    """Returns the up-to-date text of each generated page."""
    generated = {
        DIRECTORY / "commands.md": commands(program),
        DIRECTORY / "settings.md": settings(),
    }
    return {
        path: introduction(path) + "\n\n".join(blocks) + "\n" for path, blocks in generated.items()
    }


def introduction(path: Path) -> str:
    """Returns the part of a page that is written by hand, up to and including the marker."""
    text = path.read_text(encoding="utf-8")
    return text[: text.index(MARKER)] + MARKER + "\n"


def commands(program: Command) -> Iterator[str]:
    """Yields the Markdown blocks of the command reference."""
    yield "## Subcommands"
    yield from index(program)
    yield "## Global options"
    yield option_table(program.options)
    for command in list(program.walk())[1:]:
        level = "##" if command in program.subcommands else "###"
        yield f"{level} `{command.name}`"
        yield from (wrap(sentence(paragraph)) for paragraph in command.paragraphs)
        yield "\n".join(
            ["```text", *(wrap(usage, indent="    ") for usage in command.usages), "```"]
        )
        yield from index(command)
        own = [option for option in command.options if option not in program.options]
        if command.name in SIMILAR:
            model = next(other for other in program.walk() if other.name == SIMILAR[command.name])
            own = [option for option in own if option not in model.options]
            yield wrap(differences(command, model, has_own=bool(own)))
        for heading, options in groupby(own, key=lambda option: option.heading):
            if heading not in ("Arguments", "Options"):
                yield f"**{heading}**"
            yield option_table(options, "argument" if heading == "Arguments" else "option")


def differences(command: Command, model: Command, has_own: bool) -> str:
    """Says how the options of `command` differ from those of `model`."""
    synopses = {option.synopsis for option in command.options}
    absent = [f"`{option.synopsis}`" for option in model.options if option.synopsis not in synopses]
    text = f"This subcommand takes the arguments and options of {link(model, model.name)}"
    text += f", except for these: {', '.join(absent)}." if absent else "."
    return text + (" The following ones are added or differ." if has_own else "")


def link(command: Command, text: str) -> str:
    """Renders a link to the section of a subcommand."""
    return f"[`{text}`](#{command.name.replace(' ', '-')})"


def index(parent: Command) -> Iterator[str]:
    """Yields a table of links for each group of the subcommands of `parent`."""
    for group, members in groupby(parent.subcommands, key=lambda command: command.group):
        if group:
            yield f"**{group}**"
        rows = []
        for command in members:
            summary, *aliases = re.split(r" \[alias(?:es)?: (.*)\]$", command.summary)
            note = f" Alias: {code_list(aliases[0])}." if aliases else ""
            rows.append([link(command, command.name.split()[-1]), sentence(summary) + note])
        yield table(["subcommand", "purpose"], rows)


def option_table(options: Iterable[Option], kind: str = "option") -> str:
    """Renders options or positional arguments with their descriptions."""
    return table(
        [kind, "description"], [[f"`{option.synopsis}`", describe(option)] for option in options]
    )


def describe(option: Option) -> str:
    """Renders an option's description, possible values, default, aliases and variable."""
    # A default that needs words ends the description, in brackets.
    parts = [
        sentence(re.sub(r" \[default: (.*)\]$", r". Default: \1", text))
        for text in option.paragraphs
    ]
    parts += [f"`{value}`: {sentence(meaning)}" for value, meaning in option.values]
    for name, value in option.notes:
        if name == "env":
            parts.append(f"Environment variable: `{value.removesuffix('=')}`.")
        elif name == "default":
            parts += [f"Default: `{value}`."] if value not in ("", '""') else []
        else:
            parts.append(f"{name.capitalize()}: {code_list(value)}.")
    return " ".join(parts)


def settings() -> Iterator[str]:
    """Yields the Markdown blocks that list the settings of coordinators and workers."""
    for role in ("coordinator", "worker"):
        yield f"## {role.capitalize()} settings"
        for section in read_settings(role):
            if section.name:
                yield f"### {role.capitalize()} `{section.name}`"
            if section.description:
                yield wrap(sentence(section.description))
            rows = [
                [
                    code_lines(setting.defaults),
                    code_lines(setting.defaults.values()),
                    sentence(setting.description),
                ]
                for setting in section.settings
            ]
            yield table(["key", "default", "meaning"], rows)


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Renders a Markdown table."""
    lines = [
        "| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |"
        for row in [header, *rows]
    ]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def sentence(text: str) -> str:
    """Turns plain text into Markdown that ends with a full stop, with its options set as code."""
    parts = text.split("`")
    for position in range(0, len(parts), 2):
        escaped = re.sub(r"[*<$\\]", r"\\\g<0>", parts[position])
        parts[position] = re.sub(r"(?<![\w-])--[a-z][a-z0-9-]*", r"`\g<0>`", escaped)
    return "`".join(parts).removesuffix(".") + "."


def code_list(values: str) -> str:
    """Sets each item of a comma-separated list as code."""
    return ", ".join(f"`{value}`" for value in values.split(", "))


def code_lines(values: Iterable[str]) -> str:
    """Sets values as code, one below the other in a table cell."""
    return "<br>".join(f"`{value}`" for value in values)


def wrap(text: str, indent: str = "") -> str:
    """Wraps text at 100 columns, breaking only at spaces."""
    return textwrap.fill(
        text, 100, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )


if __name__ == "__main__":
    for page, content in pages(read_command()).items():
        page.write_text(content, encoding="utf-8")
