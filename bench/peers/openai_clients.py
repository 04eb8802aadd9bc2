"""Runs OpenAI clients against `matrixai serve --here`, and compares its results with PyTorch's.

    pip install openai langchain-openai langchain-tests "lm-eval[api,hf]" sentence-transformers
    python bench/peers/openai_clients.py target/release/matrixai [CASE...]

The server runs SmolLM2-135M-Instruct and all-MiniLM-L6-v2 from the hub. The cases are:

    openai      the official client, with strict validation of every response
    langchain   LangChain's standard integration tests for chat models and embeddings
    lm-eval     lm-evaluation-harness through the API, beside its own `hf` back end in float32
    embeddings  embeddings beside those of sentence-transformers

Each line of output is one check, and the exit status is 1 if any check fails. Some of LangChain's
tests need a stronger model. Such a failure is printed as a note, and is excused only if the answer
has the known flaw and `transformers` computes the same answer.
"""

import concurrent.futures
import contextlib
import functools
import json
import os
import pathlib
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any
from xml.etree import ElementTree

import openai  # type: ignore

CHAT, ENCODER = "HuggingFaceTB/SmolLM2-135M-Instruct", "sentence-transformers/all-MiniLM-L6-v2"
LOG_LIKELIHOOD_GAP_MAX, EMBEDDING_GAP_MAX = 1e-3, 1e-5
QUESTION = [{"role": "user", "content": "What is the capital of France?"}]
CITY = {
    "type": "object",
    "properties": {"city": {"type": "string", "maxLength": 20}, "unit": {"enum": ["celsius", "fahrenheit"]}},
    "required": ["city", "unit"],
    "additionalProperties": False,
}
TOOLS = [{"type": "function", "function": {"name": "weather", "description": "Gets the weather in a city.", "parameters": CITY}}]
TEXTS = ["The cat sits outside.", "Wie groß sind  1234 Äpfel? 語 🍎", "a", "A long report about the quarterly figures. " * 20]
# The prompts have no digits, because transformers 5 splits them differently from the model's tokenizer.json.
FACTS = [
    ("The capital of France is", ["Paris", "Rome", "a kind of cheese"]),
    ("Bees make", ["honey", "steel", "paper boats"]),
    ("The opposite of hot is", ["cold", "warm", "purple"]),
    ("The largest planet of the solar system is", ["Jupiter", "Mars", "the Moon"]),
    ("The author of Hamlet is", ["William Shakespeare", "Charles Dickens", "Homer"]),
    ("The chemical symbol of tungsten is", ["W", "Tu", "Sn"]),
    ("The capital of Australia is", ["Canberra", "Sydney", "Melbourne"]),
    ("The German word for apples is", ["Äpfel", "Birnen", "pommes"]),
]
# The system message that the server writes for a model whose template does not print tools.
TOOL_PROMPT = """You can call the functions that these JSON schemas describe:
SCHEMAS

If you need no function, answer in plain text. To call a function, answer in this form:
<tool_call>
{"name": "function_name", "arguments": {"argument": "value"}}
</tool_call>"""
# The tests of LangChain that this model is too weak for, each with the flaw of its answer and a function that recognises the flaw.
MODEL_FLAWS: dict[str, tuple[str, Callable[[Any], bool]]] = {
    "test_agent_loop": ("does not call the tool", lambda choice: not choice.message.tool_calls and "get_weather" not in choice.message.content),
    "test_json_mode": ("omits a key that the prompt asks for", lambda choice: "punchline" not in json.loads(choice.message.content)),
    "test_structured_output_optional_param": ("does not end its text within the token limit", lambda choice: choice.finish_reason == "length"),
}
LANGCHAIN_TESTS = f'''
import os
import pathlib

import openai
from langchain_openai import ChatOpenAI, OpenAIEmbeddings
from langchain_tests import integration_tests

SERVER = {{"base_url": os.environ["OPENAI_BASE_URL"], "api_key": os.environ["OPENAI_API_KEY"]}}


def save_request(request):
    test = os.environ["PYTEST_CURRENT_TEST"].split("::")[-1].removesuffix(" (call)")
    pathlib.Path(test + ".json").write_bytes(request.content)


async def save_async_request(request):
    save_request(request)


class TestChat(integration_tests.ChatModelIntegrationTests):
    chat_model_class = ChatOpenAI
    model_override_value = "{CHAT}"
    supports_json_mode = True

    @property
    def chat_model_params(self):
        return SERVER | {{
            "model": "{CHAT}",
            "stream_usage": True,
            # The suite sets neither of these, and a small model that samples can ramble until its context is full.
            "temperature": 0,
            "max_tokens": 150,
            "timeout": 600,
            "max_retries": 0,
            "http_client": openai.DefaultHttpxClient(event_hooks={{"request": [save_request]}}),
            "http_async_client": openai.DefaultAsyncHttpxClient(event_hooks={{"request": [save_async_request]}}),
        }}


class TestEmbeddings(integration_tests.EmbeddingsIntegrationTests):
    embeddings_class = OpenAIEmbeddings
    embedding_model_params = {{"model": "{ENCODER}", "check_embedding_ctx_length": False, **SERVER}}
'''


