"""Encodes results on a machine, for `_plain.load`. Like `_remote`, this file travels with the job.

A value that pickle does not support natively becomes a persistent id, which is a tag followed by fields. Libraries are
looked up in `sys.modules`, because a result can have a library's type only if the function has imported that library.
"""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import io
import pathlib
import pickle
import sys
import types
import uuid
from collections.abc import Callable
from typing import Any

PROTOCOL = 5
# A `defaultdict` with another factory arrives without one, since a factory is code.
DEFAULT_FACTORIES: dict[str, Callable[[], Any]] = {
    kind.__name__: kind for kind in (list, set, dict, int, float, str, bool, tuple, collections.Counter)
}
TENSOR_DTYPES = {
    *("bool", "uint8", "uint16", "uint32", "uint64", "int8", "int16", "int32", "int64"),
    *("float16", "bfloat16", "float32", "float64", "complex64", "complex128"),
    *("float8_e4m3fn", "float8_e4m3fnuz", "float8_e5m2", "float8_e5m2fnuz", "float8_e8m0fnu"),
}
_BUILT_IN = {type(None), bool, int, float, str, bytes, bytearray, list, tuple, set, frozenset, dict}
# Python 3.7 has no `PickleBuffer`, and must still get far enough to report its version.
_BUILT_IN.add(getattr(pickle, "PickleBuffer", bytes))


class NotPlain(Exception):
    """A result that the caller would refuse. Detecting it here stops the job before all of it is paid for."""


def dump_plain(value: object) -> bytes:
    """Pickles a value for `_plain.load`. Raises `NotPlain` with the name of any unsupported type."""
    file = io.BytesIO()
    try:
        _BuiltInPickler(file, PROTOCOL).dump(value)
    except NotPlain:
        file = io.BytesIO()
    else:
        return file.getvalue()
    _PlainPickler(file, PROTOCOL).dump(value)
    return file.getvalue()


class _BuiltInPickler(pickle.Pickler):
    """Writes only the types that pickle supports natively. It is fast, because it calls no Python code for them."""

    def reducer_override(self, value: Any) -> Any:
        raise NotPlain(f"{type(value).__module__}.{type(value).__qualname__}")


class _PlainPickler(_BuiltInPickler):
    """Also writes the other supported types, without a reference to any class or function."""

    def persistent_id(self, value: Any) -> tuple[Any, ...] | None:
        kind = type(value)
        if kind in _BUILT_IN:
            return None
        if kind is type:
            return _numpy_type_id(value)
        return _LIBRARIES.get(kind.__module__.partition(".")[0], _standard_id)(value) or _record_id(value)


def _standard_id(value: Any) -> tuple[Any, ...] | None:
    kind = type(value)
    if kind in (datetime.datetime, datetime.date, datetime.time):
        return kind.__name__, value.isoformat()
    if kind is datetime.timedelta:
        return kind.__name__, value.days, value.seconds, value.microseconds
    if kind in (decimal.Decimal, uuid.UUID):
        return kind.__name__, str(value)
    if kind is fractions.Fraction:
        return kind.__name__, value.numerator, value.denominator
    if kind is complex:
        return kind.__name__, value.real, value.imag
    if kind in (collections.Counter, collections.OrderedDict):
        return kind.__name__, dict(value)
    if kind is collections.defaultdict:
        names = [name for name, factory in DEFAULT_FACTORIES.items() if factory is value.default_factory]
        return kind.__name__, "".join(names), dict(value)
    if kind is collections.deque:
        return kind.__name__, list(value), -1 if value.maxlen is None else value.maxlen
    if kind is range:
        return kind.__name__, value.start, value.stop, value.step
    if kind is types.SimpleNamespace:
        return kind.__name__, dict(vars(value))
    if isinstance(value, pathlib.PurePosixPath):
        return "path", str(value)
    return None


def _record_id(value: Any) -> tuple[Any, ...] | None:
    """Returns the tag and fields of an enum member, named tuple or dataclass, if the fields are its entire state."""
    kind = type(value)
    if isinstance(value, enum.Enum) and value.name in kind.__members__:
        return "enum", kind.__module__, kind.__name__, value.name, (value.value,)
    if isinstance(value, tuple) and hasattr(kind, "_fields"):
        tag, fields = "namedtuple", {name: value[place] for place, name in enumerate(kind._fields)}
    elif dataclasses.is_dataclass(kind) and kind.__new__ is object.__new__:
        tag, fields = "dataclass", {field.name: getattr(value, field.name) for field in dataclasses.fields(kind)}
    else:
        return None
    return (tag, kind.__module__, kind.__name__, fields) if set(getattr(value, "__dict__", ())) <= set(fields) else None


