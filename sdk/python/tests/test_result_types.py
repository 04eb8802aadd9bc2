"""The types of numpy, pandas, Arrow, Polars and torch survive as results, and forged ones execute nothing."""

import importlib
import io
import pickle
import random
import warnings
from contextlib import suppress
from datetime import date, timedelta, timezone
from decimal import Decimal
from typing import Any

import numpy
import pytest

from matrixai import UnsafeResult
from matrixai._plain import load
from matrixai._remote import NotPlain, dump_plain
from matrixai._remote_values import _PlainPickler

# These libraries are imported by name, because the type checker has no stubs for them.
pandas, polars, pyarrow = map(importlib.import_module, ("pandas", "polars", "pyarrow"))

RECORD = numpy.dtype([("a", "u1"), ("b", [("c", ">f8", (2,)), ("d", "U2")]), ("e", "M8[D]")], align=True)
ARRAYS: list[Any] = [
    numpy.array(["a", "ü😀"]),
    numpy.array(["a", "ü"], ">U3")[::-1],
    numpy.array([b"a", b"bc"]),
    numpy.array(["a", None], numpy.dtypes.StringDType(na_object=None)),
    numpy.array(["2026-01-02", "NaT"], "M8[15m]"),
    numpy.array([1, 2], "m8[ns]"),
    numpy.ones((2, 1), RECORD),
    numpy.ones(2, RECORD)[["a", "e"]],
    numpy.ones(2, "i4,f4").view(numpy.recarray),
    numpy.ones((2, 2)).view(numpy.matrix),
    numpy.arange(24).reshape(2, 3, 4)[:, ::2, 1:],
    numpy.broadcast_to(1.5, (2, 3)),
    numpy.frombuffer(b"read-only", "u1"),
    numpy.array([[None, "a"], [{"b": 1}, Decimal(2)]], object),
    numpy.fromiter([numpy.array(["a"], object), [1, 2]], object),
    numpy.ma.array([1, 2], "i1"),
    numpy.ma.array([1.5, 2], mask=[True, False], fill_value=7, hard_mask=True),
    numpy.ma.array(["rbf", None], object, mask=[False, True]),
    numpy.ma.array(numpy.ones(1, "i4,U1"), mask=[(True, False)]),
]
SCALARS: list[Any] = [
    *(numpy.str_("a"), numpy.str_(""), numpy.bytes_(b"a"), numpy.datetime64("2026-01"), numpy.timedelta64(3, "h")),
    *(numpy.ones(1, RECORD)[0], RECORD, numpy.dtype("O"), numpy.dtype(">i2"), numpy.float32, numpy.ma.masked),
    *(pandas.NA, pandas.NaT, pandas.Timedelta(1), pandas.Period("2026Q1"), pandas.Interval(1, 2, "both")),
    *(pandas.Timestamp("2026-01-02 03:04:05.000000006", tz=zone) for zone in (None, "UTC", "Europe/Berlin")),
    *(pandas.Int8Dtype(), pandas.CategoricalDtype(), pandas.CategoricalDtype(["a"], True)),
]
COLUMNS: dict[str, Any] = {
    "numbers": pandas.Series([1.5, None]),
    "text": pandas.Series(["ü😀", None]),
    "nullable text": pandas.Series([None, ""], dtype="string[python]"),
    "objects": pandas.Series([date(2026, 1, 2), (1, "a")]),
    "text as objects": pandas.Series(["a", "b"], dtype=object),
    "categories": pandas.Series(pandas.Categorical(["b", None], ["b", "a"], ordered=True)),
    "bins": pandas.Series(pandas.cut([1, 5], 2)),
    **{kind: pandas.Series([1, None], dtype=kind) for kind in ("UInt64", "Float32", "boolean", "int8[pyarrow]")},
    "times": pandas.Series(["2026-01-02", None], dtype="M8[s]"),
    "ambiguous times": pandas.Series(pandas.date_range("2026-10-25 02:00+02:00", periods=2, freq="h")).dt.tz_convert(
        "Europe/Berlin"
    ),
    "offsets": pandas.Series(pandas.date_range("2026", periods=2, tz=timezone(timedelta(hours=-3)))),
    "durations": pandas.Series([1, None], dtype="m8[ms]"),
    "periods": pandas.Series(pandas.period_range("2026-01", periods=2, freq="M")),
    "sparse": pandas.Series([0, 3], dtype="Sparse[int]"),
}
INDEXES: list[Any] = [
    *(pandas.Index(column, name=name) for name, column in COLUMNS.items()),
    pandas.RangeIndex(5, 1, -2, name=("a", 1)),
    pandas.date_range("2026", periods=2, freq="W-MON", tz="Asia/Tokyo"),
    pandas.timedelta_range(0, periods=2, freq="90s"),
    pandas.interval_range(0, 2),
    pandas.MultiIndex.from_tuples([("a", 1), ("b", None)], names=["x", None]),
]
FRAMES: list[Any] = [
    pandas.DataFrame(COLUMNS),
    pandas.DataFrame(COLUMNS).iloc[:0],
    pandas.DataFrame(),
    pandas.DataFrame(index=["a"]),
    pandas.DataFrame([[1, "a"]], columns=["same", "same"]),
    *(pandas.DataFrame(numpy.eye(2), index, index) for index in INDEXES[-5:]),
]
TABLE = pyarrow.table(
    {
        "text": ["a", None],
        "lists": [[{"a": 1.5}], []],
        "words": pyarrow.array(["x", "x"]).dictionary_encode(),
        "times": pyarrow.array([1, 2], pyarrow.timestamp("ms", "Europe/Berlin")),
    },
    metadata={"unit": "m"},
)
ARROW: list[Any] = [TABLE, TABLE.slice(2), TABLE.to_batches()[0], TABLE["words"], TABLE["lists"].chunk(0)]
POLARS = polars.from_arrow(TABLE).with_columns(
    choice=polars.Series(["b", None], dtype=polars.Enum(["b", "a"])), amount=polars.Series([Decimal("1.5"), None])
)


