"""Prints a prediction for each row. Usage: python3 predict.py MODEL.safetensors TABLE.csv (needs numpy, safetensors)"""
import csv
import json
import sys
import unicodedata
from datetime import date
from typing import Any

import numpy as np
from safetensors import safe_open

with safe_open(sys.argv[1], "np") as file:
    table = json.loads(file.metadata()["matrixai.spec"])["table"]
    layers = [(file.get_tensor(f"layers.{i}.weight"), file.get_tensor(f"layers.{i}.bias")) for i in range(len(file.keys()) // 2)]


def fold(text: str) -> str:
    return " ".join(unicodedata.normalize("NFKC", text).lower().split())


def figure(cell: str, feature: dict[str, Any]) -> float:
    verbatim = feature["column"] in table.get("verbatim", [])
    text = cell.strip() if verbatim else fold(cell)
    usual = [] if verbatim else ["na", "n/a", "nan", "null", "?", "<na>", "#n/a"]
    missing = text in ["", *usual] or fold(cell) in table.get("missing", [])
    kind = feature["kind"]
    if kind == "missing":
        return missing
    if kind in ("text", "other_text"):
        return not missing and (text == feature["text"] if kind == "text" else text not in feature["than"])
    if missing:
        return feature["fill"]
    if kind == "number":
        return float(text)
    day = date.fromisoformat(text)
    return {"days": (day - date(1970, 1, 1)).days, "month": day.month, "weekday": day.weekday()}[kind]


with open(sys.argv[2], newline="", encoding="utf-8-sig") as lines:
    rows = [{fold(name): cell for name, cell in row.items()} for row in csv.DictReader(lines)]
x = np.array([[(figure(row[fold(f["column"])], f) - f["mean"]) / f["deviation"] for f in table["features"]] for row in rows])
for i, (weight, bias) in enumerate(layers):
    x = (np.maximum(x, 0) if i else x) @ weight.T + bias
if table["classes"]:
    print(*(table["classes"][best] for best in x.argmax(axis=1)), sep="\n")
else:
    print(*(x.mean(axis=1) * table["label_deviation"] + table["label_mean"]), sep="\n")
