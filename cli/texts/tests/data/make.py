# mypy: disable-error-code="import-not-found, import-untyped"
"""Writes the binary files of examples that `cli/tests/texts.rs` reads. It needs pyarrow and openpyxl."""

import pathlib

import openpyxl
import pyarrow
import pyarrow.parquet

HERE = pathlib.Path(__file__).parent
TURNS = [("Größe?\nBitte", "42"), ("Weight?", None), ("Colour?", "blue")]

rows = [
    {
        "id": number,
        "messages": [
            {"role": "user", "content": [{"type": "text", "text": question}], "name": "Ann"},
            {"role": "assistant", "content": answer and [{"type": "text", "text": answer}]},
        ],
        "image": b"\xff\x00",
    }
    for number, (question, answer) in enumerate(TURNS)
]
pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), HERE / "chats.parquet", store_schema=False, write_statistics=False)

book = openpyxl.Workbook()
book.active.append(["id", "Question", "Answer"])
for number, (question, answer) in enumerate(TURNS):
    book.active.append([number, question, 42 if answer == "42" else answer])
book.create_sheet("notes").append(["Three examples"])
book.save(HERE / "chats.xlsx")
