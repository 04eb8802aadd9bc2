#!/usr/bin/env python3
"""Compares the accuracy of training on tables with that of scikit-learn's MLPClassifier, using the same rows and validation split.

    cargo build --release -p matrixai-tables --example accuracy
    python3 bench/tables.py target/release/examples/accuracy [key=value ...]

The script needs numpy, pandas, safetensors and scikit-learn. MatrixAI trains in one process, with the same bits as on a cluster.
scikit-learn uses its default settings and the features that MatrixAI standardised on the training rows (as StandardScaler does).
The key=value arguments override fields of MatrixAI's training specification.
"""

import pathlib
import subprocess
import sys
import tempfile
import warnings

import numpy
from safetensors.numpy import load_file
from sklearn.datasets import load_breast_cancer, load_iris, load_wine  # type: ignore
from sklearn.exceptions import ConvergenceWarning  # type: ignore
from sklearn.neural_network import MLPClassifier  # type: ignore

SEEDS = 25
# This matches MatrixAI's default for tables.
VALIDATE_EVERY = 5


def theirs(path: pathlib.Path, seed: int) -> float:
    table = load_file(str(path))
    features, label = table["features"], table["label"]
    validates = numpy.arange(1, len(label) + 1) % VALIDATE_EVERY == 0
    model = MLPClassifier(random_state=seed).fit(features[~validates], label[~validates])
    return float(model.score(features[validates], label[validates]))


def main() -> None:
    program, settings = sys.argv[1], sys.argv[2:]
    warnings.simplefilter("ignore", ConvergenceWarning)
    differences = []
    with tempfile.TemporaryDirectory() as folder:
        for name, load in (("iris", load_iris), ("wine", load_wine), ("breast cancer", load_breast_cancer)):
            path = pathlib.Path(folder, f"{name}.csv")
            load(as_frame=True).frame.to_csv(path, index=False)
            scores = []
            for seed in range(SEEDS):
                command = [program, str(path), "target", str(seed), *settings]
                ours = float(subprocess.run(command, check=True, capture_output=True, text=True).stdout)
                scores.append((ours, theirs(pathlib.Path(f"{path}.safetensors"), seed)))
            mine, other = 100 * numpy.mean(scores, axis=0)
            differences.append(mine - other)
            print(f"{name:14} {mine:6.2f} %  scikit-learn {other:6.2f} %  difference {mine - other:+.2f}")
    print(f"mean difference {numpy.mean(differences):+.2f} points over {SEEDS} seeds each")


if __name__ == "__main__":
    main()
