"""Runs the built `matrixai` program, and parses the help texts and settings that it prints."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

# The program indents the description of an option by this many spaces.
DESCRIPTION_INDENT = " " * 10


@dataclass(frozen=True)
class Option:
    """An option or a positional argument."""

    # A global option is the same option under whichever heading a command lists it.
    heading: str = field(compare=False)
    synopsis: str
    paragraphs: tuple[str, ...]
    # The bracketed notes after the description, such as ("default", "0") or ("alias", "--cpus").
    notes: tuple[tuple[str, str], ...]
    # The possible values that have descriptions of their own.
    values: tuple[tuple[str, str], ...]

    def flags(self) -> set[str]:
        """Returns every documented spelling of the option."""
        aliases = [value for name, value in self.notes if name.startswith("alias")]
        return set(re.findall(r"(?<![\w-])--?[a-z][\w-]*", " ".join([self.synopsis, *aliases])))


@dataclass(frozen=True)
class Command:
    """The program or one of its subcommands."""

    name: str
    # The heading under which its parent lists it, or "" if that list has no headings.
    group: str
    summary: str
    paragraphs: tuple[str, ...]
    usages: tuple[str, ...]
    options: tuple[Option, ...]
    subcommands: tuple["Command", ...]

    def walk(self) -> Iterator["Command"]:
        """Yields this command and all its descendants, in the order of the help."""
        yield self
        for subcommand in self.subcommands:
            yield from subcommand.walk()


@dataclass(frozen=True)
class Setting:
    """One or more consecutive settings that share a description."""

    description: str
    defaults: dict[str, str]


@dataclass(frozen=True)
class Section:
    """A section of a settings file. The top level has an empty name."""

    name: str
    description: str
    settings: list[Setting]


def run(arguments: Sequence[str], home: Path | None = None) -> subprocess.CompletedProcess[str]:
    """Runs the program in `home`, isolated from the caller's terminal and environment."""
    program = shutil.which(os.environ.get("MATRIXAI_BIN", "matrixai"))
    if program is None:
        raise FileNotFoundError("set MATRIXAI_BIN to the path of the built matrixai program")
    environment = {"COLUMNS": "100", "HF_HUB_OFFLINE": "1"} | ({"HOME": str(home)} if home else {})
    return subprocess.run(
        ["matrixai", *arguments],
        executable=os.path.abspath(program),
        cwd=home,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        check=False,
    )


def output(arguments: Sequence[str]) -> str:
    """Returns the standard output of a run that must succeed."""
    result = run(arguments)
    result.check_returncode()
    return result.stdout


def read_command(path: Sequence[str] = (), group: str = "", summary: str = "") -> Command:
    """Parses the `--help` of a subcommand and, recursively, of the subcommands that it lists."""
    about, rest = output([*path, "--help"]).split("Usage: ", 1)
    usage, *sections = re.split(r"^(\S.*):\n", rest, flags=re.MULTILINE)
    options: list[Option] = []
    subcommands: list[Command] = []
    for heading, body in zip(sections[::2], sections[1::2], strict=True):
        if heading == "Commands":
            subcommands += [
                read_command([*path, name], listed_under, text)
                for listed_under, name, text in listed_subcommands(body)
                if name != "help"
            ]
        else:
            options += [parse_option(heading, entry) for entry in split_entries(body, r" {2,6}\S")]
    usages = re.split(r" (?=matrixai )", unwrap(usage))
    name = " ".join(["matrixai", *path])
    return Command(
        name, group, summary, paragraphs(about), tuple(usages), tuple(options), tuple(subcommands)
    )


def listed_subcommands(body: str) -> Iterator[tuple[str, str, str]]:
    """Yields the group, the name and the summary of each entry in a list of subcommands."""
    parts = ["", *re.split(r"^ (\S.*):\n", body, flags=re.MULTILINE)]
    for group, entries in zip(parts[::2], parts[1::2], strict=True):
        for entry in split_entries(entries, r" {2}\S"):
            name, summary = unwrap(entry).split(" ", 1)
            yield group, name, summary


def split_entries(body: str, start: str) -> list[str]:
    """Splits a section of the help before each line that matches `start`."""
    return [entry for entry in re.split(f"^(?={start})", body, flags=re.MULTILINE) if entry.strip()]


def parse_option(heading: str, entry: str) -> Option:
    """Parses one entry in the long layout, which has the description below the synopsis."""
    synopsis, _, body = entry.strip().partition("\n")
    if "  " in synopsis or (body and not body.startswith(DESCRIPTION_INDENT)):
        raise ValueError(f"this help entry has an unknown layout:\n{entry}")
    prose: list[str] = []
    notes: list[tuple[str, str]] = []
    values: list[tuple[str, str]] = []
    for paragraph in paragraphs(body):
        if paragraph.startswith("Possible values: "):
            values += re.findall(r" - (\S+): (.*?)(?= - \S+: |$)", paragraph)
        elif re.fullmatch(r"\[[a-z ]+: .*\]", paragraph):
            notes += re.findall(r"\[([a-z ]+): (.*?)\](?= \[|$)", paragraph)
        else:
            prose.append(paragraph)
    return Option(heading, synopsis, tuple(prose), tuple(notes), tuple(values))


def read_settings(role: str) -> list[Section]:
    """Parses the commented TOML that `coordinator settings` or `worker settings` prints."""
    sections = [Section("", "", [])]
    comment: list[str] = []
    for line in output([role, "settings"]).splitlines():
        if line.startswith("#"):
            comment.append(line.removeprefix("#"))
            continue
        description, comment = unwrap(" ".join(comment)), []
        if line.startswith("["):
            sections.append(Section(line, description, []))
        elif line:
            key, default = line.split(" = ", 1)
            settings = sections[-1].settings
            if description:
                settings.append(Setting(description, {}))
            if not settings:
                raise ValueError(f"the {role} setting {key} has no comment")
            settings[-1].defaults[key] = default
    return sections


def paragraphs(text: str) -> tuple[str, ...]:
    """Splits text at blank lines, and puts each paragraph on one line."""
    return tuple(unwrap(paragraph) for paragraph in re.split(r"\n\s*\n", text) if paragraph.strip())


def unwrap(text: str) -> str:
    """Undoes line wrapping, so that the result does not depend on the terminal's width."""
    return " ".join(text.split())
