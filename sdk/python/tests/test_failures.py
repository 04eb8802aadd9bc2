"""Exceptions and warnings on their way from a machine to the caller. Forged reports must execute nothing."""

import base64
import builtins
import copy
import errno
import json
import pickle
import random
import subprocess
import sys
import traceback
import warnings
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from matrixai import RemoteError, _failures, _remote, _sources
from matrixai._user_types import UserTypes

constructed: list[object] = []


class Diverged(ValueError):
    def __init__(self, step: int, *, loss: float) -> None:
        super().__init__(f"diverged at step {step}")
        constructed.append(self)
        self.step, self.loss, self.code, self.model = step, loss, 7, object()


@dataclass(frozen=True, slots=True)
class Frozen(Exception):
    index: int

    def __str__(self) -> str:
        return f"frozen {self.index}"


class Exits(Exception, KeyboardInterrupt):
    pass


class Custom(UserWarning):
    pass


class Constructed(RuntimeWarning):
    def __init__(self, text: str) -> None:
        constructed.append(self)


OWN = UserTypes([Diverged, Frozen, Exits])


def caught(action: Callable[[], object]) -> BaseException:
    with pytest.raises(BaseException) as info:
        action()
    return info.value


def report_of(error: BaseException) -> Any:
    return json.loads(json.dumps(_remote.failure(error, 3)))


def received(error: BaseException, *, exact_type: bool = True) -> Any:
    index, result = _failures.error_of(report_of(error), "task 0", OWN, exact_type=exact_type)
    assert index == 3
    return result


ERRORS = [
    *(KeyError("a"), KeyError(object()), ValueError(), Exception(1, [2]), StopIteration(5), MemoryError("full")),
    *(caught(lambda: Path("/no/such/file").read_text()), caught(lambda: b"a\xff".decode()), OSError("plain")),
    *(caught(lambda: compile("1 +", "a.py", "exec")), caught(lambda: __import__("no_such_module"))),
    *(caught(lambda: vars(sys)["no such key"]), caught(lambda: "ü".encode("ascii")), Diverged(4, loss=0.5), Frozen(1)),
]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_an_exception_keeps_its_type_message_and_arguments(error: BaseException) -> None:
    constructed.clear()
    exact, both = received(error), received(error, exact_type=False)
    assert type(exact.__cause__) is RemoteError and exact.__cause__.type_name == type(error).__name__
    for one in (exact, pickle.loads(pickle.dumps(exact)), copy.copy(exact)):
        assert (type(one), str(one), repr(one.args)) == (type(error), str(error), repr(error.args))
    for one in (both, pickle.loads(pickle.dumps(both))):
        assert isinstance(one, type(error)) and repr(one.args) == repr(error.args)
        assert isinstance(one, RemoteError) and (one.index, one.code, one.results) == (3, "remote_exception", {})
        assert "for item 3, in task 0" in "".join(traceback.format_exception(one))
    assert constructed == []


@pytest.mark.parametrize("exact_type", [True, False])
def test_plain_attributes_survive(exact_type: bool) -> None:
    own = received(Diverged(4, loss=0.5), exact_type=exact_type)
    assert (own.step, own.loss, (own if exact_type else own.original).code) == (4, 0.5, 7)
    assert own.model.startswith("<object object")
    missing = received(FileNotFoundError(errno.ENOENT, "missing", "a.txt"), exact_type=exact_type)
    assert (missing.errno, missing.filename) == (errno.ENOENT, "a.txt")


def test_a_librarys_exception_keeps_its_built_in_base_and_its_message() -> None:
    for error, base in [(caught(lambda: json.loads("{")), ValueError), (subprocess.TimeoutExpired("a", 1), Exception)]:
        assert (type(received(error)), str(received(error))) == (base, str(error))
        assert isinstance(received(error, exact_type=False), base)


@pytest.mark.skipif(sys.version_info < (3, 11), reason="exception groups need Python 3.11")
def test_a_group_keeps_its_members() -> None:
    group = vars(builtins)["ExceptionGroup"]("two", [KeyError("a"), Diverged(1, loss=0)])
    for exact_type in (True, False):
        result = pickle.loads(pickle.dumps(received(group, exact_type=exact_type)))
        assert (result.message, list(map(type, result.exceptions))) == ("two", [KeyError, Diverged])


