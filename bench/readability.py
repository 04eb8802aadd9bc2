"""Draws random comments, help lines and error messages for a readability test.

A reader who has never seen the project gets the texts without their code and explains each one.
A grader compares the explanations with the code, which `--sources` helps to find.

    python3 bench/readability.py --seed 1 [--sources]
"""

import argparse
import random
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# A block of consecutive line comments, of any of Rust's three kinds.
COMMENT = re.compile(r"(?:^[ \t]*//[/!]?.*\n)+", re.MULTILINE)
# The first string literal in a call that constructs an error or a gRPC status.
ERROR = re.compile(
    r'(?:#\[error|Error::(?:usage|refused)|Status::\w+)\(\s*(?:format!\(\s*)?"((?:[^"\\]|\\.)+)"', re.DOTALL
)
OPTION = re.compile(r"\| `([^`]+)` \| (.+) \|")

Item = tuple[str, str]
"""A text, and its file and line."""


def rust_matches(pattern: re.Pattern[str]) -> Iterator[tuple[re.Match[str], str]]:
    """Yields every match in the tracked Rust files, with its file and line."""
    for name in subprocess.check_output(["git", "ls-files", "*.rs"], cwd=ROOT, text=True).split():
        text = (ROOT / name).read_text()
        for match in pattern.finditer(text):
            line = text.count("\n", 0, match.start()) + 1
            yield match, f"{name}:{line}"


def comments() -> Iterator[Item]:
    for match, source in rust_matches(COMMENT):
        yield " ".join(re.sub(r"(?m)^\s*//[/!]?", "", match[0]).split()), source


def errors() -> Iterator[Item]:
    for match, source in rust_matches(ERROR):
        text = re.sub(r"\\\n\s*", "", match[1])
        # A template without words of its own only passes another message on.
        if re.search("[A-Za-z]", re.sub(r"\{[^}]*\}", "", text)):
            yield text, source


def help_lines() -> Iterator[Item]:
    page, command = "docs/reference/commands.md", "matrixai"
    for number, line in enumerate((ROOT / page).read_text().splitlines(), 1):
        if heading := re.fullmatch(r"#+ `(.+)`", line):
            command = heading[1]
        elif option := OPTION.fullmatch(line):
            yield f"`{command} {option[1]}`: {option[2]}", f"{page}:{number}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--sources", action="store_true", help="print each text's file and line")
    args = parser.parse_args()
    generator = random.Random(args.seed)
    kinds = [("comment", comments(), 30), ("help", help_lines(), 15), ("error", errors(), 15)]
    sample = [(kind, *item) for kind, items, count in kinds for item in generator.sample(list(items), count)]
    for number, (kind, text, source) in enumerate(sample, 1):
        print(f"{number}. ({kind}) {text}" + (f" [{source}]" if args.sources else ""))


if __name__ == "__main__":
    main()
