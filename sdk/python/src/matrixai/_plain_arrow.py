"""Reads Arrow tables and Polars frames from untrusted streams in Arrow's IPC format.

The format itself holds no code, but its schema can name an extension type, whose deserialiser receives arbitrary bytes.
Several libraries have unpickled those bytes (CVE-2023-47248 in pyarrow itself), so no extension type is ever built.
"""

from typing import Any

from ._checks import Tags, library

_EXTENSION_KEY, _INERT_KEY = b"ARROW:extension:", b"ARROW:extension_"
_CONTINUATION = b"\xff" * 4


def _read(data: bytes) -> tuple[Any, list[Any]]:
    """Returns the schema and the fully validated record batches of a stream."""
    ipc = library("pyarrow.ipc")
    # A stream starts with a marker, the length of the schema, and the schema as a FlatBuffer. FlatBuffers store strings
    # literally, so this replacement reaches the metadata of every field, and leaves each column with its storage type.
    if not data.startswith(_CONTINUATION):
        raise ValueError("an Arrow stream lacks its marker")
    end = 8 + int.from_bytes(data[4:8], "little")
    if data.find(_EXTENSION_KEY, 0, end) >= 0:
        data = b"".join((data[:end].replace(_EXTENSION_KEY, _INERT_KEY), memoryview(data)[end:]))
    reader = ipc.open_stream(data)
    # pandas would take the rest of such a time zone's name for the path of a file.
    if any("tz=dateutil/" in str(kind) for kind in reader.schema.types):
        raise ValueError("a time zone has no IANA name")
    # `to_pandas` would evaluate the names of dtypes and time zones in this entry.
    metadata = {name: value for name, value in (reader.schema.metadata or {}).items() if name != b"pandas"} or None
    batches = [batch.replace_schema_metadata(metadata) for batch in reader]
    for batch in batches:
        batch.validate(full=True)
    schema = reader.schema.with_metadata(metadata) if metadata else reader.schema.remove_metadata()
    return schema, batches


def _arrow(form: str, data: bytes) -> Any:
    schema, batches = _read(data)
    if form in ("RecordBatch", "Array"):
        (batch,) = batches
        return batch if form == "RecordBatch" else batch.column(0)
    table = library("pyarrow").Table.from_batches(batches, schema)
    return table if form == "Table" else table.column(0)


def _polars(is_series: bool, data: bytes) -> Any:
    # The IPC reader of Polars is not meant for untrusted input, so pyarrow validates the data first.
    polars, table = library("polars"), _arrow("Table", data)
    try:
        frame = polars.from_arrow(table)
    except polars.exceptions.PanicException as error:
        # That class derives from `BaseException`.
        raise ValueError(str(error)) from None
    # `from_arrow` invents a name for a column that has none.
    frame.columns = table.column_names
    return frame.to_series() if is_series else frame


TAGS: Tags = {"arrow": (_arrow, (str, bytes)), "polars": (_polars, (bool, bytes))}
