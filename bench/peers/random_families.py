#!/usr/bin/env python3
"""Writes a GGUF model with random weights, in one of the shapes of `family_shapes.py`.

    python3 bench/peers/random_families.py FAMILY FILE

The tensors have the types that llama.cpp gives them in Q4_K_M. gpt-oss has MXFP4 experts and Q8_0 elsewhere, as in its published file. The
tokenizer has one token for each byte. The script needs the packages gguf and numpy.

A matrix has a mean of 0 and preserves the variance of its input. Activations therefore stay near 1, far from overflow and from slow
subnormal numbers. Each layer adds less to the residual stream than the embedding does, so that routers spread tokens over the experts.
"""

import argparse
import importlib
import math
from typing import Any

from family_shapes import SHAPES, ModelShape, tensors
from random_gguf import add_tokenizer, has_more_bits

# The packages are imported dynamically, so that this file can be type-checked without installing them.
gguf, np = map(importlib.import_module, ["gguf", "numpy"])

# For each type: the offset of a block's scale, and the standard deviation of its weights for random codes and a scale of 1.
BLOCK_SCALES = {"Q4_K": (0, 168.3), "Q6_K": (208, 1366.0), "Q5_0": (0, 9.25), "Q8_0": (0, 73.5), "MXFP4": (0, 2.93)}
# llama.cpp uses these types for rows whose length is not a multiple of 256.
FALLBACK_TYPES = {"Q4_K": "Q5_0", "Q6_K": "Q8_0"}
# The size of a sublayer's output relative to the embedding.
RESIDUAL_GAIN = 0.25
RESIDUAL_MATRICES = ("attn_output", "ssm_out", "ffn_down")
# Gemma normalises each sublayer's output, so that its gain has to be in these weights.
RESIDUAL_NORMS = ("post_attention_norm.weight", "post_ffw_norm.weight", "post_norm.weight")
# With this factor, the state of a Gated DeltaNet decays by about 1 % for each token.
DECAY_RATE = -0.0125
# The converter uses this period factor for the pairs that proportional RoPE does not rotate.
UNROTATED_FACTOR = 1e30


def local_name(name: str) -> str:
    """Returns a tensor's name without the prefix of its layer."""
    return name.split(".", 2)[2] if name.startswith("blk.") else name


def tensor_types(shape: ModelShape) -> dict[str, str]:
    table = dict(tensors(shape))
    values = [name for name in table if local_name(name) in ("attn_v.weight", "attn_qkv.weight")]
    finer = {name for index, name in enumerate(values) if has_more_bits(index, len(values))}
    finer |= {name for name in table if ".ffn_down" in name and has_more_bits(int(name.split(".")[1]), len(shape.layers))}
    finer |= {"token_embd.weight", "per_layer_token_embd.weight"} if shape.is_tied else {"output.weight"}

    def type_of(name: str, dimensions: tuple[int, ...]) -> str:
        if len(dimensions) == 1 or name.endswith((".bias", "ffn_gate_inp.weight", "ssm_conv1d.weight")):
            return "F32"
        if name == "per_layer_model_proj.weight":
            return "BF16"
        if shape.architecture == "gpt-oss":
            return "MXFP4" if "_exps" in name else "Q8_0"
        kind = "Q6_K" if name in finer else "Q4_K"
        return FALLBACK_TYPES[kind] if dimensions[-1] % 256 else kind

    return {name: type_of(name, dimensions) for name, dimensions in table.items()}


def deviation(shape: ModelShape, name: str, columns: int) -> float:
    """Returns the standard deviation of a matrix's weights. Gemma multiplies its embeddings by the square root of their width."""
    if name == "token_embd.weight" and not shape.is_gemma:
        return 1.0
    return (RESIDUAL_GAIN if local_name(name).startswith(RESIDUAL_MATRICES) else 1.0) / math.sqrt(columns)


