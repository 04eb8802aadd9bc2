"""Writes formats.gguf with the `gguf` package, which is independent of the reader under test.

For every supported tensor type NAME, the tensor NAME holds seeded random blocks, and the tensor
NAME.values holds the package's own conversion of them to F32.

Usage: python make.py
"""

from pathlib import Path

import gguf  # type: ignore[import-not-found]
import numpy as np

TYPES = ["F32", "F16", "BF16", "Q4_0", "Q4_1", "Q5_0", "Q5_1", "Q8_0", "Q4_K", "Q5_K", "Q6_K", "IQ4_NL", "IQ4_XS", "MXFP4"]


def main() -> None:
    random = np.random.default_rng(0)
    writer = gguf.GGUFWriter(Path(__file__).with_name("formats.gguf"), "llama")
    writer.add_custom_alignment(64)
    for name in TYPES:
        kind = gguf.GGMLQuantizationType[name]
        weights, size = gguf.GGML_QUANT_SIZES[kind]
        values = np.array([np.nan])
        # Random bytes may encode an infinite number or NaN, which the reader refuses.
        while not np.isfinite(values).all():
            blocks = random.integers(0, 256, (1, max(1, 32 // weights) * size), dtype=np.uint8)
            values = gguf.dequantize(blocks, kind)
        writer.add_tensor(name, blocks, raw_dtype=kind)
        writer.add_tensor(f"{name}.values", values.astype(np.float32))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


if __name__ == "__main__":
    main()