def back(value: object) -> Any:
    result = load(dump_plain(value))
    assert type(result) is type(value)
    return result


def forged(*fields: object) -> bytes:
    return dump_plain(fields).removesuffix(pickle.STOP) + pickle.BINPERSID + pickle.STOP


def stream(table: Any) -> bytes:
    file = io.BytesIO()
    with pyarrow.ipc.new_stream(file, table.schema) as writer:
        writer.write(table)
    return file.getvalue()


def test_arrays_keep_their_type_dtype_and_contents() -> None:
    for array in ARRAYS:
        result = back(array)
        assert (repr(result), result.dtype, result.flags.writeable) == (repr(array), array.dtype, True)
    assert back(numpy.ones((2, 3), order="F")).flags.f_contiguous


def test_scalars_and_dtypes() -> None:
    for value in SCALARS:
        assert repr(back(value)) == repr(value)


def test_pandas_objects_are_equal() -> None:
    for column in COLUMNS.values():
        pandas.testing.assert_series_equal(back(column.rename(("a", 1))), column.rename(("a", 1)))
        pandas.testing.assert_extension_array_equal(back(column.array), column.array)
    for index in INDEXES:
        pandas.testing.assert_index_equal(back(index), index, exact=True)
        assert getattr(back(index), "freq", None) == getattr(index, "freq", None)
    for frame in FRAMES:
        pandas.testing.assert_frame_equal(back(frame), frame, check_index_type=True, check_column_type=True)
    pandas.testing.assert_series_equal(back(FRAMES[0].dtypes), FRAMES[0].dtypes)


def test_a_frame_keeps_its_attributes_and_can_be_changed() -> None:
    for frame in (pandas.DataFrame({"a": [1], "b": [2]}), pandas.DataFrame({"a": [1], "b": ["x"]})):
        frame.attrs["unit"] = "m"
        result = back(frame)
        result.loc[0, "a"] = 5
        assert (result.attrs, result.a[0]) == ({"unit": "m"}, 5)


def test_arrow_and_polars_objects_are_equal() -> None:
    for value in [*ARROW, POLARS, POLARS.clear(), POLARS["choice"], polars.Series([1]), polars.DataFrame()]:
        assert back(value).equals(value)
    assert back(TABLE).schema.metadata == {b"unit": b"m"}
    assert (back(POLARS).schema, back(polars.Series([1])).name) == (POLARS.schema, "")


def test_tensors_keep_their_dtype_and_contents() -> None:
    torch = pytest.importorskip("torch")
    for dtype in (torch.bfloat16, torch.float16, torch.float8_e4m3fn, torch.bool, torch.int64, torch.complex64):
        matrix = torch.arange(6).reshape(2, 3).to(dtype)
        for tensor in (matrix, matrix.T, matrix[0, 1], matrix[:0], matrix.conj()):
            assert repr(back(tensor)) == repr(tensor)
    layer = torch.nn.Linear(2, 2)
    for value in (layer.weight, layer.state_dict(), layer.weight.shape, torch.bfloat16):
        assert repr(back(value)) == repr(value)
    with pytest.raises(NotPlain, match="sparse"):
        dump_plain(torch.eye(2).to_sparse())
    for fields in [("load", (1,), bytearray(1)), ("int64", (9,), bytearray(8)), ("bool", (1,), bytearray(b"\2"))]:
        with pytest.raises(UnsafeResult):
            load(forged("tensor", *fields, False, False))


