"""A tiny model with seeded weights for every family, from the configurations that were recorded from `transformers`."""

import json
import math
import random
import shutil
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from programs import Program

RECORDED = Path(__file__).parents[2] / "cli/texts/tests/data"
# The recorded models have too few tokens for a tokenizer of bytes. No other dimension of theirs has this size.
RECORDED_VOCABULARY, VOCABULARY = 11, 257
TEXTS = [{"text": f"{number} and one make {number + 1}."} for number in range(12)]

Shapes = dict[str, list[int]]


@dataclass(frozen=True)
class TinyModel:
    name: str
    config: dict[str, Any]
    shapes: Shapes

    @property
    def is_trainable(self) -> bool:
        return not any("experts" in name for name in self.shapes)

    def write(self, directory: Path, tokenizer: Path) -> None:
        directory.mkdir()
        (directory / "config.json").write_text(json.dumps(self.config))
        (directory / "model.safetensors").write_bytes(safetensors(self.shapes))
        for file in tokenizer.glob("tokenizer*.json"):
            shutil.copy(file, directory)


def write_tokenizer(linux: Program, directory: Path) -> Path:
    """Trains a model from scratch for the sake of its tokenizer, and returns its directory."""
    (directory / "texts.jsonl").write_text("".join(json.dumps(text) + "\n" for text in TEXTS))
    size = ["--layers=1", "--width=32", f"--vocabulary={VOCABULARY}", "--sequence=32", "--steps=1", "--batch=1"]
    linux.json("train", "--here", "--device=cpu", f"--data={directory / 'texts.jsonl'}", f"--out={directory / 'tokenizer'}", *size)
    return directory / "tokenizer"


def plain_shapes(config: dict[str, Any]) -> Shapes:
    """Returns the tensors of a family whose record does not list them."""
    family, width, heads = config["model_type"], config["hidden_size"], config["num_attention_heads"]
    head = config.get("head_dim", width // heads)
    queries, keys = heads * head, config["num_key_value_heads"] * head
    inner = config.get("moe_intermediate_size", config["intermediate_size"])
    projections = {"qkv": queries + 2 * keys} if family == "phi3" else {"q": queries, "k": keys, "v": keys}
    layer = {f"self_attn.{name}_proj.weight": [rows, width] for name, rows in projections.items()}
    layer["self_attn.o_proj.weight"] = [width, queries]
    if family == "qwen2":
        layer |= {f"self_attn.{name}_proj.bias": [rows] for name, rows in projections.items()}
    if family in ("qwen3", "qwen3_moe", "gemma3_text", "olmoe"):
        layer |= {f"self_attn.{name}_norm.weight": [projections[name] if family == "olmoe" else head] for name in "qk"}
    norms = ["input", "post_attention", *(["pre_feedforward", "post_feedforward"] if family == "gemma3_text" else [])]
    layer |= {f"{name}_layernorm.weight": [width] for name in norms}
    network = {"gate_up": [2 * inner, width]} if family == "phi3" else {"gate": [inner, width], "up": [inner, width]}
    network["down"] = [width, inner]
    prefixes = ["mlp"]
    if experts := config.get("num_experts", config.get("num_local_experts")):
        layer["mlp.gate.weight"] = [experts, width]
        prefixes = [f"mlp.experts.{index}" for index in range(experts)]
    layer |= {f"{prefix}.{name}_proj.weight": shape for prefix in prefixes for name, shape in network.items()}
    shapes = {f"model.layers.{index}.{name}": shape for index in range(config["num_hidden_layers"]) for name, shape in layer.items()}
    shapes |= {"model.embed_tokens.weight": [RECORDED_VOCABULARY, width], "model.norm.weight": [width]}
    return shapes if config["tie_word_embeddings"] else shapes | {"lm_head.weight": [RECORDED_VOCABULARY, width]}


def tiny_models() -> list[TinyModel]:
    """Returns the recorded models. A test of `matrixai-texts` ensures that every family has one."""
    models = []
    for record in (one for file in ("families.json", "experts.json") for one in json.loads((RECORDED / file).read_text())):
        config = record["config"]
        if "tensors" not in record:
            config.setdefault("tie_word_embeddings", False)
        shapes = record.get("tensors") or plain_shapes(config)
        shapes = {name: [VOCABULARY if size == RECORDED_VOCABULARY else size for size in shape] for name, shape in shapes.items()}
        decoder = config.get("text_config", config)
        decoder |= {key: VOCABULARY for key in decoder if key.startswith("vocab_size")}
        models.append(TinyModel(record.get("name", config["model_type"]).replace(" ", "_").replace("-", "_"), config, shapes))
    return models


def safetensors(shapes: Shapes) -> bytes:
    """Returns a file with matrices in BF16 or MXFP4, and all other tensors in f32."""
    header, data = {}, bytearray()
    for name, shape in shapes.items():
        draw, start, count = random.Random(name), len(data), math.prod(shape)
        if name.endswith(("_blocks", "_scales")):
            dtype = "U8"
            data += draw.randbytes(count) if name.endswith("_blocks") else bytes(draw.choices([121, 122, 123], k=count))
        else:
            mean = float("norm" in name or "scal" in name)
            values = [struct.pack("<f", mean + draw.uniform(-0.25, 0.25)) for _ in range(count)]
            dtype = "BF16" if len(shape) == 2 else "F32"
            data += b"".join(value[2:] if dtype == "BF16" else value for value in values)
        header[name] = {"dtype": dtype, "shape": shape, "data_offsets": [start, len(data)]}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    return struct.pack("<Q", len(text)) + text + data