@pytest.mark.parametrize("exact_type", [True, False])
def test_a_machine_cannot_end_the_caller(exact_type: bool) -> None:
    for error in (KeyboardInterrupt(), SystemExit(1), GeneratorExit(), Exits()):
        result = received(error, exact_type=exact_type)
        assert isinstance(result, Exception) and not isinstance(result, type(error))


def test_control_sequences_are_not_printed() -> None:
    text = "a\x1b]52;c;payload\x07"
    for error in (ValueError(text), OSError(1, text), SyntaxError(text, (text, 1, 1, text))):
        for exact_type in (True, False):
            assert "\x1b" not in "".join(traceback.format_exception(received(error, exact_type=exact_type)))
    assert received(ValueError(text)).args == (text,)


def test_a_report_is_limited() -> None:
    assert len(json.dumps(report_of(ValueError("x" * (1 << 23))))) < 1 << 18


def test_forged_attributes_replace_no_method_and_no_unchecked_field() -> None:
    def forged(error: BaseException, **attributes: object) -> Any:
        report = report_of(error)
        report["attributes"] |= {
            name: base64.b64encode(_remote.dump_plain(one)).decode() for name, one in attributes.items()
        }
        return _failures.error_of(report, "task 0", OWN, exact_type=True)[1]

    assert vars(forged(KeyError(), with_traceback=1, args=2, __class__=3, __reduce_ex__=4)) == {}
    for fields in ({"start": -(1 << 40)}, {"object": 5}):
        assert type(forged(caught(lambda: b"\xff".decode()), **fields)) is UnicodeError


def test_damaged_reports_give_an_exception_that_prints_or_a_value_error() -> None:
    chance = random.Random(1)
    reports = list(map(report_of, ERRORS))
    junk: list[object] = [None, 1, "", "x", [], [[]], {}, ["a", "b"], {"errno": ["a", "b"]}, [["builtins", "print"]]]
    for _ in range(3_000):
        report, field = dict(chance.choice(reports)), chance.choice([*reports[0], "members"])
        report[field] = chance.choice([chance.choice(junk), chance.choice(reports).get(field)])
        with suppress(ValueError):
            _, error = _failures.error_of(report, "task 0", OWN, exact_type=chance.random() < 0.5)
            assert isinstance(error, Exception) and traceback.format_exception(error)


def test_only_pickled_files_give_source_lines(tmp_path: Path) -> None:
    for name in ("script.py", "secret.txt"):
        (tmp_path / name).write_text(f"text = 'of {name}'\n")
    _sources.reduce_code(compile("", str(tmp_path / "script.py"), "exec"))
    report = report_of(KeyError())
    report["traceback"] = "".join(f'  File "{file}", line 1, in f\n' for file in tmp_path.iterdir())
    message = str(_failures.error_of(report, "task 0", OWN)[1])
    assert "in f\n    text = 'of script.py'" in message and "of secret" not in message


def test_a_missing_module_is_named_with_its_remedy() -> None:
    def advice(name: str) -> str:
        return str(received(ModuleNotFoundError(name=name), exact_type=False))

    assert 'package numpy. Add environment="current"' in advice("numpy.linalg") and "inputs" not in advice("numpy")
    assert "Install it on this computer" in advice("no_such_module")
    assert 'inputs=["live.py"]' in advice("live")


def test_warnings_keep_their_category_and_appear_once() -> None:
    categories = [FutureWarning, FutureWarning, Custom, Constructed]
    constructed.clear()
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("default")
        for category in categories:
            _failures.warn(json.loads(json.dumps(_remote.warning("care\x07", category, "/etc/hostname", 1))))
    expected = [(FutureWarning, r"care\x07"), (Custom, r"care\x07"), (RuntimeWarning, r"Constructed: care\x07")]
    assert [(one.category, str(one.message)) for one in shown] == expected
    assert shown[0].filename == "</etc/hostname>" and constructed == []
    with pytest.raises(ValueError, match="malformed"):
        _failures.warn({"kind": "warning"})
