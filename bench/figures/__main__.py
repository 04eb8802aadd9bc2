"""The entry point of `python3 -m bench.figures`, which must be run in the repository's root."""

import sys
from pathlib import Path

from .catalog import BENCHMARKS
from .cli import main

sys.exit(main(Path(__file__).resolve().parents[2], BENCHMARKS, sys.argv[1:]))
