#!/usr/bin/env python3
"""Writes the GGUF files on which `inference.py` compares MatrixAI with llama.cpp, using llama.cpp's own quantiser.

    python3 bench/peers/gguf_files.py DIRECTORY MODEL...

A model is the Hugging Face name of a SmolLM2 model, or `random-1b` for random weights with the blocks of Llama 3.2 1B and SmolLM2's tokenizer.
Each gets one file in Q8_0, Q4_K_M and Q4_0. The script needs the packages gguf, llama-cpp-python, numpy, torch and transformers.
"""

import ctypes
import importlib
import json
import pathlib
import sys
from collections.abc import Iterator
from typing import Any

# The packages are imported dynamically, so that this file can be type-checked without installing them.
gguf, llama_cpp, np, hub, safetensors = map(importlib.import_module, ["gguf", "llama_cpp", "numpy", "huggingface_hub", "safetensors.torch"])

FORMATS = ("Q8_0", "Q4_K_M", "Q4_0")
RANDOM = "random-1b"
TOKENIZER_SOURCE = "HuggingFaceTB/SmolLM2-135M-Instruct"
RANDOM_SHAPE = {"hidden_size": 2048, "intermediate_size": 8192, "num_hidden_layers": 16, "num_attention_heads": 32, "num_key_value_heads": 8}


def read_json(model: str, name: str) -> Any:
    return json.loads(pathlib.Path(hub.hf_hub_download(model, name)).read_text())


def random_tensors(config: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    width, inner = config["hidden_size"], config["intermediate_size"]
    keys = width // config["num_attention_heads"] * config["num_key_value_heads"]
    matrices = {
        "self_attn.q_proj": (width, width), "self_attn.k_proj": (keys, width), "self_attn.v_proj": (keys, width), "self_attn.o_proj": (width, width),
        "mlp.gate_proj": (inner, width), "mlp.up_proj": (inner, width), "mlp.down_proj": (width, inner),
    }
    shapes = {"model.embed_tokens": (config["vocab_size"], width)}
    norms = ["model.norm"]
    for layer in range(config["num_hidden_layers"]):
        shapes |= {f"model.layers.{layer}.{name}": shape for name, shape in matrices.items()}
        norms += [f"model.layers.{layer}.{name}_layernorm" for name in ("input", "post_attention")]
    generator = np.random.default_rng(1)
    yield from ((f"{name}.weight", 0.07 * (generator.random(shape, np.float32) - 0.5)) for name, shape in shapes.items())
    yield from ((f"{name}.weight", np.ones(width, np.float32)) for name in norms)


def write_unquantised(model: str, path: pathlib.Path) -> None:
    source = TOKENIZER_SOURCE if model == RANDOM else model
    config = read_json(source, "config.json") | (RANDOM_SHAPE if model == RANDOM else {})
    tokenizer = read_json(source, "tokenizer.json")
    writer = gguf.GGUFWriter(path, "llama")
    for key, entry in [
        ("context_length", "max_position_embeddings"), ("embedding_length", "hidden_size"), ("block_count", "num_hidden_layers"),
        ("feed_forward_length", "intermediate_size"), ("attention.head_count", "num_attention_heads"),
        ("attention.head_count_kv", "num_key_value_heads"),
    ]:
        writer.add_uint32(f"llama.{key}", config[entry])
    writer.add_float32("llama.attention.layer_norm_rms_epsilon", config["rms_norm_eps"])
    writer.add_float32("llama.rope.freq_base", config["rope_theta"])

    tokens = {index: token for token, index in tokenizer["model"]["vocab"].items()}
    added = {token["id"] for token in tokenizer["added_tokens"]}
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list([tokens[index] for index in range(len(tokens))])
    writer.add_token_types([gguf.TokenType.CONTROL if index in added else gguf.TokenType.NORMAL for index in range(len(tokens))])
    writer.add_token_merges([merge if isinstance(merge, str) else " ".join(merge) for merge in tokenizer["model"]["merges"]])
    writer.add_bos_token_id(config["bos_token_id"])
    writer.add_eos_token_id(config["eos_token_id"])
    writer.add_add_bos_token(False)
    writer.add_chat_template(read_json(source, "tokenizer_config.json")["chat_template"])

    if model == RANDOM:
        tensors = random_tensors(config)
    else:
        tensors = ((name, tensor.float().numpy()) for name, tensor in safetensors.load_file(hub.hf_hub_download(model, "model.safetensors")).items())
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    half = config["hidden_size"] // config["num_attention_heads"] // 2
    for name, values in tensors:
        is_rotated = name.endswith(("q_proj.weight", "k_proj.weight"))
        # GGUF stores the two rows of each rotated pair next to each other.
        rows = values.reshape(-1, 2, half, values.shape[1]).swapaxes(1, 2).reshape(values.shape) if is_rotated else values
        writer.add_tensor(names.get_name(name, try_suffixes=(".weight",)), rows)
    for write in (writer.write_header_to_file, writer.write_kv_data_to_file, writer.write_tensors_to_file, writer.close):
        write()


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    directory = pathlib.Path(sys.argv[1])
    directory.mkdir(parents=True, exist_ok=True)
    for model in sys.argv[2:]:
        name = model.rpartition("/")[2]
        unquantised = directory / f"{name}-F32.gguf"
        write_unquantised(model, unquantised)
        for file_format in FORMATS:
            parameters = llama_cpp.llama_model_quantize_default_params()
            parameters.ftype = getattr(llama_cpp, f"LLAMA_FTYPE_MOSTLY_{file_format}")
            if llama_cpp.llama_model_quantize(bytes(unquantised), bytes(directory / f"{name}-{file_format}.gguf"), ctypes.byref(parameters)):
                sys.exit(f"llama.cpp could not quantise {unquantised}")
        unquantised.unlink()


if __name__ == "__main__":
    main()
