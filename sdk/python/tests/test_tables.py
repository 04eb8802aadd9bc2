"""Tables of pandas, Polars and PyArrow as the input of `infer` and `train`."""

import datetime
import json
from pathlib import Path
from typing import Any

import pytest

import matrixai
from matrixai import _infer_options, _training

DAY = datetime.date(2026, 1, 2)


def lines_of(write: Any, table: Any) -> list[dict[str, Any]]:
    with write(table) as path:
        return [json.loads(line) for line in Path(path).read_text(encoding="utf-8").splitlines()]


@pytest.mark.parametrize("write", [_infer_options.input_file, _training._data_file])
@pytest.mark.parametrize(("module", "maker"), [("pandas", "DataFrame"), ("polars", "DataFrame"), ("pyarrow", "table")])
def test_a_table_is_read_by_rows(write: Any, module: str, maker: str) -> None:
    # The table is longer than one slice of the conversion.
    prompts = [f"wö\n{number}" for number in range(1_001)]
    columns = {"prompt": prompts, "score": [float("nan")] + [0.5] * 1_000, "day": [DAY] * 1_001}
    rows = lines_of(write, getattr(pytest.importorskip(module), maker)(columns))
    assert [row["prompt"] for row in rows] == prompts
    assert [row["score"] for row in rows[:2]] == [None, 0.5]
    assert rows[0]["day"].startswith("2026-01-02")


@pytest.mark.parametrize("write", [_infer_options.input_file, _training._data_file])
def test_another_kind_of_table_is_refused_instead_of_being_iterated(write: Any) -> None:
    class Frame(list[str]):
        columns = ("prompt",)

    with pytest.raises(matrixai.UsageError, match="the rows of this Frame cannot be read"):
        lines_of(write, Frame(["prompt"]))