class Session:
    """Holds a client of the running server, and records whether all checks passed."""

    def __init__(self, base_url: str, api_key: str, home: pathlib.Path) -> None:
        self.base_url, self.api_key, self.home, self.passed = base_url, api_key, home, True
        self.client = openai.OpenAI(base_url=base_url, api_key=api_key, max_retries=0, _strict_response_validation=True)

    def report(self, what: str, passes: object) -> None:
        print("ok  " if passes else "FAIL", what, flush=True)
        self.passed &= bool(passes)

    def close(self, what: str, ours: list[float], theirs: list[float], gap_max: float) -> None:
        gap = max(abs(a - b) for a, b in zip(ours, theirs, strict=True))
        self.report(f"{what}, within {gap:.1e}", gap <= gap_max)

    def chat(self, **parameters: Any) -> Any:
        return self.client.chat.completions.create(**{"model": CHAT, "messages": QUESTION, "max_tokens": 12, "temperature": 0} | parameters)

    def text(self, **parameters: Any) -> str:
        return self.chat(**parameters).choices[0].message.content

    def refuses(self, what: str, status: int, param: str | None, send: Callable[[], object]) -> None:
        try:
            send()
        except openai.APIStatusError as error:
            self.report(f"{what} is refused with {error.status_code}", error.status_code == status and param in (None, error.param))
        else:
            self.report(f"{what} is refused", False)


@contextlib.contextmanager
def serving(binary: pathlib.Path) -> Iterator[Session]:
    api_key = secrets.token_hex(16)
    command = [str(binary), *f"serve --here --model {CHAT} --embedding-model {ENCODER} --listen 127.0.0.1:0 --output json".split()]
    with (
        tempfile.TemporaryDirectory() as home,
        subprocess.Popen(command, env=os.environ | {"MATRIXAI_API_KEY": api_key}, stdout=subprocess.PIPE, text=True) as server,
    ):
        try:
            assert server.stdout
            ready = json.loads(server.stdout.readline() or "{}")
            if "base_url" not in ready:
                sys.exit("the server did not start")
            os.environ.update(OPENAI_BASE_URL=ready["base_url"], OPENAI_API_KEY=api_key)
            yield Session(ready["base_url"], api_key, pathlib.Path(home))
        finally:
            server.terminate()


def check_chats(session: Session) -> None:
    whole = session.chat()
    text, usage = whole.choices[0].message.content, whole.usage
    session.report("a chat is answered", "Paris" in text and usage.total_tokens == usage.prompt_tokens + usage.completion_tokens)
    *chunks, last = session.chat(stream=True, stream_options={"include_usage": True})
    streamed = "".join(chunk.choices[0].delta.content or "" for chunk in chunks)
    session.report("a stream has the same text and usage", streamed == text and last.usage.total_tokens == usage.total_tokens)
    # The cache holds whole pages of 64 tokens, so a shorter prompt is never reused.
    long = [{"role": "user", "content": "Count with me: one, two, three. " * 10}]
    cached = [session.chat(messages=long, max_tokens=1).usage.prompt_tokens_details.cached_tokens for _ in range(2)]
    session.report("a repeated prompt comes from the prefix cache", cached[0] == 0 and cached[1] >= 64)
    stopped = session.chat(stop=["Paris"]).choices[0]
    session.report("stop ends the text", (stopped.message.content, stopped.finish_reason) == (text.split("Paris")[0], "stop"))
    short = session.chat(max_tokens=openai.omit, max_completion_tokens=2)
    session.report("max_completion_tokens ends the text", (short.usage.completion_tokens, short.choices[0].finish_reason) == (2, "length"))

    def sample(seed: int) -> str:
        return session.text(temperature=1.5, seed=seed)

    alone = [sample(seed) for seed in range(4)]
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        session.report("a seed gives one text, alone or in a batch", list(pool.map(sample, range(4))) == alone and len(set(alone)) > 1)
    several = [choice.message.content for choice in session.chat(temperature=1.5, seed=0, n=3).choices]
    session.report("n gives different choices", len(several) == 3 and len(set(several)) > 1)
    tokens = session.chat(logprobs=True, top_logprobs=3).choices[0].logprobs.content
    greedy = all(len(token.top_logprobs) == 3 and token.logprob == token.top_logprobs[0].logprob for token in tokens)
    session.report("logprobs describe the tokens", greedy and "".join(token.token for token in tokens).startswith(text))
    # Token 2 is the model's EOS token.
    session.report("logit_bias forces a token", not session.text(logit_bias={"2": 100}))
    repeat = [{"role": "user", "content": "Repeat this: ha ha ha ha ha ha ha ha ha ha ha ha"}]
    plain, penalised = (session.text(messages=repeat, max_tokens=24, presence_penalty=penalty, frequency_penalty=penalty) for penalty in (-2, 2))
    session.report("penalties change the text", plain != penalised)


