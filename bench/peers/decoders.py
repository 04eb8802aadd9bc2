#!/usr/bin/env python3
"""Compares every family of decoders with transformers and peft, on tiny models with random weights that transformers saves.

    pip install torch transformers peft gguf sentencepiece
    python bench/peers/decoders.py target/release/matrixai [--converter LLAMA_CPP]... [CASE...]

The script prints a JSON object for each model, and a last one for all models. Each figure is a relative error: the largest of any token for
log-probabilities, and the largest of any tensor, in the Euclidean norm, for gradients.

    scores, decoding      the log-probabilities of prompts, and of a greedy continuation
    adapter_scores        the log-probabilities with an adapter that peft has written
    loss, gradient        the first step of training that adapter
    dpo_gradient          the same for DPO, in which the two answers share their prompt's computation
    full_losses           the losses of full fine-tuning
    exported, merged      the log-probabilities of an adapter that MatrixAI has written and peft has loaded, and of the merged model
    same_bits_in_batches  whether batches of 1 and of 16 give the same bits
    same_bits_recomputed  whether `--recompute` gives the same bits

Products with MXFP4 weights round their inputs to 8 bits. For that model, the reference rounds them too, and the median token counts.

With `--converter`, each model is also converted to GGUF by that checkout of llama.cpp, and `not_converted` reports a model that the converter
refuses. The exit status is 1 if an error exceeds 1e-4, a bit differs or a command of MatrixAI fails.
"""

import argparse
import contextlib
import copy
import importlib
import json
import pathlib
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from decoder_cases import (
    GGUF_SETTINGS,
    VOCABULARY,
    Case,
    add_older_entries,
    all_cases,
    load,
    save_checkpoint,
    with_random_adapter,
)
from decoder_program import Program, ProgramError, add_probe

# The packages are imported dynamically, so that this file can be type-checked without installing them.
families, peft, tokenizers, torch, transformers = map(importlib.import_module, ["families", "peft", "tokenizers", "torch", "transformers"])

ERROR_MAX = 1e-4
SERVED_ROWS, TRAINED_ROWS, DECODED_TOKENS = 16, 2, 6
DPO_BETA = 0.1
FULL_STEPS, FULL_RATE = 3, 1e-3
TOKEN_FILE = f"--tokens tokens.txt --batch {TRAINED_ROWS}"

Figures = Iterator[tuple[str, float | bool]]
Converter = Callable[[pathlib.Path, pathlib.Path], None]


def largest(errors: Iterable[float]) -> float:
    """Returns the largest error, and counts NaN as infinite."""
    return float(torch.tensor([0.0, *errors]).nan_to_num(torch.inf, torch.inf).max())


def relative_error(ours: Any, theirs: Any) -> float:
    return largest((torch.as_tensor(ours, dtype=torch.float64) / torch.as_tensor(theirs) - 1).abs().flatten().tolist())


def scores(model: Any, rows: Any) -> Any:
    with torch.no_grad():
        return families.log_probabilities(model, rows)


def gradient_error(ours: dict[str, Any], adapted: Any, loss: Any) -> float:
    adapted.zero_grad()
    loss.backward()
    # The adapters in a tower have no gradient.
    theirs = {name.replace(".default", ""): weight.grad for name, weight in adapted.named_parameters() if weight.grad is not None}
    if ours.keys() != theirs.keys():
        raise ProgramError(f"only one of the adapters has {sorted(ours.keys() ^ theirs.keys())}")
    return largest(float((ours[name] - gradient).norm() / gradient.norm()) for name, gradient in theirs.items())


