"""Compares the prompts of `matrixai serve` with those of transformers' `apply_chat_template`.

    pip install torch transformers
    python bench/peers/templates.py target/release/matrixai DIRECTORY [PATTERN ...]

DIRECTORY holds real chat templates as `*.jinja` files, such as `models/templates` in llama.cpp's repository. The patterns select among
them. Each template gets a tiny model with random weights, whose tokenizer has one token for each byte and for each marker of the template.

The server does not return its prompts. The script therefore sends each conversation as a chat, and the tokens of transformers' prompt as
a text completion. The arithmetic is exact, so equal prompts give equal log probabilities, and different prompts practically never do.
Each line of output is one template, and the exit status is 1 if any prompt differs.
"""

import copy
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from typing import Any

import jinja2  # type: ignore
import tokenizers  # type: ignore
import torch  # type: ignore
import transformers  # type: ignore

MARKER = re.compile(r'<\|[\w"]+\|?>|<\w+\|>|\[/?[A-Z_]{3,}\]|<(?:start|end)_of_turn>')
BOS, EOS = "<bos>", "<eos>"
PLACE = {"type": "object", "properties": {"city": {"type": "string"}, "Floor": {"type": "integer"}}, "required": ["city"]}
PROPERTIES = {
    "place": PLACE | {"description": 'The "place", in Zürich & <elsewhere>.'},
    "unit": {"type": "string", "enum": ["C", "F"], "default": "C"},
    "days": {"type": "array", "items": {"type": "number"}, "description": "The days."},
    "exact": {"type": "boolean", "default": False},
    "note": {"type": ["string", "null"]},
    "stops": {"type": "array", "items": PLACE},
    "limit": {"oneOf": [{"type": "integer", "description": "A count."}, {"type": "string"}]},
    "any": {"anyOf": [{"type": "integer"}, {"type": "null"}], "default": None},
}
FUNCTIONS = [
    {"name": "weather", "description": "Gets the weather.", "parameters": {"type": "object", "properties": PROPERTIES, "required": ["place"]}},
    {"name": "time", "description": "Gets the time.", "parameters": {"type": "object", "properties": {}}},
]
TOOLS = [{"type": "function", "function": function} for function in FUNCTIONS]
ARGUMENTS = {"place": {"city": 'Zü"rich\n', "Floor": -3}, "days": [1, 2.5], "exact": True, "note": None}


def message(role: str, content: str, **more: Any) -> dict[str, Any]:
    return {"role": role, "content": content, **more}


def call(number: int, name: str, arguments: Any) -> dict[str, Any]:
    """Returns a call with the id that the server gives it."""
    return {"type": "function", "function": {"name": name, "arguments": arguments}, "id": f"call{number:05}"}


def result(number: int, name: str, content: str) -> dict[str, Any]:
    return message("tool", content, name=name, tool_call_id=f"call{number:05}")


SYSTEM, QUESTION, NEXT = message("system", "Be brief."), message("user", "Wie groß ist 語? 🍎"), message("user", "And now?")
WEATHER, TIME = call(0, "weather", ARGUMENTS), call(1, "time", {})
RAIN, NOON = result(0, "weather", '{"sky": "rain é"}'), result(1, "time", "noon")
LOOP = [SYSTEM, QUESTION, message("assistant", "", tool_calls=[WEATHER], reasoning_content="I need the weather."), RAIN]
CASES: dict[str, dict[str, Any]] = {
    "question": {"messages": [QUESTION]},
    "system": {"messages": [SYSTEM, QUESTION, message("assistant", "Big."), NEXT]},
    "earlier reasoning": {"messages": [QUESTION, message("assistant", "Big.", reasoning_content="Let me see."), NEXT]},
    "thinking": {"messages": [QUESTION], "chat_template_kwargs": {"enable_thinking": True, "reasoning_effort": "high"}},
    "tools": {"messages": [SYSTEM, QUESTION], "tools": TOOLS},
    "result": {"messages": [QUESTION, message("assistant", "", tool_calls=[WEATHER]), RAIN], "tools": TOOLS},
    "parallel calls": {"messages": [QUESTION, message("assistant", "", tool_calls=[WEATHER, TIME]), RAIN, NOON], "tools": TOOLS},
    "reasoning before a call": {"messages": LOOP, "tools": TOOLS},
    "turn after calls": {"messages": [*LOOP, message("assistant", "It rains."), NEXT], "tools": TOOLS},
}


