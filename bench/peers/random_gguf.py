#!/usr/bin/env python3
"""Writes a GGUF model with random weights, in the shape of TinyLlama (1.1b), Llama 3.1 8B (8b), OLMoE-1B-7B (olmoe) or eight
layers of Qwen3-30B-A3B with a smaller vocabulary (qwen3moe).

    python3 bench/peers/random_gguf.py 1.1b|8b|olmoe|qwen3moe Q4_K_M|F16 FILE

The tensors have the types that llama.cpp gives them in Q4_K_M. The weights of an F16 file are all zero and occupy no disk space, so it
suits only plans. The tokenizer has one token for each byte. The script needs the packages gguf and numpy.
`random_families.py` writes the shapes of newer families.
"""

import importlib
import math
import os
import sys
from collections.abc import Iterator
from typing import Any

# The packages are imported dynamically, so that this file can be type-checked without installing them.
gguf, np = map(importlib.import_module, ["gguf", "numpy"])

# The keys are those of `transformers.LlamaConfig`.
SHAPES = {
    "1.1b": {"vocab_size": 32000, "hidden_size": 2048, "intermediate_size": 5632, "num_hidden_layers": 22,
             "num_attention_heads": 32, "num_key_value_heads": 4, "max_position_embeddings": 8192},
    "8b": {"vocab_size": 128256, "hidden_size": 4096, "intermediate_size": 14336, "num_hidden_layers": 32,
           "num_attention_heads": 32, "num_key_value_heads": 8, "max_position_embeddings": 8192},
    "olmoe": {"vocab_size": 50304, "hidden_size": 2048, "intermediate_size": 1024, "num_hidden_layers": 16, "num_attention_heads": 16,
              "num_key_value_heads": 16, "max_position_embeddings": 4096, "num_experts": 64, "num_experts_per_tok": 8},
    "qwen3moe": {"vocab_size": 32000, "hidden_size": 2048, "intermediate_size": 6144, "num_hidden_layers": 8, "num_attention_heads": 32,
                 "num_key_value_heads": 4, "max_position_embeddings": 8192, "num_experts": 128, "num_experts_per_tok": 8,
                 "head_dim": 128, "moe_intermediate_size": 768},
}
GGUF_KEYS = {"context_length": "max_position_embeddings", "embedding_length": "hidden_size", "block_count": "num_hidden_layers",
             "feed_forward_length": "intermediate_size", "attention.head_count": "num_attention_heads",
             "attention.head_count_kv": "num_key_value_heads"}
OPTIONAL_KEYS = {"expert_count": "num_experts", "expert_used_count": "num_experts_per_tok", "attention.key_length": "head_dim",
                 "attention.value_length": "head_dim", "expert_feed_forward_length": "moe_intermediate_size"}
# For each type: the offset of a block's scales, and scales that keep its weights within about 1/64.
SCALES = {"Q4_K": (0, [2**-14, 2**-11]), "Q6_K": (208, [2**-17])}


def has_more_bits(layer: int, layers: int) -> bool:
    """Returns whether Q4_K_M stores this layer's value and down projections in Q6_K."""
    return layer < layers // 8 or layer >= 7 * layers // 8 or (layer - layers // 8) % 3 == 2