def _numpy_id(value: Any) -> tuple[Any, ...] | None:
    numpy, kind = sys.modules["numpy"], type(value)
    if kind is numpy.ndarray or kind is numpy.memmap:
        return _array_id(numpy.asarray(value))
    if isinstance(value, numpy.generic):
        array = numpy.asarray(value)
        return "numpy scalar", _describe_raw(array.dtype), bytearray(array.tobytes())
    if isinstance(value, numpy.dtype):
        return "dtype", _describe(value)
    if kind is numpy.recarray or kind is numpy.matrix:
        return kind.__name__, numpy.asarray(value)
    if value is numpy.ma.masked:
        return ("masked",)
    if kind is numpy.ma.MaskedArray:
        mask = None if value.mask is numpy.ma.nomask else numpy.asarray(value.mask)
        # The property `fill_value` invents a default, which small integer types cannot represent.
        fill = None if value._fill_value is None else value.fill_value
        return "masked array", numpy.asarray(value.data), mask, fill, bool(value.hardmask)
    return None


def _numpy_type_id(kind: type) -> tuple[Any, ...] | None:
    """Encodes a class such as `numpy.float32`, which is commonly used in place of a dtype."""
    numpy = sys.modules.get("numpy")
    return ("numpy type", numpy.dtype(kind).str) if numpy and kind in numpy.sctypeDict.values() else None


def _array_id(array: Any) -> tuple[Any, ...]:
    if array.dtype.kind in "OT":
        return "object array", _describe(array.dtype), array.shape, array.reshape(-1).tolist()
    if array.flags.f_contiguous and not array.flags.c_contiguous:
        return "transposed", array.T
    description = _describe_raw(array.dtype)
    flat = sys.modules["numpy"].ascontiguousarray(array).reshape(-1)
    # A `PickleBuffer` is written straight from the array's memory.
    return "ndarray", description, array.shape, pickle.PickleBuffer(flat.view("u1")) if array.nbytes else b""


def _describe_raw(dtype: Any) -> Any:
    if dtype.hasobject:
        raise NotPlain("numpy record with a field of Python objects")
    return _describe(dtype)


def _describe(dtype: Any) -> Any:
    """Describes a dtype with strings, integers and tuples."""
    if dtype.names is not None:
        fields = tuple((name, _describe(dtype.fields[name][0]), dtype.fields[name][1]) for name in dtype.names)
        return "record", fields, dtype.itemsize, bool(dtype.isalignedstruct)
    if dtype.subdtype is not None:
        return "subarray", _describe(dtype.base), dtype.shape
    if dtype.kind == "T":
        return "text", (dtype.na_object,) if hasattr(dtype, "na_object") else ()
    if dtype.type.__module__ != "numpy":
        raise NotPlain(f"numpy array of {dtype.type.__module__}.{dtype.type.__qualname__}")
    return dtype.str


def _pandas_id(value: Any) -> tuple[Any, ...] | None:
    pandas, kind = sys.modules["pandas"], type(value)
    if kind is pandas.DataFrame:
        dtypes = set(value.dtypes)
        # Encoding thousands of columns one by one is slow.
        if len(dtypes) == 1 and _is_numpy_dtype(*dtypes) and dtypes.pop().kind in "biufc":
            return "matrix frame", value.to_numpy(), value.index, value.columns, dict(value.attrs)
        columns = [_values(column) for _, column in value.items()]
        return "DataFrame", columns, value.index, value.columns, dict(value.attrs)
    if kind is pandas.Series:
        return "Series", _values(value), value.index, value.name, dict(value.attrs)
    if kind is pandas.RangeIndex:
        return "RangeIndex", range(value.start, value.stop, value.step), value.name
    if kind is pandas.MultiIndex:
        return "MultiIndex", list(value.levels), list(value.codes), list(value.names)
    if isinstance(value, pandas.Index):
        has_frequency = kind in (pandas.DatetimeIndex, pandas.TimedeltaIndex) and value.freq is not None
        # The name of an offset omits details such as its holidays.
        is_named = has_frequency and type(value.freq) is not pandas.DateOffset and not value.freq.kwds.get("holidays")
        return "Index", _values(value), value.name, value.freqstr if is_named else ""
    if isinstance(value, pandas.api.extensions.ExtensionArray):
        return _extension_array_id(pandas, value)
    if isinstance(value, pandas.CategoricalDtype):
        return "CategoricalDtype", value.categories, bool(value.ordered)
    if isinstance(value, pandas.api.extensions.ExtensionDtype):
        return "pandas dtype", pandas.array([], dtype=value)
    if value is pandas.NA or value is pandas.NaT:
        return ("NA" if value is pandas.NA else "NaT",)
    if kind is pandas.Timestamp:
        return "Timestamp", value.asm8, _zone(value.tzinfo)
    if kind is pandas.Timedelta:
        return "Timedelta", value.asm8
    if kind is pandas.Period:
        return "Period", value.ordinal, value.freqstr
    if kind is pandas.Interval:
        return "Interval", value.left, value.right, value.closed
    return None


