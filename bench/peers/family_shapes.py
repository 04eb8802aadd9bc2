"""The dimensions of published models, with the metadata and the tensors that llama.cpp's converter writes for them.

Every layer has its real size. A benchmark keeps only some layers, and reduces the vocabulary in the same proportion, so that the output
matrix keeps its share of the time.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

# A tensor's name and its dimensions, with the number of columns last.
NamedShape = tuple[str, tuple[int, ...]]
# These letters stand for the kinds of layer in `ModelShape.layers`.
FULL, SLIDING, DELTA_NET = "F", "S", "D"


@dataclass(frozen=True)
class ModelShape:
    """A model that is cut to `layers`. The keys of `settings` are those of GGUF, without the architecture's prefix."""

    title: str
    architecture: str
    layers: str
    real_layers: int
    real_vocabulary: int
    settings: dict[str, Any] = field(repr=False)
    is_tied: bool = True

    @property
    def vocabulary(self) -> int:
        return round(self.real_vocabulary * len(self.layers) / self.real_layers / 64) * 64

    @property
    def width(self) -> int:
        return int(self.settings["embedding_length"])

    @property
    def is_gemma(self) -> bool:
        return self.architecture.startswith("gemma")

    def setting(self, key: str, layer: int) -> int:
        """Returns a layer's value of a setting that is either one integer or a list with an integer for each layer."""
        value = self.settings[key]
        return int(value[layer] if isinstance(value, list) else value)

    def summary(self) -> dict[str, object]:
        return {"model": self.title, "weights": "random", "layers": len(self.layers), "real_layers": self.real_layers,
                "vocabulary": self.vocabulary, "real_vocabulary": self.real_vocabulary}

    def metadata(self) -> dict[str, Any]:
        entries = {"block_count": len(self.layers), **self.settings}
        if self.architecture == "gemma4":
            entries["attention.sliding_window_pattern"] = [kind == SLIDING for kind in self.layers]
        if DELTA_NET in self.layers:
            entries["attention.recurrent_layers"] = [kind == DELTA_NET for kind in self.layers]
        return entries


def common(width: int, heads: int, key_heads: int | list[int], head_width: int, context: int, rope_base: float, epsilon: float = 1e-6) -> dict[str, Any]:
    return {"context_length": context, "embedding_length": width, "attention.head_count": heads, "attention.head_count_kv": key_heads,
            "attention.key_length": head_width, "attention.value_length": head_width, "rope.freq_base": rope_base,
            "attention.layer_norm_rms_epsilon": epsilon}


def yarn(factor: float, original_context: int) -> dict[str, Any]:
    return {"rope.scaling.type": "yarn", "rope.scaling.factor": factor, "rope.scaling.original_context_length": original_context,
            "rope.scaling.yarn_beta_fast": 32.0, "rope.scaling.yarn_beta_slow": 1.0}


def experts(count: int, active: int, inner: int) -> dict[str, Any]:
    return {"expert_count": count, "expert_used_count": active, "expert_feed_forward_length": inner}


def qwen35(value_heads: int) -> dict[str, Any]:
    return {"rope.dimension_sections": [11, 11, 10, 0], "rope.dimension_count": 64, "full_attention_interval": 4, "ssm.conv_kernel": 4,
            "ssm.state_size": 128, "ssm.group_count": 16, "ssm.time_step_rank": value_heads, "ssm.inner_size": 128 * value_heads}


def gemma4(window: int, shared_layers: int, per_layer_width: int) -> dict[str, Any]:
    return {"attention.sliding_window": window, "attention.shared_kv_layers": shared_layers, "embedding_length_per_layer_input": per_layer_width,
            "attention.key_length_swa": 256, "attention.value_length_swa": 256, "rope.dimension_count": 512, "rope.dimension_count_swa": 256,
            "rope.freq_base_swa": 1e4, "final_logit_softcapping": 30.0}