class Comparison:
    """One model with an adapter and some texts, both as files for MatrixAI and as objects of transformers and peft."""

    def __init__(self, binary: pathlib.Path, home: pathlib.Path, case: Case) -> None:
        torch.manual_seed(1)
        self.program, self.home, self.case = Program(binary, home), home, case
        self.model = save_checkpoint(case, home / "base")
        self.adapted = with_random_adapter(case, self.model)
        add_probe(self.adapted)
        self.adapted.save_pretrained(home / "adapter")
        # With `--tokens`, each example starts with the last token of the previous one.
        ids = torch.randint(1, VOCABULARY, (SERVED_ROWS * case.tokens + 1,))
        (home / "tokens.txt").write_text("\n".join(map(str, ids[:TRAINED_ROWS * case.tokens + 1].tolist())))
        self.rows = ids.unfold(0, case.tokens + 1, case.tokens)
        self.trained_rows = self.rows[:TRAINED_ROWS]

    def score_error(self, ours: Any, theirs: Any) -> float:
        """With quantised weights, the last bit of a sum can change how an activation is rounded, so the median token counts."""
        if self.case.is_quantised:
            return largest([(ours / torch.as_tensor(theirs) - 1).abs().median().item()])
        return relative_error(ours, theirs)

    def serving(self, base: str) -> Figures:
        with self.program.serve(f"--model {base} --batch 1 --threads 1") as server:
            alone = server.scores(self.rows)
            yield "scores", self.score_error(alone, scores(self.model, self.rows))
            # In a long prompt, some activation is likely to be rounded differently, which would affect all decoded tokens.
            text = self.rows[:1, :DECODED_TOKENS] if self.case.is_quantised else self.rows[:1]
            decoded, expected = server.greedy_scores(text[0], DECODED_TOKENS), []
        with torch.no_grad():
            for _ in decoded:
                best = self.model(input_ids=text).logits[:, -1:].log_softmax(-1).max(-1)
                text = torch.cat([text, best.indices], 1)
                expected.append(best.values.item())
        yield "decoding", self.score_error(decoded, expected)
        with self.program.serve(f"--model {base} --batch {SERVED_ROWS}") as server:
            yield "same_bits_in_batches", torch.equal(alone, server.scores(self.rows))

    def serving_adapter(self, base: str) -> Figures:
        with self.program.serve(f"--model {base} --adapter adapter") as server:
            yield "adapter_scores", self.score_error(server.scores(self.trained_rows, 1), scores(self.adapted, self.trained_rows))

    def training(self, base: str) -> Figures:
        loss, gradient, same_bits = self.program.gradient(f"--model {base} {TOKEN_FILE}", "adapter")
        expected = -families.log_probabilities(self.adapted, self.trained_rows).mean()
        yield "loss", relative_error(loss, expected.item())
        yield "gradient", gradient_error(gradient, self.adapted, expected)
        yield "same_bits_recomputed", same_bits

    def preferences(self, base: str) -> Figures:
        """Compares DPO's first step. Its gradient is rounded to multiples of 2⁻²⁶, which is far below the tolerance."""
        def letters(count: int) -> str:
            return "".join(map(chr, torch.randint(ord("a"), ord("z") + 1, (count,)).tolist()))

        pairs = [{"prompt": letters(prompt), "chosen": letters(chosen), "rejected": letters(rejected)}
                 for prompt, chosen, rejected in [(self.case.tokens - 30, 21, 9), (2, 7, 80)]]
        (self.home / "pairs.jsonl").write_text("".join(json.dumps(pair) + "\n" for pair in pairs))
        options = f"--model {base} --data pairs.jsonl --raw --objective dpo --beta {DPO_BETA} --batch {len(pairs)} --validation-fraction 0"
        _, gradient, same_bits = self.program.gradient(f"{options} --sequence 512 --seed 1", "adapter")
        tokenizer = tokenizers.Tokenizer.from_file(str(self.home / "base/tokenizer.json"))

        def answer_score(prompt: str, answer: str) -> Any:
            row = torch.tensor([tokenizer.encode(prompt + answer + families.EOS).ids])
            return families.log_probabilities(self.adapted, row)[0, len(prompt) - 1:].sum()

        margins = torch.stack([answer_score(pair["prompt"], pair["chosen"]) - answer_score(pair["prompt"], pair["rejected"]) for pair in pairs])
        # The reference is the model at the start of the training.
        loss = -torch.nn.functional.logsigmoid(DPO_BETA * (margins - margins.detach())).mean()
        yield "dpo_gradient", gradient_error(gradient, self.adapted, loss)
        yield "same_bits_recomputed_in_dpo", same_bits

    def export(self, base: str) -> Figures:
        """Trains a new adapter on all targets, and loads it onto the original model."""
        self.program.train(f"--here --model {base} {TOKEN_FILE} --rank 4 --alpha 6 --steps 2 --learning-rate 0.02 --schedule constant", "exported")
        with self.program.serve("--model exported") as server:
            ours = server.scores(self.trained_rows)
        loaded = peft.PeftModel.from_pretrained(copy.deepcopy(self.model), self.home / "exported")
        wanted = {name.replace(".default", "") for name, _ in loaded.named_parameters() if "lora_" in name}
        if differing := wanted ^ self.program.adapter("exported").keys():
            raise ProgramError(f"peft misses or does not expect {len(differing)} tensors, such as {min(differing)}")
        yield "exported", relative_error(ours, scores(loaded, self.trained_rows))
        if base == "base":
            self.program.train("--adapter exported --merge", "merged")
            # A merged model may have only the decoder, so its own config selects the class.
            merged_class = getattr(transformers, json.loads((self.home / "merged/config.json").read_text())["architectures"][0])
            yield "merged", relative_error(ours, scores(load(merged_class, self.home / "merged"), self.trained_rows))

    def full_training(self, base: str) -> Figures:
        """Compares each step's loss, and the loss of the model that MatrixAI saves."""
        options = f"--here --model {base} {TOKEN_FILE} --method full --steps {FULL_STEPS} --learning-rate {FULL_RATE} --schedule constant"
        ours = self.program.train(options, "full")["losses"]
        ours.append(-scores(load(type(self.model), self.home / "full"), self.trained_rows).mean().item())
        model, theirs = copy.deepcopy(self.model), []
        optimiser = torch.optim.AdamW(model.parameters(), lr=FULL_RATE)
        for _ in ours:
            optimiser.zero_grad()
            loss = -families.log_probabilities(model, self.trained_rows).mean()
            loss.backward()
            optimiser.step()
            theirs.append(loss.item())
        yield "full_losses", relative_error(ours, theirs)

    def figures(self, base: str) -> dict[str, Any]:
        """Runs every check that applies. A check that fails does not stop the others."""
        case, checks = self.case, [self.serving]
        shares_adapters = base == "base" or case.keeps_names_in_gguf
        if shares_adapters:
            checks.append(self.serving_adapter)
        if shares_adapters and not case.has_experts:
            checks += [self.training, self.export] + [self.preferences] * case.has_extended_layers
            if base == "base" and case.entries["model_type"] in {"gpt2", *(family["model_type"] for family in families.FAMILIES.values())}:
                checks.append(self.full_training)
        found: dict[str, Any] = {}
        for check in checks:
            try:
                for name, value in check(base):
                    found[name] = value if isinstance(value, bool) else float(f"{value:.2g}")
            except (ProgramError, ValueError) as error:
                found.setdefault("failures", []).append(" ".join(str(error).split()))
        return found