def check_tools_and_schemas(session: Session) -> None:
    def is_city(text: str) -> bool:
        return list(json.loads(text)) == ["city", "unit"] and json.loads(text)["unit"] in ("celsius", "fahrenheit")

    weather: dict[str, Any] = {"messages": [{"role": "user", "content": "What is the weather in Paris, in celsius?"}], "max_tokens": 80}
    schema = {"type": "json_schema", "json_schema": {"name": "city", "schema": CITY, "strict": True}}
    session.report("an answer follows its JSON schema", is_city(session.text(**weather, response_format=schema)))
    session.report("json_object starts an object", session.text(response_format={"type": "json_object"}).startswith("{"))
    choice = session.chat(**weather, tools=TOOLS, tool_choice="required").choices[0]
    call = choice.message.tool_calls[0]
    session.report("a required tool is called", choice.finish_reason == "tool_calls" and is_city(call.function.arguments))
    chunks = session.chat(**weather, tools=TOOLS, tool_choice={"type": "function", "function": {"name": "weather"}}, stream=True)
    parts = [part.function.arguments or "" for chunk in chunks for part in chunk.choices[0].delta.tool_calls or []]
    session.report("a named tool is called in a stream", is_city("".join(parts)))
    result = {"role": "tool", "tool_call_id": call.id, "content": "sunny"}
    answer = session.chat(messages=[*weather["messages"], choice.message, result], tools=TOOLS).choices[0].message
    session.report("a tool's result is answered", answer.content or answer.tool_calls)


def check_completions(session: Session) -> None:
    request: dict[str, Any] = {"model": CHAT, "prompt": FACTS[0][0], "max_tokens": 6, "temperature": 0}
    text = session.client.completions.create(**request).choices[0].text
    session.report("a text is continued", text.startswith(" Paris"))
    echoed = session.client.completions.create(**request, echo=True, logprobs=2).choices[0]
    session.report("echo scores the prompt", echoed.text == request["prompt"] + text == "".join(echoed.logprobs.tokens))
    both = session.client.completions.create(**request | {"prompt": [FACTS[1][0], FACTS[0][0]]}).choices
    session.report("several prompts keep their order", len(both) == 2 and both[1].text == text)
    # Strict validation rejects the null `finish_reason` of unfinished chunks, which OpenAI's own server sends too.
    lenient = openai.OpenAI(base_url=session.base_url, api_key=session.api_key, max_retries=0)
    chunks = lenient.completions.create(**request, stream=True)
    session.report("a streamed completion has the same text (not strict)", "".join(chunk.choices[0].text for chunk in chunks) == text)


def check_models_and_errors(session: Session) -> None:
    client = session.client
    session.report("the models are listed", [model.id for model in client.models.list()] == [CHAT, ENCODER])
    session.report("a model is described", client.models.retrieve(CHAT).id == CHAT)
    vectors = client.embeddings.create(model=ENCODER, input=TEXTS[:2], encoding_format="float").data
    session.report("texts are embedded", [len(vector.embedding) for vector in vectors] == [384, 384])
    session.refuses("a wrong key", 401, None, lambda: client.with_options(api_key="wrong").models.list())
    session.refuses("a foreign origin", 403, None, lambda: session.chat(extra_headers={"Origin": "http://example.org"}))
    session.refuses("an unknown model", 404, "model", lambda: session.chat(model="absent"))
    session.refuses("an unknown parameter", 400, "mirostat", lambda: session.chat(extra_body={"mirostat": 2}))
    session.refuses("a request beyond the context", 400, None, lambda: session.chat(max_tokens=100_000))
    session.refuses("embedding token ids", 400, None, lambda: client.embeddings.create(model=ENCODER, input=[[1, 2]], encoding_format="float"))