def in_template_form(messages: list[dict[str, Any]], template: str) -> list[dict[str, Any]]:
    """Rewrites a conversation as the model's documentation asks a user of transformers to write it."""
    messages = copy.deepcopy(messages)
    for each in messages:
        if "reasoning_content" in each and "<|channel|>" in template:
            each["thinking"] = each["reasoning_content"]
        elif "reasoning_content" in each and "[THINK]" in template:
            each["content"] = [{"type": "thinking", "thinking": each["reasoning_content"]}, {"type": "text", "text": each["content"]}]
    if "<|channel|>" in template and len(messages) > 1 and len(messages[1].get("tool_calls", [])) == 2:
        # Harmony has one call in a message, which its result follows.
        question, both, first, second = messages
        messages = [question, both | {"tool_calls": both["tool_calls"][:1]}, first, both | {"tool_calls": both["tool_calls"][1:]}, second]
    return messages


def in_api_form(messages: list[dict[str, Any]]) -> list[dict[str, Any]]:
    messages = copy.deepcopy(messages)
    for each in messages:
        for made in each.get("tool_calls", []):
            made["function"]["arguments"] = json.dumps(made["function"]["arguments"])
    return messages


def save_model(directory: pathlib.Path, template: str) -> Any:
    """Writes a model with this template, and returns its tokenizer."""
    alphabet = sorted(tokenizers.pre_tokenizers.ByteLevel.alphabet())
    core = tokenizers.Tokenizer(tokenizers.models.BPE({symbol: index for index, symbol in enumerate(alphabet)}, []))
    core.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    core.decoder = tokenizers.decoders.ByteLevel()
    further = ["<|constrain|>"] if "<|channel|>" in template else []
    core.add_special_tokens([BOS, EOS, *sorted({*MARKER.findall(template), *further})])
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=core, bos_token=BOS, eos_token=EOS, chat_template=template)
    tokenizer.save_pretrained(directory)
    shape = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2, "initializer_range": 0.2}
    ends = {"bos_token_id": tokenizer.bos_token_id, "eos_token_id": tokenizer.eos_token_id}
    config = transformers.LlamaConfig(vocab_size=len(tokenizer), max_position_embeddings=16384, **shape, **ends)
    torch.manual_seed(0)
    transformers.LlamaForCausalLM(config).save_pretrained(directory)
    return tokenizer


def post(url: str, body: dict[str, Any]) -> Any:
    # A large bias makes the model write an ordinary token, whose log probability both routes report.
    common = {"model": "model", "max_tokens": 1, "temperature": 0, "logit_bias": {"64": 100}}
    request = urllib.request.Request(url, json.dumps(common | body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def difference(url: str, tokenizer: Any, case: dict[str, Any]) -> str | None:
    """Describes how the server's prompt differs. A conversation that transformers cannot render has no reference, and passes."""
    messages, variables = in_template_form(case["messages"], tokenizer.chat_template), case.get("chat_template_kwargs", {})
    try:
        text = tokenizer.apply_chat_template(messages, tools=case.get("tools"), add_generation_prompt=True, tokenize=False, **variables)
    except (jinja2.TemplateError, TypeError) as error:
        print(f"     transformers fails: {error}")
        return None
    ids = tokenizer.encode(text, add_special_tokens=False)
    try:
        chat = post(f"{url}/chat/completions", case | {"messages": in_api_form(case["messages"]), "logprobs": True})
    except urllib.error.HTTPError as error:
        return str(json.load(error)["error"]["message"])
    expected = post(f"{url}/completions", {"prompt": ids, "logprobs": 0})["choices"][0]["logprobs"]["token_logprobs"][0]
    count, logprob = chat["usage"]["prompt_tokens"], chat["choices"][0]["logprobs"]["content"][0]["logprob"]
    return None if (count, logprob) == (len(ids), expected) else f"the prompts differ, and have {count} and {len(ids)} tokens"


def agrees(binary: str, path: pathlib.Path) -> bool:
    with tempfile.TemporaryDirectory() as home:
        directory = pathlib.Path(home) / "model"
        tokenizer = save_model(directory, path.read_text())
        command = [binary, "serve", "--here", "--model", str(directory), "--listen", "127.0.0.1:0", "--output", "json"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as server:
            try:
                assert server.stdout
                url = json.loads(server.stdout.readline())["base_url"]
                problems = {name: problem for name, case in CASES.items() if (problem := difference(url, tokenizer, case))}
            finally:
                server.terminate()
    print("FAIL" if problems else "ok  ", path.stem, flush=True)
    for name, problem in problems.items():
        print(f"     {name}: {problem}")
    return not problems


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    binary, directory, *patterns = sys.argv[1:]
    transformers.logging.disable_progress_bar()
    paths = sorted({path for pattern in patterns or ["*"] for path in pathlib.Path(directory).glob(pattern) if path.suffix == ".jinja"})
    if not paths:
        sys.exit(f"{directory} has no such templates")
    results = [agrees(binary, path) for path in paths]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