@contextlib.contextmanager
def started_converter(checkout: pathlib.Path) -> Iterator[Converter]:
    command = [sys.executable, str(pathlib.Path(__file__).with_name("gguf_converter.py")), str(checkout)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        def convert(directory: pathlib.Path, file: pathlib.Path) -> None:
            assert process.stdin and process.stdout
            print(json.dumps([str(directory), "--outfile", str(file), "--outtype", "f32"]), file=process.stdin, flush=True)
            if failure := json.loads(process.stdout.readline() or '"it has exited"'):
                raise ValueError(failure)

        yield convert


def compare(binary: pathlib.Path, case: Case, converters: dict[str, Converter]) -> Iterator[dict[str, Any]]:
    with tempfile.TemporaryDirectory() as home:
        yield {"format": "safetensors"} | Comparison(binary, pathlib.Path(home), case).figures("base")
    # MatrixAI does not read GPT-2 from GGUF.
    if not converters or case.entries["model_type"] == "gpt2":
        return
    with tempfile.TemporaryDirectory() as home:
        comparison = Comparison(binary, pathlib.Path(home), case.with_text(GGUF_SETTINGS.get(case.text["model_type"], {})))
        add_older_entries(case, pathlib.Path(home, "base"))
        for index, (name, convert) in enumerate(converters.items()):
            file, origin = pathlib.Path(home, f"model{index}.gguf"), {"format": "gguf", "converter": name}
            try:
                convert(pathlib.Path(home, "base"), file)
            except ValueError as error:
                yield origin | {"not_converted": str(error)}
            else:
                yield origin | comparison.figures(file.name)


def summary(results: list[dict[str, Any]]) -> dict[str, Any]:
    def worst(*names: str) -> float:
        return float(f"{largest(result[name] for result in results for name in names if name in result):.2g}")

    return {"transformers": transformers.__version__, "peft": peft.__version__, "files": sum("scores" in result for result in results),
            "not_converted": sum("not_converted" in result for result in results),
            "largest_score_error": worst("scores", "decoding", "adapter_scores", "exported", "merged"),
            "largest_loss_error": worst("loss", "full_losses"), "largest_gradient_error": worst("gradient", "dpo_gradient"),
            "files_with_other_bits": sum(any(value is False for value in result.values()) for result in results),
            "files_with_failures": sum("failures" in result for result in results)}


def main() -> None:
    cases = all_cases()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("matrixai", type=pathlib.Path)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"a model to compare; by default all of: {', '.join(cases)}")
    parser.add_argument("--converter", type=pathlib.Path, action="append", default=[], metavar="LLAMA_CPP", help="a checkout of llama.cpp")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.cases) - cases.keys():
        parser.error(f"there is no case {', '.join(sorted(unknown))}")
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    warnings.filterwarnings("ignore", module="peft")
    results = []
    with contextlib.ExitStack() as stack:
        converters = {checkout.resolve().name: stack.enter_context(started_converter(checkout)) for checkout in arguments.converter}
        for name in arguments.cases or cases:
            for result in compare(arguments.matrixai.resolve(), cases[name], converters):
                results.append({"model": name} | result)
                print(json.dumps(results[-1]), flush=True)
    total = summary(results)
    print(json.dumps(total))
    is_close = all(value <= ERROR_MAX for name, value in total.items() if name.startswith("largest_"))
    sys.exit(0 if is_close and not total["files_with_other_bits"] and not total["files_with_failures"] else 1)


if __name__ == "__main__":
    main()