def tensors(shape: dict[str, int], architecture: str) -> Iterator[tuple[str, tuple[int, ...], str]]:
    """Yields each tensor's name, dimensions and type in Q4_K_M."""
    width, inner, layers = shape["hidden_size"], shape["intermediate_size"], shape["num_hidden_layers"]
    head_width, inner = shape.get("head_dim", width // shape["num_attention_heads"]), shape.get("moe_intermediate_size", inner)
    queries, keys = head_width * shape["num_attention_heads"], head_width * shape["num_key_value_heads"]
    yield "token_embd", (shape["vocab_size"], width), "Q4_K"
    for layer in range(layers):
        finer = "Q6_K" if has_more_bits(layer, layers) else "Q4_K"
        block: list[tuple[str, tuple[int, ...], str]] = [
            ("attn_norm", (width,), "F32"), ("attn_q", (queries, width), "Q4_K"), ("attn_k", (keys, width), "Q4_K"),
            ("attn_v", (keys, width), finer), ("attn_output", (width, queries), "Q4_K"), ("ffn_norm", (width,), "F32"),
            ("ffn_gate", (inner, width), "Q4_K"), ("ffn_up", (inner, width), "Q4_K"), ("ffn_down", (width, inner), finer)]
        if "num_experts" in shape:
            block[-3:] = [(f"{name}_exps", (shape["num_experts"], *dimensions), kind) for name, dimensions, kind in block[-3:]]
            norms = (queries, keys) if architecture == "olmoe" else (head_width, head_width)
            block += [("ffn_gate_inp", (shape["num_experts"], width), "F32"), ("attn_q_norm", norms[:1], "F32"), ("attn_k_norm", norms[1:], "F32")]
        yield from ((f"blk.{layer}.{name}", dimensions, kind) for name, dimensions, kind in block)
    yield "output_norm", (width,), "F32"
    yield "output", (shape["vocab_size"], width), "Q6_K"


def add_settings(writer: Any, shape: dict[str, int], architecture: str = "llama", epsilon_and_base: tuple[float, float] = (1e-5, 1e4)) -> None:
    for key, entry in (GGUF_KEYS | OPTIONAL_KEYS).items():
        if entry in shape:
            writer.add_uint32(f"{architecture}.{key}", shape[entry])
    writer.add_float32(f"{architecture}.attention.layer_norm_rms_epsilon", epsilon_and_base[0])
    writer.add_float32(f"{architecture}.rope.freq_base", epsilon_and_base[1])
    add_tokenizer(writer, shape["vocab_size"])


def add_tokenizer(writer: Any, vocabulary: int) -> None:
    # Byte-level BPE writes the bytes that are not visible in Latin-1 as U+0100 and onwards.
    substitutes = iter(range(256, 512))
    tokens = [chr(byte if 33 <= byte <= 126 or (byte >= 161 and byte != 173) else next(substitutes)) for byte in range(256)]
    tokens += ["<|end|>", "ab", *(f"[{index}]" for index in range(258, vocabulary))]
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("gpt-2")
    writer.add_token_list(tokens)
    writer.add_token_types([gguf.TokenType.CONTROL if token == "<|end|>" else gguf.TokenType.NORMAL for token in tokens])
    writer.add_token_merges(["a b"])
    writer.add_bos_token_id(256)
    writer.add_eos_token_id(256)


def write(shape: dict[str, int], is_quantised: bool, path: str, architecture: str = "llama") -> None:
    writer = gguf.GGUFWriter(path, architecture)
    add_settings(writer, shape, architecture)
    table = []
    for name, dimensions, quantised in tensors(shape, architecture):
        kind = gguf.GGMLQuantizationType[quantised if is_quantised or quantised == "F32" else "F16"]
        block_values, block_bytes = gguf.GGML_QUANT_SIZES[kind]
        blocks = math.prod(dimensions) // block_values
        writer.add_tensor_info(f"{name}.weight", dimensions, np.dtype(np.float32), blocks * block_bytes, raw_dtype=kind)
        table.append(("router" if name.endswith("inp") else kind.name, blocks, block_bytes))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_ti_data_to_file()
    generator = np.random.default_rng(1)
    for kind_name, blocks, block_bytes in table if is_quantised else []:
        if kind_name == "router":
            writer.write_tensor_data(generator.normal(0, 0.02, blocks).astype(np.float32))
            continue
        if kind_name == "F32":
            writer.write_tensor_data(np.ones(blocks, np.float32))
            continue
        data = np.frombuffer(bytearray(generator.bytes(blocks * block_bytes)), np.uint8).reshape(blocks, block_bytes)
        offset, scales = SCALES[kind_name]
        data[:, offset:offset + 2 * len(scales)] = np.array(scales, np.float16).view(np.uint8)
        writer.write_tensor_data(data)
    writer.close()
    if not is_quantised:
        header_bytes = -(-os.path.getsize(path) // 32) * 32
        os.truncate(path, header_bytes + sum(blocks * block_bytes for _, blocks, block_bytes in table))


if __name__ == "__main__":
    if len(sys.argv) != 4 or sys.argv[1] not in SHAPES or sys.argv[2] not in ("Q4_K_M", "F16"):
        sys.exit(__doc__)
    write(SHAPES[sys.argv[1]], sys.argv[2] == "Q4_K_M", sys.argv[3], sys.argv[1] if "moe" in sys.argv[1] else "llama")
