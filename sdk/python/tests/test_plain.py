"""Tests which values the restricted unpickler accepts and which it refuses."""

import enum
import pickle
import random
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import NamedTuple
from uuid import UUID

import numpy
import pytest

from matrixai import UnsafeResult
from matrixai._plain import load
from matrixai._remote import NotPlain, dump_plain
from matrixai._user_types import UserTypes


class Pair(NamedTuple):
    left: int
    right: object


@dataclass(frozen=True, slots=True)
class Score:
    value: object


class Colour(enum.Enum):
    RED = 1


PLAIN = [
    *(None, True, False, 0, -1, 300, 1 << 31, -(1 << 3000), 0.1, float("inf"), 1 + 2j, "", "ü\ud800", "x" * 300),
    *(
        b"",
        b"\xff" * 300,
        bytearray(b"a"),
        (),
        (1,),
        (1, 2),
        (1, 2, 3),
        (1, 2, 3, 4),
        [],
        [[1]],
        {1},
        frozenset({(1,)}),
    ),
    *({}, {"a": 1}, {(1, "b"): [2], Decimal(3): None}, Counter("aab"), OrderedDict(b=date(2026, 1, 2), a=1)),
    *(Decimal("0.10"), Fraction(1, 3), UUID(int=5), time(1, 2, 3, 4), timedelta(-1, 2, 3)),
    *(datetime(2026, 1, 2, 3, 4, 5, 6, timezone.utc), numpy.float32(0.5), numpy.bool_(True)),
    *(Pair(1, [Pair(2, None)]), defaultdict(list, a=[1]), deque([1], 3), deque(), range(1, 9, 2)),
    *(SimpleNamespace(a=1), PurePosixPath("a/b")),
    [None, True, False, 1, 300, -1, 1 << 20, 0.5, 46, "after a run of numbers", 2],
]


def tagged(*fields: object) -> bytes:
    return pickle.dumps(fields, 5).removesuffix(pickle.STOP) + pickle.BINPERSID + pickle.STOP


def test_plain_data_comes_back_as_it_was() -> None:
    for value in [*PLAIN, PLAIN, [str(number) for number in range(3000)] * 2, list(range(-9, 70_000))]:
        assert repr(load(dump_plain(value))) == repr(value)


def test_records_get_the_users_class_or_a_neutral_one() -> None:
    records = [Pair(1, 2), {Score(0.5): Colour.RED}]
    back = load(dump_plain(records), UserTypes([Pair, Score, Colour]))
    assert back == records and type(back[0]) is Pair
    pair, score, colour = load(dump_plain([Pair(1, 2), Score(0.5), Colour.RED]))
    assert (type(pair) is Pair, pair.right, score, colour) == (False, 2, SimpleNamespace(value=0.5), 1)
    assert repr(pickle.loads(pickle.dumps(pair))) == "Pair(left=1, right=2)"


def test_a_record_runs_none_of_the_users_code() -> None:
    calls: list[str] = []

    @dataclass
    class Checked:
        path: str

        def __post_init__(self) -> None:
            calls.append("constructor")

    @dataclass
    class Temporary:
        path: str

        def __del__(self) -> None:
            calls.append("finalizer")

    known = UserTypes([Checked, Temporary])
    assert type(load(tagged("dataclass", __name__, "Checked", {"path": "/"}), known)) is Checked
    assert type(load(tagged("dataclass", __name__, "Checked", {"other": "/"}), known)) is SimpleNamespace
    assert type(load(tagged("dataclass", __name__, "Temporary", {"path": "/"}), known)) is SimpleNamespace
    assert calls == []


def test_a_huge_key_is_refused_inside_a_dataclass_too() -> None:
    with pytest.raises(UnsafeResult, match="key"):
        load(dump_plain({Score(tuple(range(2_000)))}), UserTypes([Score]))


def test_shared_and_circular_values_stay_so() -> None:
    inner: list[object] = []
    inner.append((inner,))
    back = load(dump_plain(inner[0]))
    assert back[0][0] is back


