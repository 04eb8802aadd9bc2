"""Checks the reference and the operator's manual against the program in `MATRIXAI_BIN`."""

import difflib
import json
import re
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from generate import DIRECTORY, pages
from program import Command, read_command, run

ROOT = DIRECTORY.parents[1]
REGENERATE = "MATRIXAI_BIN=target/debug/matrixai python3 docs/reference/generate.py"

INFERENCE = 'inference = { model = "m", input = "i", out = "o" }'

# Each table of job-files.md: its heading, the subcommand whose options it names, and the start of a
# job file in which the next key belongs to that table.
KEY_TABLES = [
    ("Array jobs", "run", 'command = ["true"]'),
    ("Renting machines", "run", 'command = ["true"]\n[rent]'),
    ("Resource variants", "run", 'command = ["true"]\n[[or]]'),
    ("Workflows", "run", "job = []"),
    ("Language model jobs", "train", "language = {}"),
    ("Language model `[language]`", "train", "[language]"),
    ("Language model `[order]`", "train", "[language]\n[order]"),
    ("Inference batches", "infer", INFERENCE),
    ("Inference `[inference]`", "infer", "[inference]"),
    ("Inference `[order]`", "infer", f"{INFERENCE}\n[order]"),
    ("Table jobs", "train", ""),
    ("Table `[data]`", "train", "[data]"),
    ("Table `[model]`", "train", "[model]"),
    ("Table `[training]`", "train", "[training]"),
    ("Table `[order]`", "train", "[order]"),
]

# The pages whose `matrixai` commands are checked against the help.
PAGES_WITH_COMMANDS = [
    *sorted(ROOT.glob("docs/operate/*.md")),
    *(DIRECTORY / name for name in ("errors.md", "job-files.md", "settings.md")),
    ROOT / "docs/use/cli.md",
    ROOT / "deploy/examples/README.md",
]


def read(name: str) -> str:
    return (DIRECTORY / name).read_text(encoding="utf-8")


def rows(text: str) -> list[list[str]]:
    """Returns the cells of every table row in `text`, without the header rows."""
    body = re.sub(r"^\|.*\n\|--.*\n", "", text, flags=re.MULTILINE)
    return [line[2:-2].split(" | ") for line in body.splitlines() if line.startswith("| ")]


def section(text: str, heading: str) -> str:
    """Returns the text below a heading, up to the next heading of level two or three."""
    parts = re.split(r"^#{2,3} (.*)\n", text, flags=re.MULTILINE)
    return dict(zip(parts[1::2], parts[2::2], strict=True))[heading]


def code_spans(text: str) -> list[str]:
    return re.findall(r"`([^`]+)`", text)


def flags(command: Command) -> set[str]:
    return {flag for option in command.options for flag in option.flags()}


def failure(arguments: list[str], home: Path) -> tuple[int, str, str]:
    """Runs a command that must fail, and returns its exit code, error name and message."""
    result = run([*arguments, "--output", "json"], home)
    error = json.loads(result.stdout.splitlines()[-1])["error"]
    return result.returncode, error["code"], error["text"]


def submit(job_file: str, home: Path, address: str) -> tuple[int, str, str]:
    (home / "job.toml").write_text(job_file, encoding="utf-8")
    return failure(["job", "submit", "job.toml", "--cluster", address], home)


@pytest.fixture(scope="module")
def program() -> Command:
    return read_command()