SHAPES = {
    "gemma3-4b": ModelShape("Gemma 3 4B", "gemma3", "SSSSSF", 34, 262_144, {
        **common(2560, 8, 4, 256, 131_072, 1e6), "feed_forward_length": 10_240, "attention.sliding_window": 1024,
        "rope.scaling.type": "linear", "rope.scaling.factor": 8.0}),
    "ministral3-3b": ModelShape("Ministral 3 3B", "mistral3", "FFFF", 26, 131_072, {
        **common(3072, 32, 8, 128, 262_144, 1e6, 1e-5), **yarn(16.0, 16_384), "feed_forward_length": 9216, "rope.dimension_count": 128,
        "rope.scaling.yarn_log_multiplier": 1.0, "attention.temperature_scale": 0.1}),
    "qwen3-vl-2b": ModelShape("Qwen3-VL-2B", "qwen3vl", "FFFFFFFF", 28, 151_936, {
        **common(2048, 16, 8, 128, 262_144, 5e6), "feed_forward_length": 6144, "rope.dimension_sections": [24, 20, 20, 0], "n_deepstack_layers": 3}),
    "qwen3.5-0.8b": ModelShape("Qwen3.5-0.8B", "qwen35", "DDDFDDDF", 24, 248_320, {
        **common(1024, 8, 2, 256, 262_144, 1e7), **qwen35(16), "feed_forward_length": 3584}),
    "qwen3.5-35b-a3b": ModelShape("Qwen3.5-35B-A3B", "qwen35moe", "DDDF", 40, 248_320, {
        **common(2048, 16, 2, 256, 262_144, 1e7), **qwen35(32), **experts(256, 8, 512), "expert_shared_feed_forward_length": 512}, is_tied=False),
    # In the real model, 20 of 35 layers share keys and values, and every fifth layer has full attention. Seven layers keep the first
    # proportion exactly. They need two layers with full attention, because one of them computes the keys that the other shares.
    "gemma4-e2b": ModelShape("Gemma 4 E2B", "gemma4", "SSFSSSF", 35, 262_144, {
        **common(1536, 8, 1, 512, 131_072, 1e6), **gemma4(512, 4, 256), "feed_forward_length": [6144] * 3 + [12_288] * 4}),
    "gemma4-26b-a4b": ModelShape("Gemma 4 26B-A4B", "gemma4", "SSSSSF", 30, 262_144, {
        **common(2816, 16, [8] * 5 + [2], 512, 262_144, 1e6), **gemma4(1024, 0, 0), **experts(128, 8, 704), "feed_forward_length": 2112}),
    "gpt-oss-20b": ModelShape("gpt-oss-20b", "gpt-oss", "SFSF", 24, 201_088, {
        **common(2880, 64, 8, 64, 131_072, 150_000.0, 1e-5), **yarn(32.0, 4096), **experts(32, 4, 2880), "feed_forward_length": 2880,
        "attention.sliding_window": 128}, is_tied=False),
}


