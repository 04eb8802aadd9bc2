#!/usr/bin/env python3
"""Compares embedding models and rerankers with sentence-transformers, using real weights.

    pip install sentence-transformers
    python bench/peers/encoders.py target/release/matrixai [MODEL...]

Each model is downloaded from Hugging Face and served with `matrixai serve --here`. The script prints a JSON object for each model, and a last
one for all models. `gap` is the largest absolute difference from sentence-transformers in f32, and `reference_gap` is that library's own
difference from its result in f64. `same_bits` says whether one request on two threads and single requests on one thread give equal results.
The exit status is 1 if a gap exceeds 1e-5 or any bit differs.

    python bench/peers/encoders.py --expected compute/inference/tests/inference/encoder_families.json

This form writes the outputs of transformers for tiny models whose weights follow a formula, with which the tests of matrixai-inference compare.
"""

import contextlib
import importlib
import json
import pathlib
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

# The packages are imported dynamically, so that this file can be type-checked without installing them.
families, sentence_transformers, torch, transformers = map(importlib.import_module, ["families", "sentence_transformers", "torch", "transformers"])

GAP_MAX = 1e-5
MODELS = [
    "sentence-transformers/all-mpnet-base-v2",
    "FacebookAI/xlm-roberta-base",
    "FacebookAI/roberta-base",
    "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2",
    "cross-encoder/ms-marco-MiniLM-L6-v2",
]
PASSAGE = "The river rises in the mountains, crosses three countries, and reaches the sea after 1,230 kilometres. "
TEXTS = [
    "Berlin has about 3.7 million inhabitants.",
    "Der Bär läuft über die Straße, während es regnet.",
    "東京は日本の首都です。",
    "  Spaces   and\ttabs\nsurround this text. ",
    "A text may contain <pad> and </s> and [SEP] literally.",
    "a",
    PASSAGE * 4,
]
# The last query and the last document are truncated, alone and together.
QUERIES = ["How many people live in Berlin?", "Which river? [SEP] How long is it?", PASSAGE * 14]
DOCUMENTS = [*TEXTS, "", PASSAGE * 40]

TINY = {"vocab_size": 11, "hidden_size": 8, "num_hidden_layers": 2, "num_attention_heads": 2, "intermediate_size": 12,
        "max_position_embeddings": 160, "layer_norm_eps": 1e-5, "num_labels": 1}
TINY_CLASSES = ["MPNetModel", "XLMRobertaForMaskedLM", "BertForSequenceClassification", "XLMRobertaForSequenceClassification"]


@contextlib.contextmanager
def served(binary: str, name: str, threads: int) -> Iterator[Callable[..., Any]]:
    """Serves a model, and yields a function that posts a request to one of its routes."""
    command = [binary, "serve", "--here", "--model", name, "--threads", str(threads), "--listen", "127.0.0.1:0", "--output", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            ready = families.first_json(server)

            def post(route: str, **body: Any) -> Any:
                data = json.dumps(body | {"model": ready["models"][0]}).encode()
                request = urllib.request.Request(f"{ready['base_url']}/{route}", data, {"Content-Type": "application/json"})
                with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=600) as response:
                    return json.load(response)

            yield post
        finally:
            server.terminate()


def embeddings(post: Callable[..., Any], texts: list[str]) -> list[Any]:
    return [item["embedding"] for item in post("embeddings", input=texts)["data"]]


def scores(post: Callable[..., Any], documents: list[str]) -> list[Any]:
    """Returns the scores of each document for all queries."""
    ranked = [post("rerank", query=query, documents=documents)["results"] for query in QUERIES]
    by_index = [{result["index"]: result["relevance_score"] for result in results} for results in ranked]
    return [[of_query[index] for of_query in by_index] for index in range(len(documents))]


def reference(model: Any, inputs: list[str]) -> Any:
    if isinstance(model, sentence_transformers.CrossEncoder):
        pairs = [(query, document) for document in inputs for query in QUERIES]
        return model.predict(pairs, batch_size=1, convert_to_tensor=True).reshape(len(inputs), -1).double()
    return model.encode(inputs, batch_size=1, convert_to_tensor=True).double()


def compare(binary: str, name: str) -> dict[str, Any]:
    is_reranker = transformers.AutoConfig.from_pretrained(name).architectures[0].endswith("ForSequenceClassification")
    model = (sentence_transformers.CrossEncoder if is_reranker else sentence_transformers.SentenceTransformer)(name, device="cpu")
    # The long text reaches every bucket of MPNet's relative positions.
    inputs = DOCUMENTS if is_reranker else TEXTS + [PASSAGE * 12] * (model.max_seq_length >= 384)
    compute = scores if is_reranker else embeddings
    expected, exact = reference(model.float(), inputs), reference(model.double(), inputs)
    with served(binary, name, 2) as post:
        together = compute(post, inputs)
    with served(binary, name, 1) as post:
        alone = [compute(post, [text])[0] for text in inputs]
    found = torch.tensor(together, dtype=torch.float64)
    return {"model": name, "kind": "reranker" if is_reranker else "embedder", "gap": (found - expected).abs().max().item(),
            "reference_gap": (expected - exact).abs().max().item(), "same_bits": alone == together}


def write_expected(path: pathlib.Path) -> None:
    """Writes each model's tensors and output. `compute/inference/tests/inference/encoder_families.rs` has the same formulas."""
    lines = []
    ids = torch.tensor([[(i * i + i // 3) % 11 for i in range(150)]])
    for class_name in TINY_CLASSES:
        model_class = getattr(transformers, class_name)
        model = model_class(model_class.config_class(**TINY)).eval()
        with torch.no_grad():
            for name, weight in model.named_parameters(remove_duplicate=False):
                seed, index = sum(place * byte for place, byte in enumerate(name.encode())), torch.arange(weight.numel())
                values = ((31 * index * index + 17 * index + seed) % 1009 - 504) / 1024 + name.endswith("LayerNorm.weight")
                weight.copy_(values.reshape(weight.shape))
            if class_name == "BertForSequenceClassification":
                output = model(ids, token_type_ids=(torch.arange(150) >= 40).long()[None]).logits[0].sigmoid()
            elif class_name.endswith("ForSequenceClassification"):
                output = model(ids).logits[0]
            else:
                output = model.base_model(ids).last_hidden_state[0].mean(0)
        tensors = {name: list(weight.shape) for name, weight in model.named_parameters(remove_duplicate=False)}
        lines.append(f"{json.dumps(class_name)}: {json.dumps({'output': [round(x, 7) for x in output.tolist()], 'tensors': tensors})}")
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main() -> None:
    transformers.logging.disable_progress_bar()
    if len(sys.argv) == 3 and sys.argv[1] == "--expected":
        write_expected(pathlib.Path(sys.argv[2]))
        return
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    results = []
    for name in sys.argv[2:] or MODELS:
        results.append(compare(sys.argv[1], name))
        print(json.dumps(results[-1]), flush=True)
    gap, differing = max(result["gap"] for result in results), sum(not result["same_bits"] for result in results)
    print(json.dumps({"sentence_transformers": sentence_transformers.__version__, "largest_gap": gap, "models_with_other_bits": differing}))
    sys.exit(0 if gap <= GAP_MAX and not differing else 1)


if __name__ == "__main__":
    main()