def official_client(session: Session) -> None:
    for check in [check_chats, check_tools_and_schemas, check_completions, check_models_and_errors]:
        try:
            check(session)
        except (openai.OpenAIError, ValueError, TypeError) as error:
            session.report(f"{check.__name__}: {error!r}", False)


def langchain(session: Session) -> None:
    (session.home / "test_standard.py").write_text(LANGCHAIN_TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-o", "asyncio_mode=auto", "--junitxml", "results.xml", "test_standard.py"]
    run = subprocess.run(command, cwd=session.home, capture_output=True, text=True, check=False)
    # pytest exits with 1 if a test fails, and with a higher status if it cannot run the tests.
    if run.returncode > 1:
        sys.exit(run.stdout + run.stderr)
    tests = [test for test in ElementTree.parse(session.home / "results.xml").iter("testcase") if test.find("skipped") is None]
    failures = [(test.get("name"), problem.get("message", "")) for test in tests for problem in test if problem.tag in ("failure", "error")]
    excused = 0
    for name, message in failures:
        if cause := fault_of_the_model(session, name or ""):
            excused += 1
            print(f"note {name} fails because {cause}", flush=True)
        else:
            session.report(f"{name}: {' '.join(message.split())[:200]}", False)
    passed = len(tests) - len(failures)
    summary = f"{passed} of LangChain's {len(tests)} applicable tests pass, and {excused} fail because of the model's own answers"
    session.report(summary, passed and excused == len(failures))


def fault_of_the_model(session: Session, test: str) -> str | None:
    """Repeats the last request of a failed test. Returns a description if the answer has the test's known flaw and is the model's own."""
    if test.split("[")[0] not in MODEL_FLAWS:
        return None
    flaw, has_flaw = MODEL_FLAWS[test.split("[")[0]]
    request = json.loads((session.home / f"{test}.json").read_text()) | {"stream": False, "stream_options": None, "logprobs": True}
    response = session.client.chat.completions.create(**request)
    if not has_flaw(response.choices[0]):
        return None
    gap, replaced = compare_with_transformers(request, response)
    if gap > LOG_LIKELIHOOD_GAP_MAX or (replaced and "response_format" not in request):
        return None
    count = len(response.choices[0].logprobs.content)
    exceptions = f", except for {replaced} that the grammar chose" if replaced else ""
    return f"the model {flaw}. transformers chooses the same {count} tokens{exceptions}, with log probabilities within {gap:.1e}"


@functools.cache
def reference_model() -> tuple[Any, Any]:
    import transformers  # type: ignore

    # This class uses tokenizer.json unchanged, whereas the model's own class splits digits differently.
    return transformers.PreTrainedTokenizerFast.from_pretrained(CHAT), transformers.AutoModelForCausalLM.from_pretrained(CHAT, dtype="float32")


def compare_with_transformers(request: dict[str, Any], response: Any) -> tuple[float, int]:
    """Scores an answer with transformers. Returns the largest difference of a log probability, and the number of tokens that are not its best."""
    import torch  # type: ignore

    tokenizer, model = reference_model()
    schemas = "\n".join(json.dumps(tool["function"], ensure_ascii=False) for tool in request.get("tools", []))
    system = [{"role": "system", "content": TOOL_PROMPT.replace("SCHEMAS", schemas)}] if schemas else []
    prompt = tokenizer.apply_chat_template(system + request["messages"], tokenize=False, add_generation_prompt=True)
    # GPT-2's alphabet writes a printable byte as itself, and numbers the other bytes from U+0100.
    hidden = [byte for byte in range(256) if byte <= 32 or 127 <= byte <= 160 or byte == 173]
    alphabet = [chr(256 + hidden.index(byte) if byte in hidden else byte) for byte in range(256)]
    tokens = response.choices[0].logprobs.content
    answer = tokenizer.convert_tokens_to_ids(["".join(alphabet[byte] for byte in token.bytes) for token in tokens])
    with torch.no_grad():
        logits = model(torch.tensor([tokenizer.encode(prompt, add_special_tokens=False) + answer])).logits
    rows = logits[0, -len(answer) - 1 : -1].log_softmax(-1)
    gap = max(abs(float(row[index]) - token.logprob) for row, index, token in zip(rows, answer, tokens, strict=True))
    return gap, sum(int(row.argmax()) != index for row, index in zip(rows, answer, strict=True))


def write_tasks(home: pathlib.Path) -> list[str]:
    """Writes a multiple-choice task and a generation task for lm-evaluation-harness, and returns their names."""
    rows = [{"question": question, "choices": choices, "answer": choices[0], "label": 0} for question, choices in FACTS]
    (home / "facts.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    data = {"data_files": {"test": str(home / "facts.jsonl")}, "cache_dir": str(home / "datasets")}
    common = {"dataset_path": "json", "dataset_kwargs": data, "test_split": "test", "doc_to_text": "question"}
    tasks: dict[str, dict[str, Any]] = {
        "facts_choice": {
            "output_type": "multiple_choice",
            "doc_to_choice": "choices",
            "doc_to_target": "label",
            "metric_list": [{"metric": name, "aggregation": "mean", "higher_is_better": True} for name in ("acc", "acc_norm")],
        },
        "facts_generation": {
            "output_type": "generate_until",
            "doc_to_target": "answer",
            "generation_kwargs": {"until": [".", ",", "\n"], "max_gen_toks": 8, "do_sample": False, "temperature": 0},
            "metric_list": [{"metric": "exact_match", "aggregation": "mean", "higher_is_better": True, "regexes_to_ignore": ["^ "]}],
        },
    }
    for name, task in tasks.items():
        # JSON is a subset of YAML.
        (home / f"{name}.yaml").write_text(json.dumps({"task": name} | common | task))
    return list(tasks)


def evaluate(home: pathlib.Path, back_end: str, arguments: dict[str, Any]) -> tuple[dict[str, float], list[float], list[str]]:
    """Returns a back end's scores, its log-likelihood for every choice, and its generated texts."""
    import lm_eval  # type: ignore
    import lm_eval.tasks  # type: ignore

    tasks = write_tasks(home)
    manager = lm_eval.tasks.TaskManager(include_path=str(home), include_defaults=False)
    run = lm_eval.simple_evaluate(back_end, arguments, tasks, task_manager=manager, device="cpu", bootstrap_iters=0)
    results = [entry for task in tasks for entry in run["results"][task].items()]
    scores = {name.removesuffix(",none"): float(value) for name, value in results if name.endswith(",none") and "stderr" not in name}
    choices, texts = ([answer for sample in run["samples"][task] for answer in sample["filtered_resps"]] for task in tasks)
    return scores, [log_likelihood for log_likelihood, _ in choices], texts


def evaluation_harness(session: Session) -> None:
    scores, log_likelihoods, texts = evaluate(session.home, "hf", {"pretrained": CHAT, "dtype": "float32"})
    server = {"model": CHAT, "base_url": f"{session.base_url}/completions", "auth_token": session.api_key, "max_retries": 1}
    for tokenizer in ["huggingface", "remote"]:
        ours = evaluate(session.home, "local-completions", server | {"tokenizer_backend": tokenizer})
        session.report(f"{tokenizer} tokenizer: the scores {ours[0]} are those of `hf`", ours[0] == scores)
        session.close(f"{tokenizer} tokenizer: {len(log_likelihoods)} log-likelihoods", ours[1], log_likelihoods, LOG_LIKELIHOOD_GAP_MAX)
        session.report(f"{tokenizer} tokenizer: {len(texts)} generated texts are those of `hf`", ours[2] == texts)


def embeddings(session: Session) -> None:
    import sentence_transformers  # type: ignore

    theirs = sentence_transformers.SentenceTransformer(ENCODER, device="cpu").encode(TEXTS).flatten().tolist()
    # The client asks for base64 by default. Strict validation would reject that string before the client has decoded it.
    client = openai.OpenAI(base_url=session.base_url, api_key=session.api_key, max_retries=0)
    ours = [row.embedding for row in client.embeddings.create(model=ENCODER, input=TEXTS).data]
    session.close("the embeddings are those of sentence-transformers", [x for row in ours for x in row], theirs, EMBEDDING_GAP_MAX)
    alone = [client.embeddings.create(model=ENCODER, input=text).data[0].embedding for text in TEXTS]
    session.report("an embedding has the same bits alone and in a batch", alone == ours)


CASES = {"openai": official_client, "langchain": langchain, "lm-eval": evaluation_harness, "embeddings": embeddings}


def main() -> None:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(CASES):
        sys.exit(__doc__)
    with serving(pathlib.Path(sys.argv[1]).resolve()) as session:
        for name in sys.argv[2:] or CASES:
            started = time.monotonic()
            CASES[name](session)
            print(f"the case {name} took {time.monotonic() - started:.0f} s", flush=True)
    sys.exit(0 if session.passed else 1)


if __name__ == "__main__":
    main()