def tensors(shape: ModelShape) -> Iterator[NamedShape]:
    width = shape.width
    yield "token_embd.weight", (shape.vocabulary, width)
    yield "output_norm.weight", (width,)
    if not shape.is_tied:
        yield "output.weight", (shape.vocabulary, width)
    if shape.architecture == "gemma4":
        yield "rope_freqs.weight", (shape.settings["rope.dimension_count"] // 2,)
    if per_layer := shape.settings.get("embedding_length_per_layer_input"):
        yield "per_layer_token_embd.weight", (shape.vocabulary, per_layer * len(shape.layers))
        yield "per_layer_model_proj.weight", (per_layer * len(shape.layers), width)
        yield "per_layer_proj_norm.weight", (per_layer,)
    for layer, kind in enumerate(shape.layers):
        block = [*((f"{name}.weight", (width,)) for name in norms(shape)),
                 *(delta_net(shape) if kind == DELTA_NET else attention(shape, layer)), *feed_forward(shape, layer)]
        if per_layer:
            block += [("inp_gate.weight", (per_layer, width)), ("proj.weight", (width, per_layer)), ("post_norm.weight", (width,))]
        if shape.architecture == "gemma4":
            block.append(("layer_output_scale.weight", (1,)))
        yield from ((f"blk.{layer}.{name}", dimensions) for name, dimensions in block)


def norms(shape: ModelShape) -> list[str]:
    """Returns the names of a layer's norms that have the width of the residual stream."""
    if shape.is_gemma:
        for_experts = ["pre_ffw_norm_2", "post_ffw_norm_1", "post_ffw_norm_2"] if "expert_count" in shape.settings else []
        return ["attn_norm", "post_attention_norm", "ffn_norm", "post_ffw_norm", *for_experts]
    return ["attn_norm", "ffn_norm" if shape.architecture in ("mistral3", "qwen3vl") else "post_attention_norm"]


def attention(shape: ModelShape, layer: int) -> Iterator[NamedShape]:
    settings, is_sliding = shape.settings, shape.layers[layer] == SLIDING
    head_width = settings["attention.key_length_swa" if is_sliding and shape.architecture == "gemma4" else "attention.key_length"]
    queries, keys = (head_width * shape.setting(f"attention.{count}", layer) for count in ("head_count", "head_count_kv"))
    # The query projection of a hybrid model also computes the gate of the attention's output.
    matrices = {"attn_q": (queries * (2 if DELTA_NET in shape.layers else 1), shape.width), "attn_output": (shape.width, queries)}
    has_keys = layer < len(shape.layers) - settings.get("attention.shared_kv_layers", 0)
    if has_keys:
        matrices["attn_k"] = (keys, shape.width)
        # In Gemma 4 26B-A4B, the layers with full attention derive their values from the key projection.
        if is_sliding or not (shape.is_gemma and "expert_count" in settings):
            matrices["attn_v"] = (keys, shape.width)
    yield from linear_layers(shape, matrices)
    if shape.architecture == "gpt-oss":
        yield "attn_sinks.weight", (settings["attention.head_count"],)
    elif shape.architecture != "mistral3":
        yield "attn_q_norm.weight", (head_width,)
        if has_keys:
            yield "attn_k_norm.weight", (head_width,)


def delta_net(shape: ModelShape) -> list[NamedShape]:
    values, value_heads, width = shape.settings["ssm.inner_size"], shape.settings["ssm.time_step_rank"], shape.width
    channels = 2 * shape.settings["ssm.group_count"] * shape.settings["ssm.state_size"] + values
    return [("attn_qkv.weight", (channels, width)), ("attn_gate.weight", (values, width)), ("ssm_alpha.weight", (value_heads, width)),
            ("ssm_beta.weight", (value_heads, width)), ("ssm_conv1d.weight", (channels, shape.settings["ssm.conv_kernel"])),
            ("ssm_a", (value_heads,)), ("ssm_dt.bias", (value_heads,)), ("ssm_norm.weight", (values // value_heads,)),
            ("ssm_out.weight", (width, values))]


def feed_forward(shape: ModelShape, layer: int) -> Iterator[NamedShape]:
    def network(suffix: str, inner: int, *count: int) -> dict[str, tuple[int, ...]]:
        return {f"ffn_gate{suffix}": (*count, inner, width), f"ffn_up{suffix}": (*count, inner, width), f"ffn_down{suffix}": (*count, width, inner)}

    width, count = shape.width, shape.settings.get("expert_count", 0)
    matrices: dict[str, tuple[int, ...]] = {}
    if shape.is_gemma or not count:
        matrices |= network("", shape.setting("feed_forward_length", layer))
    if count:
        inner = shape.settings["expert_feed_forward_length"]
        matrices |= {"ffn_gate_inp": (count, width), **network("_exps", inner, count)}
        if shape.is_gemma:
            del matrices["ffn_gate_exps"], matrices["ffn_up_exps"]
            matrices["ffn_gate_up_exps"] = (count, 2 * inner, width)
            yield from [("ffn_gate_inp.scale", (width,)), ("ffn_down_exps.scale", (count,))]
    if shared := shape.settings.get("expert_shared_feed_forward_length"):
        matrices |= {"ffn_gate_inp_shexp": (width,), **network("_shexp", shared)}
    yield from linear_layers(shape, matrices)


def linear_layers(shape: ModelShape, matrices: Mapping[str, tuple[int, ...]]) -> Iterator[NamedShape]:
    for name, dimensions in matrices.items():
        yield f"{name}.weight", dimensions
        if shape.architecture == "gpt-oss":
            yield f"{name}.bias", dimensions[:-1]