def test_objects_inside_tables_are_refused_on_the_machine() -> None:
    for value in (pandas.DataFrame({"a": [object()]}), polars.Series([object()]), POLARS.lazy()):
        with pytest.raises(NotPlain):
            dump_plain(value)


def test_no_extension_type_is_deserialised_and_pandas_metadata_is_dropped() -> None:
    calls = []

    def deserialise(kind: Any, storage: Any, data: bytes) -> Any:
        calls.append(data)
        return kind(storage, "test.trap")

    methods = {"__arrow_ext_serialize__": lambda _: b"payload", "__arrow_ext_deserialize__": classmethod(deserialise)}
    trap = type("Trap", (pyarrow.ExtensionType,), methods)(pyarrow.int64(), "test.trap")
    column = pyarrow.ExtensionArray.from_storage(trap, pyarrow.array([7]))
    table = pyarrow.table({"a": column, "b": pyarrow.ListArray.from_arrays([0, 1], column)}, metadata={"pandas": "{}"})
    data = stream(table)
    pyarrow.register_extension_type(trap)
    try:
        calls.clear()
        result, frame = load(forged("arrow", "Table", data)), load(forged("polars", False, data))
        assert result.to_pylist() == frame.to_dicts() == [{"a": 7, "b": [7]}]
        assert not result.schema.metadata and not calls
        pyarrow.ipc.open_stream(data).read_all()
        assert b"payload" in calls, "an ordinary reader does deserialise the type"
    finally:
        pyarrow.unregister_extension_type("test.trap")


def test_forged_tables_are_refused() -> None:
    one, labels = numpy.array([5]), pandas.Index(["a"])
    offsets = b"\0\0\0\0\3\0\0\0"
    text = stream(pyarrow.table({"a": ["abc"]}))
    assert offsets in text
    for fields in [
        ("Categorical", one, labels, False),
        ("MultiIndex", [labels], [one], [None]),
        ("nullable", one, numpy.zeros(9, bool)),
        ("Series", 1, pandas.RangeIndex(1 << 50), None, {}),
        ("DataFrame", [one], pandas.RangeIndex(1 << 50), labels, {}),
        ("Index", numpy.fromiter([tuple(range(2_000))], object), None, ""),
        ("Index", pandas.arrays.NumpyExtensionArray(numpy.fromiter([tuple(range(2_000))], object)), None, ""),
        ("Timestamp", numpy.datetime64(0, "s"), "dateutil//etc/localtime"),
        ("Timestamp", numpy.datetime64(0, "s"), "../../../etc/localtime"),
        ("periods", one, "0D"),
        ("arrow", "Table", text.replace(offsets, b"\0\0\0\0\0\0\0\x7f")),
        ("arrow", "Table", stream(pyarrow.table({"a": pyarrow.array([], pyarrow.timestamp("s", "dateutil//a"))}))),
    ]:
        with pytest.raises(UnsafeResult):
            load(forged(*fields))


def test_damage_raises_nothing_else() -> None:
    chance = random.Random(1)
    pickles = [dump_plain(value) for value in [*ARRAYS, *SCALARS, *COLUMNS.values(), *INDEXES, *ARROW, POLARS]]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for _ in range(10_000):
            data = bytearray(chance.choice(pickles))
            data[chance.randrange(len(data))] = chance.randrange(256)
            with suppress(UnsafeResult):
                load(data)


def test_fields_of_other_values_raise_nothing_else() -> None:
    chance = random.Random(1)
    values = [*ARRAYS, *SCALARS, *COLUMNS.values(), *INDEXES, *FRAMES, *ARROW, POLARS]
    values += [column.array for column in COLUMNS.values()]
    genuine = [_PlainPickler(io.BytesIO()).persistent_id(value) or () for value in values]
    others = [*values, *(field for fields in genuine for field in fields[1:])]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for _ in range(2_000):
            fields = list(chance.choice([one for one in genuine if len(one) > 1]))
            fields[chance.randrange(1, len(fields))] = chance.choice(others)
            with suppress(UnsafeResult):
                load(forged(*fields))