def float_values(shape: ModelShape, name: str, dimensions: tuple[int, ...], generator: Any) -> Any:
    name, columns = local_name(name), dimensions[-1]
    if name == "rope_freqs.weight":
        return np.where(np.arange(columns) < columns // 4, 1.0, UNROTATED_FACTOR)
    if name == "output_norm.weight":
        # The logits get a variance of 1. Without the random signs, a tied output matrix would always predict the input token again, and
        # greedy decoding would find the same experts in the CPU's cache at every step.
        head = deviation(shape, "token_embd.weight" if shape.is_tied else "output.weight", columns)
        return generator.choice([-1.0, 1.0], columns) / (head * math.sqrt(columns))
    if name == "ssm_a":
        return np.full(columns, DECAY_RATE)
    if shape.is_gemma and name in RESIDUAL_NORMS:
        return np.full(columns, RESIDUAL_GAIN)
    if shape.architecture == "gemma4" and name == "attn_k_norm.weight":
        # Gemma 4 does not scale its attention scores, so that weights of 1 would give subnormal probabilities.
        return np.full(columns, 1 / math.sqrt(columns))
    if "norm" in name or "scale" in name:
        return np.ones(columns)
    if name.endswith(".bias"):
        return generator.normal(0, 0.02, dimensions)
    # Gemma 4 divides the input of its router by the square root of the width.
    is_scaled = shape.is_gemma and name == "ffn_gate_inp.weight"
    return generator.normal(0, 1.0 if is_scaled else deviation(shape, name, columns), dimensions)


def random_blocks(kind: str, blocks: int, block_bytes: int, target_deviation: float, generator: Any) -> Any:
    """Returns quantised blocks with random codes, whose weights have a mean of 0."""
    data = generator.bit_generator.random_raw(-(-blocks * block_bytes // 8)).view(np.uint8)[:blocks * block_bytes].reshape(blocks, block_bytes)
    offset, unit_deviation = BLOCK_SCALES[kind]
    scale = target_deviation / unit_deviation
    if kind == "MXFP4":
        data[:, offset] = 127 + round(math.log2(scale))
        return data
    if kind == "Q8_0":
        # A quantiser never writes the code -128.
        data[data == 0x80] = 0
    if kind == "Q4_K":
        # Each sub-block gets a minimum equal to its scale. With a second factor of 7.5, the mean code, every sub-block has a mean of 0.
        # Otherwise all matrices would amplify the same few directions, and the routers would favour some experts.
        data[:, 8:12] = data[:, 4:8]
        data[:, 12:16] = (data[:, 12:16] & 0x0F) * 0x11
    scales = np.array([scale, 7.5 * scale] if kind == "Q4_K" else [scale], np.float16).view(np.uint8)
    data[:, offset:offset + len(scales)] = scales
    if kind == "Q5_0":
        # The codes have a mean of -0.5, which scales of both signs cancel.
        data[:, offset + 1] |= generator.integers(0, 2, blocks, np.uint8) << 7
    return data


def write(shape: ModelShape, path: str, chat_template: str | None = None) -> None:
    writer = gguf.GGUFWriter(path, shape.architecture)
    adders = {int: writer.add_uint32, float: writer.add_float32, str: writer.add_string, list: writer.add_array}
    for key, value in shape.metadata().items():
        adders[type(value)](f"{shape.architecture}.{key}", value)
    add_tokenizer(writer, shape.vocabulary)
    if chat_template:
        writer.add_chat_template(chat_template)
    types, table = tensor_types(shape), []
    for name, dimensions in tensors(shape):
        kind = gguf.GGMLQuantizationType[types[name]]
        block_values, block_bytes = gguf.GGML_QUANT_SIZES[kind]
        blocks = math.prod(dimensions) // block_values
        writer.add_tensor_info(name, dimensions, np.dtype(np.float32), blocks * block_bytes, raw_dtype=kind)
        table.append((name, dimensions, kind, blocks, block_bytes))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_ti_data_to_file()
    generator = np.random.default_rng(1)
    for name, dimensions, kind, blocks, block_bytes in table:
        if kind.name in BLOCK_SCALES:
            writer.write_tensor_data(random_blocks(kind.name, blocks, block_bytes, deviation(shape, name, dimensions[-1]), generator))
        else:
            writer.write_tensor_data(gguf.quantize(float_values(shape, name, dimensions, generator).astype(np.float32), kind))
    writer.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("family", choices=SHAPES)
    parser.add_argument("file")
    arguments = parser.parse_args()
    write(SHAPES[arguments.family], arguments.file)


if __name__ == "__main__":
    main()
