"""Builds pandas objects from untrusted fields, through pandas' public constructors, which validate them.

pandas accepts strings for dtypes and time zones, and resolves them in registries and in the file system. No such string
from a machine reaches it unchecked. Arrays that pandas uses as indices are copied, so that nothing changes them later.
"""

import datetime
import importlib.util
import itertools
import re
import zoneinfo
from contextlib import suppress
from typing import Any

from ._checks import Tags, exactly, key, library
from ._plain_arrays import array

_ZONE = re.compile(r"[A-Za-z0-9_+-]{1,32}(/[A-Za-z0-9_+-]{1,32}){0,2}")
_FREQUENCY = re.compile(r"-?([1-9][0-9]{0,8})?[A-Za-z]{1,4}(-[A-Z0-9]{1,4}){0,3}")


def _values(values: Any) -> Any:
    """Returns a value if it can be the contents of a column."""
    is_extension = isinstance(values, library("pandas").api.extensions.ExtensionArray)
    return values if is_extension else array(values, "biufcmMOS", 1)


def _labels(index: Any) -> Any:
    if not isinstance(index, library("pandas").Index):
        raise TypeError(f"{type(index).__name__} in place of an index")
    return index


def _column(values: Any) -> Any:
    # Without the dtype, pandas would infer another one for an array of objects.
    return library("pandas").Series(_values(values), dtype=values.dtype, copy=False)


def _frame(columns: list[Any], index: Any, names: Any, attrs: dict[Any, Any]) -> Any:
    if any(len(_values(column)) != len(_labels(index)) for column in columns):
        raise ValueError("a column does not match its index")
    pandas = library("pandas")
    numbered = dict(enumerate(map(_column, columns)))
    frame = pandas.DataFrame(numbered, index=pandas.RangeIndex(len(_labels(index))), copy=False)
    frame.index, frame.columns, frame.attrs = index, _labels(names), attrs
    return frame


def _matrix_frame(values: Any, index: Any, names: Any, attrs: dict[Any, Any]) -> Any:
    if array(values, "biufc", 2).shape != (len(_labels(index)), len(_labels(names))):
        raise ValueError("a matrix does not match its labels")
    frame = library("pandas").DataFrame(values, index=index, columns=names, copy=False)
    frame.attrs = attrs
    return frame


def _series(values: Any, index: Any, name: Any, attrs: dict[Any, Any]) -> Any:
    series = _column(values)
    series.index, series.name, series.attrs = _labels(index), key(name), attrs
    return series


def _index(values: Any, name: Any, frequency: str) -> Any:
    # pandas hashes labels, and several kinds of arrays can hold arbitrary objects.
    if getattr(_values(values).dtype, "type", None) is library("numpy").object_:
        for label in values:
            key(label)
    index = library("pandas").Index(values, dtype=values.dtype, name=key(name), copy=True, tupleize_cols=False)
    # The labels are complete without a frequency, whose name may differ in this version of pandas.
    if _FREQUENCY.fullmatch(frequency) and values.dtype.kind in "mM":
        with suppress(ValueError, Warning):
            index = type(index)(index, freq=frequency)
    return index


def _multi_index(levels: list[Any], codes: list[Any], names: list[Any]) -> Any:
    levels, codes = list(map(_labels, levels)), [array(level, "i", 1).copy() for level in codes]
    return library("pandas").MultiIndex(levels, codes, names=list(map(key, names)), verify_integrity=True)


def _categorical_dtype(categories: Any, is_ordered: bool) -> Any:
    return library("pandas").CategoricalDtype(None if categories is None else _labels(categories), is_ordered)


def _categorical(codes: Any, categories: Any, is_ordered: bool) -> Any:
    dtype = _categorical_dtype(_labels(categories), is_ordered)
    return library("pandas").Categorical.from_codes(array(codes, "i", 1).copy(), dtype=dtype)


def _nullable(values: Any, mask: Any) -> Any:
    arrays = library("pandas").arrays
    make = {"b": arrays.BooleanArray, "f": arrays.FloatingArray}.get(array(values, "biuf", 1).dtype.kind)
    return (make or arrays.IntegerArray)(values, array(mask, "b", 1).view("u1") != 0)