@pytest.fixture
def closed_address() -> Iterator[str]:
    """Reserves a loopback port without listening on it, so that connections are refused."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def test_the_generated_pages_are_up_to_date(program: Command) -> None:
    for path, expected in pages(program).items():
        actual = path.read_text(encoding="utf-8")
        if actual != expected:
            changes = list(difflib.unified_diff(actual.split("\n"), expected.split("\n"), n=0))
            advice = f"{path.name} is outdated. Regenerate it with:\n\n    {REGENERATE}\n"
            pytest.fail("\n".join([advice, *map(str.rstrip, changes[2:42])]), pytrace=False)


def test_the_grouped_help_leads_to_every_subcommand(program: Command, tmp_path: Path) -> None:
    assert all(command.group for command in program.subcommands)
    run(["manual", str(tmp_path)]).check_returncode()
    manual_pages = {page.stem for page in tmp_path.iterdir()}
    assert {command.name.replace(" ", "-") for command in program.walk()} == manual_pages


def test_the_variables_of_options_are_documented(program: Command) -> None:
    options = (option for command in program.walk() for option in command.options)
    variables = {
        value.removesuffix("=")
        for option in options
        for name, value in option.notes
        if name == "env"
    }
    assert "MATRIXAI_KEY" in variables
    documented = section(read("settings.md"), "Environment variables")
    assert variables - set(code_spans(documented)) == set(), "add these variables to settings.md"


@pytest.mark.parametrize(
    ("heading", "subcommand", "start"), KEY_TABLES, ids=[table[0] for table in KEY_TABLES]
)
def test_every_job_file_key_is_documented(
    heading: str, subcommand: str, start: str, program: Command, tmp_path: Path, closed_address: str
) -> None:
    _, _, message = submit(f"{start}\nunknown = 1\n", tmp_path, closed_address)
    accepted = set(code_spans(message.split("unknown field `unknown`, expected ")[1]))
    table = rows(section(read("job-files.md"), heading))
    assert {key for row in table for key in code_spans(row[0])} == accepted, "update job-files.md"
    assert all(len(row) == 5 and all(row) for row in table), (
        "a key needs a type, default, option and meaning"
    )
    command = next(
        command for command in program.subcommands if command.name == f"matrixai {subcommand}"
    )
    assert {flag for row in table for flag in code_spans(row[3])} - flags(command) - {"--"} == set()


@pytest.mark.parametrize(
    "heading",
    [
        "Array job example",
        "Workflows",
        "Language model example",
        "Inference example",
        "Table example",
    ],
)
def test_the_example_job_files_are_valid(heading: str, tmp_path: Path, closed_address: str) -> None:
    (example,) = re.findall(r"```toml\n(.*?)```", section(read("job-files.md"), heading), re.DOTALL)
    houses = "".join(
        f"{row},{40 + row * 37 % 90},{1 + row % 5},{900 + row * 53 % 700}\n" for row in range(200)
    )
    inputs = {
        "render": "",
        "scene.blend": "",
        "chats.jsonl": "",
        "houses.csv": f"listing,area,rooms,price\n{houses}",
    }
    for name, content in inputs.items():
        (tmp_path / name).write_text(content, encoding="utf-8")
    # The program connects only after it has accepted the job file.
    _, name, message = submit(example, tmp_path, closed_address)
    assert name == "unreachable", message


def test_every_refusal_is_documented() -> None:
    golden = (ROOT / "coordinator/state/tests/golden/refusals.txt").read_text(encoding="utf-8")
    expected = sorted(
        (int(number), f"`{name}`") for number, name in map(str.split, golden.splitlines())
    )
    table = rows(read("errors.md").split("\n## Refusals\n")[1])
    assert sorted((int(row[0]), row[1]) for row in table) == expected, "update errors.md"
    assert all(len(row) == 4 and all(row) for row in table), (
        "a refusal needs a meaning and a remedy"
    )


def test_the_exit_codes_are_as_documented(tmp_path: Path, closed_address: str) -> None:
    documented = {row[1]: int(row[0]) for row in rows(section(read("errors.md"), "Exit codes"))}
    (tmp_path / "file").touch()
    for name, arguments in {
        "usage": ["ps", "--unknown"],
        "unreachable": ["cluster", "status", "--cluster", closed_address],
        "local": ["certs", "ca", "--dir", "file/certs"],
    }.items():
        assert failure(arguments, tmp_path)[:2] == (documented[f"`{name}`"], name)


def invocations(page: str) -> Iterator[list[str]]:
    """Yields the arguments of each `matrixai` command in a page's code spans and shell sessions."""
    parts = page.replace("\\\n", "").split("```")
    snippets = code_spans("".join(parts[::2]))
    snippets += re.findall(r"^ *[$#] (.*)", "".join(parts[1::2]), re.MULTILINE)
    for snippet in snippets:
        for simple_command in re.split(r" (?:\||&&|--) ", snippet.split(" # ")[0]):
            if simple_command.split()[:1] == ["matrixai"]:
                yield simple_command.split()[1:]


@pytest.mark.parametrize("page", PAGES_WITH_COMMANDS, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_commands_in_the_manual_exist(page: Path, program: Command) -> None:
    commands = {command.name: command for command in program.walk()}
    checked = list(invocations(page.read_text(encoding="utf-8")))
    assert checked, "the page has no commands"
    for arguments in checked:
        command = program
        for word in arguments:
            if not command.subcommands or not re.fullmatch(r"[a-z][a-z-]*", word):
                break
            command = commands[f"{command.name} {word}"]
        used = {word for word in arguments if re.fullmatch(r"--?[a-z][a-z0-9-]*", word)}
        assert used - flags(command) == set(), f"`{command.name}` lacks these options"
