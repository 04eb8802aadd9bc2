"""Compiles the contracts in this directory, and writes their bytecode beside them as hex.

Run it with the Python package vyper installed, at the version that the sources name.
"""

import functools
import re
from pathlib import Path
from typing import Any

import vyper  # type: ignore[import-untyped]

HERE = Path(__file__).parent


@functools.cache
def compile_source(source: str) -> dict[str, Any]:
    """Returns a contract's `abi`, `bytecode` and `bytecode_runtime`."""
    # The metadata has a hash of the source, so a changed comment would change the bytecode and all pay-in addresses.
    formats = ["abi", "bytecode", "bytecode_runtime"]
    return dict(vyper.compile_code(source, output_formats=formats, no_bytecode_metadata=True))


def build() -> dict[str, str]:
    """Returns the contents of the generated files by name, including Reserve.vy with the forwarder's code in it."""
    forwarder = compile_source((HERE / "Forwarder.vy").read_text())["bytecode"][2:]
    constant = f'FORWARDER: constant(Bytes[{len(forwarder) // 2}]) = x"{forwarder}"'
    source = re.sub(r"(?m)^FORWARDER: .*$", constant, (HERE / "Reserve.vy").read_text())
    reserve = compile_source(source)
    return {
        "Reserve.vy": source,
        "forwarder.bin": forwarder + "\n",
        "reserve.bin": reserve["bytecode"][2:] + "\n",
        "reserve-runtime.bin": reserve["bytecode_runtime"][2:] + "\n",
        "token.bin": compile_source((HERE / "TestToken.vy").read_text())["bytecode"][2:] + "\n",
    }


if __name__ == "__main__":
    for name, content in build().items():
        (HERE / name).write_text(content)
