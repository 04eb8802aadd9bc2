"""The committed files are those that the sources generate."""

from build import build
from known_answers import PATH, known_answers
from world import CONTRACTS


def test_the_committed_bytecode_is_that_of_the_sources() -> None:
    outdated = [name for name, content in build().items() if (CONTRACTS / name).read_text() != content]
    assert not outdated, "Run build.py."


def test_the_known_answers_are_those_of_the_bytecode() -> None:
    is_current = PATH.read_text() == known_answers()
    assert is_current, "Run tests/known_answers.py."