@pytest.mark.parametrize("dtype", ["bool", "uint8", ">i4", "float16", "complex128"])
@pytest.mark.parametrize("shape", [(), (0, 2), (2, 3)])
def test_arrays_of_numbers(dtype: str, shape: tuple[int, ...]) -> None:
    array = numpy.arange(numpy.prod(shape)).astype(dtype).reshape(shape).T
    back = load(dump_plain(array))
    numpy.testing.assert_array_equal(back, array, strict=True)
    assert isinstance(back, numpy.ndarray) and back.flags.writeable


@pytest.mark.parametrize(
    "value", [object(), print, int, Score, Score(object()), numpy.array([object()]), numpy.zeros(1, "O,i")]
)
def test_the_machine_sends_nothing_else(value: object) -> None:
    with pytest.raises(NotPlain):
        dump_plain([value])


def doubled_dtype(levels: int) -> object:
    description: object = "|u1"
    for _ in range(levels):
        description = ("record", (("a", description, 0), ("b", description, 0)), 1, False)
    return description


HOSTILE = {
    "a call": b"cbuiltins\nprint\n(S'in'\ntR.",
    "a class": pickle.dumps(Fraction),
    "an instance": b"(ibuiltins\nobject\n.",
    "a registered extension": b"\x82\x01.",
    "state for an array": tagged("ndarray", "<i8", (), bytearray(8))[:-1] + b"Nb.",
    "an array of pointers": tagged("ndarray", "|O", (1,), bytearray(8)),
    "an array beyond its bytes": tagged("ndarray", "<i8", (1 << 40,), bytearray(8)),
    "an unknown tag": tagged("eval", "1"),
    "a field of another type": tagged("Fraction", "1e999999999", 1),
    "a memo of gigabytes": b"Nr\xff\xff\xff\x7f.",
    "bytes that are not there": b"\x8e" + (1 << 60).to_bytes(8, "little") + b".",
    "a key that overflows the stack": b"})" + b"\x85" * 200_000 + b"Ns.",
    "a key of 2**60 parts": b"})" + b"".join(b"\x94h%c\x86" % level for level in range(60)) + b"Ns.",
    "code as a class name": tagged("namedtuple", "m", "x: print(1)", {}),
    "a field that numpy takes for an address": tagged("SimpleNamespace", {"__array_interface__": {"data": (8, False)}}),
    "a record with a pointer": tagged("ndarray", ("record", (("a", "|O", 0),), 8, False), (1,), bytearray(8)),
    "a subarray of pointers": tagged("ndarray", ("subarray", "|O", (1,)), (1,), bytearray(8)),
    "text with pointers": tagged("ndarray", ("text", ()), (1,), bytearray(16)),
    "a field beyond its record": tagged("dtype", ("record", (("a", "<i8", (1 << 31) - 4),), 8, False)),
    "a dtype of 2**30 parts": tagged("dtype", doubled_dtype(30)),
    "a time unit of zero": tagged("ndarray", "<M8[0s]", (1,), bytearray(8)),
    "a character beyond Unicode": tagged("ndarray", "<U1", (1,), bytearray(b"\xff" * 4)),
    "deques that overflow the stack": b"(\x8c\x05deque]" * 100_000 + b"N" + b"aJ\xff\xff\xff\xfftQ" * 100_000 + b".",
    "arrays that overflow the stack": b"(\x8c\x0cobject array\x8c\x02|O)]" * 100_000 + b"N" + b"atQ" * 100_000 + b".",
    "a call after a run of numbers": b"(" + b"K\x01" * 9 + b"cbuiltins\nprint\n)Rt.",
    "nothing": b"",
}


@pytest.mark.parametrize("name", HOSTILE)
def test_hostile_pickles_are_refused(name: str) -> None:
    with pytest.raises(UnsafeResult):
        load(HOSTILE[name])


def test_damage_raises_nothing_else() -> None:
    chance = random.Random(1)
    pickles = [dump_plain([value]) for value in PLAIN]
    for _ in range(20_000):
        data = bytearray(chance.choice(pickles))
        data[chance.randrange(len(data))] = chance.randrange(256)
        with suppress(UnsafeResult):
            load(bytes(data))