def _strings(text: str, lengths: Any, storage: str, uses_na: bool) -> Any:
    numpy, pandas = library("numpy"), library("pandas")
    ends = itertools.accumulate(array(lengths, "i", 1).clip(0).tolist(), initial=0)
    values = numpy.array([text[start:end] for start, end in itertools.pairwise(ends)], object)
    values[lengths < 0] = None
    storage = "pyarrow" if storage == "pyarrow" and importlib.util.find_spec("pyarrow") else "python"
    try:
        dtype = pandas.StringDtype(storage) if uses_na else pandas.StringDtype(storage, numpy.nan)
    except TypeError:
        # Before version 2.3, pandas stores such columns as objects.
        return values
    return pandas.array(values, dtype)


def _zone(zone: Any) -> datetime.tzinfo | str:
    if type(zone) is str and _ZONE.fullmatch(zone):
        # Once the name is known to be in the IANA database, pandas may choose its usual library for time zones.
        return zoneinfo.ZoneInfo(zone).key
    return datetime.timezone(exactly(datetime.timedelta, zone))


def _localised(times: Any, zone: Any) -> Any:
    return times if zone is None else times.tz_localize(datetime.timezone.utc).tz_convert(_zone(zone))


def _timestamp(time: Any, zone: Any) -> Any:
    return _localised(library("pandas").Timestamp(exactly(library("numpy").datetime64, time)), zone)


def _period_dtype(frequency: str) -> Any:
    if not _FREQUENCY.fullmatch(frequency) or frequency.startswith("-"):
        raise ValueError("a period has an invalid frequency")
    return library("pandas").PeriodDtype(frequency)


def _period(ordinal: int, frequency: str) -> Any:
    return library("pandas").Period(ordinal=ordinal, freq=_period_dtype(frequency).freq)


def _periods(ordinals: Any, frequency: str) -> Any:
    return library("pandas").arrays.PeriodArray(array(ordinals, "i", 1), dtype=_period_dtype(frequency))


def _intervals(left: Any, right: Any, closed: str) -> Any:
    pandas = library("pandas")
    if pandas.RangeIndex in (type(left), type(right)):
        raise TypeError("the bounds of intervals are no arrays")
    return pandas.arrays.IntervalArray.from_arrays(_labels(left), _labels(right), closed)


def _sparse(values: Any, fill: Any) -> Any:
    return library("pandas").arrays.SparseArray(array(values, "biufcmMO", 1), fill_value=key(fill))


def _arrow_column(values: Any) -> Any:
    return library("pandas").arrays.ArrowExtensionArray(exactly(library("pyarrow").ChunkedArray, values))


TAGS: Tags = {
    "DataFrame": (_frame, (list, object, object, dict)),
    "matrix frame": (_matrix_frame, (object, object, object, dict)),
    "Series": (_series, (object, object, object, dict)),
    "Index": (_index, (object, object, str)),
    "RangeIndex": (lambda labels, name: library("pandas").RangeIndex(labels, name=key(name)), (range, object)),
    "MultiIndex": (_multi_index, (list, list, list)),
    "Categorical": (_categorical, (object, object, bool)),
    "CategoricalDtype": (_categorical_dtype, (object, bool)),
    "pandas dtype": (lambda values: _values(values).dtype, (object,)),
    "nullable": (_nullable, (object, object)),
    "strings": (_strings, (str, object, str, bool)),
    "times": (lambda times, zone: _localised(library("pandas").array(array(times, "mM", 1)), zone), (object, object)),
    "periods": (_periods, (object, str)),
    "intervals": (_intervals, (object, object, str)),
    "sparse": (_sparse, (object, object)),
    "arrow column": (_arrow_column, (object,)),
    "numpy column": (lambda values: library("pandas").arrays.NumpyExtensionArray(array(values, None, 1)), (object,)),
    "NA": (lambda: library("pandas").NA, ()),
    "NaT": (lambda: library("pandas").NaT, ()),
    "Timestamp": (_timestamp, (object, object)),
    "Timedelta": (lambda time: library("pandas").Timedelta(exactly(library("numpy").timedelta64, time)), (object,)),
    "Period": (_period, (int, str)),
    "Interval": (lambda left, right, closed: library("pandas").Interval(left, right, closed), (object, object, str)),
}