def _extension_array_id(pandas: Any, array: Any) -> tuple[Any, ...] | None:
    numpy, arrays, kind = sys.modules["numpy"], pandas.arrays, type(array)
    if kind is pandas.Categorical:
        return "Categorical", array.codes, array.categories, bool(array.ordered)
    if kind in (arrays.IntegerArray, arrays.FloatingArray, arrays.BooleanArray):
        return "nullable", array.to_numpy(array.dtype.numpy_dtype, na_value=0), array.isna()
    if isinstance(array.dtype, pandas.StringDtype):
        # One long string is much faster than many short ones, and the caller needs no pyarrow to read it.
        texts = array.to_numpy(object, na_value="").tolist()
        lengths = numpy.fromiter(map(len, texts), "i8", len(texts))
        lengths[array.isna()] = -1
        return "strings", "".join(texts), lengths, array.dtype.storage, array.dtype.na_value is pandas.NA
    if kind in (arrays.DatetimeArray, arrays.TimedeltaArray):
        zone = getattr(array, "tz", None)
        return "times", numpy.asarray(array if zone is None else array.tz_convert(None)), _zone(zone)
    if kind is arrays.PeriodArray:
        return "periods", array.asi8, array.freqstr
    if kind is arrays.IntervalArray:
        return "intervals", array.left, array.right, array.closed
    if kind is arrays.SparseArray:
        return "sparse", array.to_dense(), array.fill_value
    if kind is getattr(arrays, "ArrowExtensionArray", None):
        return "arrow column", array.__arrow_array__()
    if kind is getattr(arrays, "NumpyExtensionArray", None):
        return "numpy column", array.to_numpy()
    return None


def _is_numpy_dtype(dtype: Any) -> bool:
    return isinstance(dtype, sys.modules["numpy"].dtype)


def _values(column: Any) -> Any:
    """Returns the numpy array or the extension array of a Series or an Index."""
    return column.to_numpy() if _is_numpy_dtype(column.dtype) else column.array


def _zone(zone: Any) -> Any:
    """Describes a time zone by its IANA name or its fixed offset."""
    if zone is None:
        return None
    # `zoneinfo`, pytz and dateutil each keep the name in another attribute.
    name = getattr(zone, "key", None) or getattr(zone, "zone", None)
    name = name or str(getattr(zone, "_filename", "")).partition("zoneinfo/")[2]
    if not name and zone.utcoffset(None) is None:
        raise NotPlain(f"time zone without a name ({type(zone).__module__}.{type(zone).__qualname__})")
    return name or zone.utcoffset(None)


def _pyarrow_id(value: Any) -> tuple[Any, ...] | None:
    pyarrow = sys.modules["pyarrow"]
    if isinstance(value, (pyarrow.Table, pyarrow.RecordBatch)):
        form, table = type(value).__name__, value
    elif isinstance(value, pyarrow.ChunkedArray):
        form, table = "ChunkedArray", pyarrow.table([value], [""])
    elif isinstance(value, pyarrow.Array):
        form, table = "Array", pyarrow.record_batch([value], [""])
    else:
        return None
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, table.schema) as writer:
        writer.write(table)
    # A read-only buffer arrives as `bytes`, which nothing can change after the caller has validated it.
    return "arrow", form, pickle.PickleBuffer(memoryview(sink.getvalue()).toreadonly())


def _polars_id(value: Any) -> tuple[Any, ...] | None:
    polars, kind = sys.modules["polars"], type(value)
    if kind not in (polars.DataFrame, polars.Series):
        return None
    frame = value if kind is polars.DataFrame else value.to_frame()
    dtypes = list(frame.dtypes)
    for dtype in dtypes:
        if str(dtype) in ("Object", "Int128", "UInt128"):
            raise NotPlain(f"polars column of {dtype}")
        dtypes += [dtype.inner] if hasattr(dtype, "inner") else [field.dtype for field in getattr(dtype, "fields", ())]
    return "polars", kind is polars.Series, frame.write_ipc_stream(None).getvalue()


def _torch_id(value: Any) -> tuple[Any, ...] | None:
    torch, kind = sys.modules["torch"], type(value)
    if kind is torch.Size:
        return "torch size", tuple(value)
    if kind is not torch.dtype and kind is not torch.Tensor and kind is not torch.nn.Parameter:
        return None
    dtype = str(value if kind is torch.dtype else value.dtype).partition(".")[2]
    if dtype not in TENSOR_DTYPES:
        raise NotPlain(f"tensor of {dtype}")
    if kind is torch.dtype:
        return "torch dtype", dtype
    if value.layout != torch.strided or value.is_meta or value.is_nested:
        raise NotPlain("sparse, nested or meta tensor")
    data = bytearray(value.numel() * value.element_size())
    if data:
        # This single copy also leaves the GPU and makes the tensor contiguous, and it needs no numpy.
        torch.frombuffer(data, dtype=value.dtype).view(value.shape).copy_(value.detach())
    return "tensor", dtype, tuple(value.shape), data, value.requires_grad, kind is torch.nn.Parameter


_LIBRARIES: dict[str, Callable[[Any], tuple[Any, ...] | None]] = {
    "numpy": _numpy_id,
    "pandas": _pandas_id,
    "pyarrow": _pyarrow_id,
    "polars": _polars_id,
    "torch": _torch_id,
}
