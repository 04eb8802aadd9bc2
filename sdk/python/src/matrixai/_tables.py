"""Tables in memory, such as pandas DataFrames, and their conversion to JSON Lines files that the program reads."""

import datetime
import json
import math
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

from ._errors import UsageError

# The program refuses a larger file. The limit is checked here too, so that an endless iterator cannot fill the disk.
_FILE_BYTES_MAX = 256 << 20
# The number of rows that are converted at once, so that a large table is never copied as a whole.
_SLICE_ROWS = 1_000


class Table(Protocol):
    """A DataFrame of pandas or Polars, or a table of PyArrow."""

    @property
    def columns(self) -> Any: ...


def is_table(data: object) -> bool:
    """Returns whether a value has columns. Iterating over such a value yields its columns or their names."""
    return hasattr(type(data), "columns")


def rows(table: Any) -> Iterator[Mapping[str, Any]]:
    """Yields the rows of a table without its index. A missing value becomes None, and a date becomes ISO 8601 text."""
    try:
        if hasattr(table, "iloc"):
            for start in range(0, len(table), _SLICE_ROWS):
                part = table.iloc[start : start + _SLICE_ROWS]
                yield from json.loads(part.to_json(orient="records", date_format="iso", double_precision=15))
        elif hasattr(table, "iter_rows"):
            yield from map(_plain, table.iter_rows(named=True))
        elif hasattr(table, "to_pylist"):
            for start in range(0, len(table), _SLICE_ROWS):
                yield from map(_plain, table.slice(start, _SLICE_ROWS).to_pylist())
        else:
            raise TypeError("only the tables of pandas, Polars and PyArrow are supported")
    except (TypeError, ValueError, OverflowError) as error:
        raise UsageError(
            f"the rows of this {type(table).__name__} cannot be read ({error}): "
            "select the columns that you need, or save the table as a Parquet file and pass its path"
        ) from None


@contextmanager
def rows_file(items: Iterable[Any], name: str) -> Iterator[str]:
    """Writes dictionaries as JSON Lines to a private temporary directory, and yields the file's path."""
    with tempfile.TemporaryDirectory() as directory:
        path, size = Path(directory, name), 0
        with path.open("wb") as file:
            for number, row in enumerate(items, 1):
                if not isinstance(row, Mapping):
                    raise UsageError(f"row {number} must be a dictionary, not {type(row).__name__}")
                try:
                    size += file.write(json.dumps(dict(row), ensure_ascii=False, allow_nan=False).encode() + b"\n")
                except (TypeError, ValueError) as error:
                    raise UsageError(f"row {number} cannot be written as JSON: {error}") from None
                if size > _FILE_BYTES_MAX:
                    raise UsageError(f"the rows take more than {_FILE_BYTES_MAX >> 20} MiB")
        yield str(path)


def _plain(row: Mapping[str, Any]) -> dict[str, Any]:
    def value(cell: Any) -> Any:
        if isinstance(cell, float) and not math.isfinite(cell):
            return None
        return cell.isoformat() if isinstance(cell, datetime.date | datetime.time) else cell

    return {name: value(cell) for name, cell in row.items()}
