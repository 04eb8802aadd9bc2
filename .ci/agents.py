"""Checks that Codex CLI and Claude Code work with the configuration in docs/reference/agent-apis.md. `.ci/agents` starts this script.

The server runs a scripted model. Its chat template checks each tool's result, and ends the prompt with a token for the next step. The weights
map that token to another, which holds the whole call. A proxy at the documented address records the responses without changing them.
"""

import array
import http.client
import http.server
import itertools
import json
import re
import string
import struct
import subprocess
import sys
import sysconfig
import tempfile
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

MANUAL = Path(__file__).resolve().parent.parent / "docs/reference/agent-apis.md"
PACKAGES = Path(sysconfig.get_path("purelib"))
MODEL, KEY, DOCUMENTED_PORT = "MODEL", "test-key", 7650
ROUTES = {"Codex CLI": "/v1/responses", "Claude Code": "/v1/messages"}
# The server sends a keep-alive after 15 s. Codex's own timeout of 300 s is lowered, so that a short wait exceeds it.
CODEX_IDLE_S, WAIT_S = 20, 24
AGENT_S_MAX = 240
CACHED_PERCENT_MIN = 90
WIDTH = 32
DONE, LOST, ENDLESS = "All steps are done.", "A result was not as expected.", "<|endless|>"
# The name that Claude Code gives this tool has more than 64 characters.
MCP_TOOL = "find_the_page_of_the_wiki_that_explains_a_given_topic_best"
IMAGE_NOTE = "was left out"

# Each step has a function, its arguments, and a text that its result must contain.
SCRIPTS: dict[str, list[tuple[str, dict[str, Any], str]]] = {
    "Codex CLI": [
        ("exec_command", {"cmd": "cat note.txt"}, "from the shell"),
        ("mcp__wiki__find", {"topic": "tea"}, "the wiki on tea"),
        ("view_image", {"path": "dot.png"}, IMAGE_NOTE),
    ],
    "Claude Code": [
        # The search comes first, because it changes the list of tools in the second request.
        ("ToolSearch", {"query": f"select:mcp__wiki__{MCP_TOOL}"}, MCP_TOOL),
        (f"mcp__wiki__{MCP_TOOL}", {"topic": "tea"}, "the wiki on tea"),
        ("Bash", {"command": "cat note.txt"}, "from the shell"),
        ("Read", {"file_path": "dot.png"}, IMAGE_NOTE),
        ("Agent", {"description": "Help", "prompt": "Script: subagent", "model": "haiku", "run_in_background": False}, DONE),
    ],
    "subagent": [],
}

TEMPLATE = """\
{% if tools %}<|im_start|>system
{{ tools | tojson }}<|im_end|>
{% endif %}
{% set state = namespace(step=0) %}
{% for message in messages %}
<|im_start|>{{ message.role }}
{{ message.content }}{% for call in message.tool_calls or [] %}<tool_call>{{ call.function | tojson }}</tool_call>{% endfor %}<|im_end|>
{% for task, step in STARTS if message.role == 'user' and task in message.content %}{% set state.step = step %}{% endfor %}
{% if message.role == 'tool' %}{% set state.step = state.step + 1 if state.step and EXPECTED[state.step] in message.content else 0 %}{% endif %}
{% endfor %}
{% if add_generation_prompt %}<|im_start|>assistant
<step{{ state.step }}>{% endif %}"""


@dataclass
class Exchange:
    """The response to one request of an agent."""

    route: str
    status: int
    lines: list[str] = field(default_factory=list)
    seconds: float = 0

    def cached_and_total(self) -> tuple[int, int]:
        """Returns the number of the prompt's tokens that came from the prefix cache, and the number of all."""
        events = [json.loads(line.removeprefix("data:")) for line in self.lines if line.startswith("data:")]
        if self.route == ROUTES["Codex CLI"]:
            usage = events[-1]["response"]["usage"]
            return usage["input_tokens_details"]["cached_tokens"], usage["input_tokens"]
        usage = events[-2]["usage"]
        return usage["cache_read_input_tokens"], usage["cache_read_input_tokens"] + usage["input_tokens"]


class Proxy(http.server.ThreadingHTTPServer):
    def __init__(self, upstream: str) -> None:
        super().__init__(("127.0.0.1", DOCUMENTED_PORT), Forwarder)
        self.upstream = upstream
        self.exchanges: list[Exchange] = []
        self.contacted = {route: threading.Event() for route in ROUTES.values()}


class Forwarder(http.server.BaseHTTPRequestHandler):
    server: Proxy

    def do_POST(self) -> None:
        started, upstream = time.monotonic(), http.client.HTTPConnection(self.server.upstream)
        # The server answers only under its own address.
        del self.headers["host"]
        upstream.request("POST", self.path, self.rfile.read(int(self.headers["content-length"])), dict(self.headers))
        response = upstream.getresponse()
        exchange = Exchange(self.path.partition("?")[0], response.status)
        self.server.exchanges.append(exchange)
        self.server.contacted.get(exchange.route, threading.Event()).set()
        self.send_response(response.status)
        self.send_header("content-type", response.headers["content-type"])
        self.end_headers()
        for line in response:
            exchange.lines.append(line.decode())
            exchange.seconds = time.monotonic() - started
            try:
                self.wfile.write(line)
            except ConnectionError:
                break
        upstream.close()

    def log_message(self, format: str, *args: Any) -> None:
        """Keeps the requests out of the output."""


def write_model(folder: Path, context: int) -> None:
    """Writes a Llama with one layer, in which each token depends only on the one before it."""
    outputs, expected, starts = [LOST], [""], []
    for name, steps in SCRIPTS.items():
        starts.append([f"Script: {name}", len(outputs)])
        outputs += [f"<tool_call>{json.dumps({'name': function, 'arguments': arguments})}</tool_call>" for function, arguments, _ in steps] + [DONE]
        expected += [text for _, _, text in steps] + [""]
    following = {f"<step{step}>": output for step, output in enumerate(outputs)} | {ENDLESS: ENDLESS}

    visible = [*range(33, 127), *range(161, 173), *range(174, 256)]
    alphabet = [chr(byte) for byte in visible] + [chr(256 + index) for index in range(256 - len(visible))]
    # Pairs of letters and spaces make the prompts short enough for a quick check, and keep all their information.
    merges = list(itertools.product(string.ascii_lowercase + chr(256 + ord(" ")), repeat=2))
    vocabulary = {text: index for index, text in enumerate(alphabet + ["".join(pair) for pair in merges])}
    words = dict.fromkeys(["<|im_end|>", "<|im_start|>", *following, *outputs])
    ids = {word: len(vocabulary) + index for index, word in enumerate(words)}
    size, end = (len(vocabulary) + len(ids) + 31) // 32 * 32, ids["<|im_end|>"]

    # Column 0 stands for all tokens that end the answer, and each other column for one token with a successor.
    columns = {ids[word]: column for column, word in enumerate(following, 1)}
    embedding, head = [0.0] * (size * WIDTH), [0.0] * (size * WIDTH)
    for token in range(size):
        embedding[token * WIDTH + columns.get(token, 0)] = 1
    for column, successor in enumerate([end, *(ids[word] for word in following.values())]):
        head[successor * WIDTH + column] = 20
    tensors = {"model.embed_tokens": embedding, "lm_head": head}
    tensors |= {f"model.{name}": [1.0] * WIDTH for name in ["norm", "layers.0.input_layernorm", "layers.0.post_attention_layernorm"]}
    projections = ["self_attn.q", "self_attn.k", "self_attn.v", "self_attn.o", "mlp.gate", "mlp.up", "mlp.down"]
    tensors |= {f"model.layers.0.{name}_proj": [0.0] * WIDTH**2 for name in projections}
    header, data = {}, b""
    for name, values in tensors.items():
        shape = [WIDTH] if len(values) == WIDTH else [len(values) // WIDTH, WIDTH]
        header[f"{name}.weight"] = {"dtype": "F32", "shape": shape, "data_offsets": [len(data), len(data) + 4 * len(values)]}
        data += array.array("f", values).tobytes()
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    folder.mkdir()
    (folder / "model.safetensors").write_bytes(struct.pack("<Q", len(text)) + text + data)

    bytes_only = {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": False, "use_regex": False}
    flags = dict.fromkeys(["single_word", "lstrip", "rstrip", "normalized"], False)
    files = {
        "config.json": {
            "model_type": "llama",
            "vocab_size": size,
            "hidden_size": WIDTH,
            "intermediate_size": WIDTH,
            "num_hidden_layers": 1,
            "num_attention_heads": 1,
            "max_position_embeddings": context,
            "tie_word_embeddings": False,
            "eos_token_id": end,
        },
        "tokenizer.json": {
            "version": "1.0",
            "pre_tokenizer": bytes_only,
            "decoder": bytes_only,
            "model": {"type": "BPE", "vocab": vocabulary, "merges": merges},
            "added_tokens": [{"id": index, "content": word, "special": word.startswith("<|"), **flags} for word, index in ids.items()],
        },
        "tokenizer_config.json": {
            "eos_token": "<|im_end|>",
            "chat_template": TEMPLATE.replace("STARTS", json.dumps(starts)).replace("EXPECTED", json.dumps(expected)),
        },
    }
    for name, contents in files.items():
        (folder / name).write_text(json.dumps(contents))


def write_project(folder: Path) -> None:
    """Writes the files that the scripts read: a text, and an image with one pixel."""
    chunks = [b"IHDR" + struct.pack(">2I5B", 1, 1, 8, 0, 0, 0, 0), b"IDAT" + zlib.compress(b"\0\0"), b"IEND"]
    framed = [struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks]
    folder.mkdir()
    (folder / "dot.png").write_bytes(b"\x89PNG\r\n\x1a\n" + b"".join(framed))
    (folder / "note.txt").write_text("from the shell\n")


def serve_mcp(tool: str) -> None:
    """Offers one tool as an MCP server on standard input and output."""
    schema = {"type": "object", "properties": {"topic": {"type": "string"}}}
    for line in sys.stdin:
        request = json.loads(line)
        reply: dict[str, Any]
        if request["method"] == "initialize":
            version = request["params"]["protocolVersion"]
            reply = {"result": {"protocolVersion": version, "capabilities": {"tools": {}}, "serverInfo": {"name": "wiki", "version": "1"}}}
        elif request["method"] == "tools/list":
            reply = {"result": {"tools": [{"name": tool, "inputSchema": schema, "annotations": {"readOnlyHint": True}}]}}
        elif request["method"] == "tools/call":
            reply = {"result": {"content": [{"type": "text", "text": f"the wiki on {request['params']['arguments']['topic']}"}]}}
        else:
            reply = {"error": {"code": -32601, "message": "Method not found"}}
        if "id" in request:
            print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **reply}), flush=True)


def documented(language: str) -> str:
    """Returns the manual's only code block in a language."""
    [block] = re.findall(rf"^```{language}\n(.*?)^```", MANUAL.read_text(), re.MULTILINE | re.DOTALL)
    return str(block)


def run_agent(name: str, home: Path) -> subprocess.CompletedProcess[str]:
    """Runs an agent's script with the documented configuration, an MCP server, and permission for the script's tools."""
    mcp_arguments, task = [str(Path(__file__).resolve()), "--mcp"], f"Script: {name}"
    if name == "Codex CLI":
        (home / ".codex").mkdir()
        (home / ".codex/config.toml").write_text(documented("toml"))
        settings = {
            "mcp_servers.wiki.command": sys.executable,
            "mcp_servers.wiki.args": [*mcp_arguments, "find"],
            "mcp_servers.wiki.required": True,
            "model_providers.matrixai.stream_idle_timeout_ms": CODEX_IDLE_S * 1000,
            "model_providers.matrixai.stream_max_retries": 0,
        }
        command = [str(PACKAGES / "codex_cli_bin/bin/codex"), "exec", "--skip-git-repo-check"]
        command += [f"--config={key}={json.dumps(value)}" for key, value in settings.items()] + [task]
    else:
        servers = {"mcpServers": {"wiki": {"command": sys.executable, "args": [*mcp_arguments, MCP_TOOL]}}}
        command = ["sh", "-c", documented("sh") + 'exec "$@"', "sh", str(PACKAGES / "claude_agent_sdk/_bundled/claude"), "--print", task]
        command += ["--allowedTools", "Bash,Read,Agent,mcp__wiki", "--mcp-config", json.dumps(servers)]
    environment = {"PATH": "/usr/bin:/bin", "HOME": str(home), "MATRIXAI_API_KEY": KEY}
    return subprocess.run(
        command, cwd=home / "project", env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=AGENT_S_MAX, check=False
    )


def occupy(address: str) -> http.client.HTTPConnection:
    """Starts answers that never end, so that later requests wait until the returned connection is closed."""
    connection = http.client.HTTPConnection(address)
    body = {"model": MODEL, "prompt": ENDLESS, "n": 16, "max_tokens": 100_000, "stream": True}
    connection.request("POST", "/v1/completions", json.dumps(body), {"authorization": f"Bearer {KEY}"})
    # The headers confirm that the engine has the request. The stream has no events, because a special token has no text.
    if connection.getresponse().status != 200:
        sys.exit("The server has refused the request that should occupy it.")
    return connection


def report(name: str, run: subprocess.CompletedProcess[str], exchanges: list[Exchange]) -> list[str]:
    """Prints an agent's figures, and returns its problems."""
    own = [exchange for exchange in exchanges if exchange.route == ROUTES[name]]
    if run.returncode != 0 or run.stdout.strip() != DONE:
        return [f"{name} ended with status {run.returncode} and this output:\n{run.stdout}{run.stderr[-3000:]}"]
    cached, total = own[1].cached_and_total()
    percent = 100 * cached / total
    print(f"{name}: {len(own)} requests, a wait of {own[0].seconds:.0f} s, and {cached} of {total} tokens ({percent:.1f} %) cached in the second turn")
    problems = []
    if own[0].seconds < WAIT_S:
        problems.append(f"The first request of {name} did not wait for {WAIT_S} s.")
    if percent < CACHED_PERCENT_MIN:
        problems.append(f"Less than {CACHED_PERCENT_MIN} % of the second prompt of {name} came from the cache.")
    return problems


def check(program: str, home: Path) -> list[str]:
    """Runs both agents at the same time, and returns the problems."""
    [context] = re.findall(r"^model_context_window = (\d+)$", documented("toml"), re.MULTILINE)
    write_model(home / "model", int(context))
    write_project(home / "project")
    command = [program, "serve", "--here", "--model", str(home / "model"), "--name", MODEL, "--context", context, "--batch", "1", "--device", "cpu"]
    command += ["--listen", "127.0.0.1:0", "--output", "json"]
    with subprocess.Popen(command, env={"HOME": str(home), "MATRIXAI_API_KEY": KEY}, stdout=subprocess.PIPE, text=True) as server:
        try:
            addresses = (re.search(r'"address": ?"(.*?)"', line) for line in server.stdout or [])
            address = next((match[1] for match in addresses if match), None)
            if address is None:
                return ["The server did not start."]
            proxy, occupier = Proxy(address), occupy(address)
            threading.Thread(target=proxy.serve_forever, daemon=True).start()
            with ThreadPoolExecutor() as pool:
                runs = {name: pool.submit(run_agent, name, home) for name in ROUTES}
                for name, run in runs.items():
                    while not run.done() and not proxy.contacted[ROUTES[name]].wait(1):
                        pass
                # This is the long wait that the agents have to endure.
                time.sleep(WAIT_S)
                occupier.close()
        finally:
            server.kill()
    # An agent may recover from a refusal by sending another request, which costs it the prefix cache.
    problems = [f"{one.route} answered with status {one.status}: {''.join(one.lines)}" for one in proxy.exchanges if one.status != 200]
    return problems + [problem for name, run in runs.items() for problem in report(name, run.result(), proxy.exchanges)]


def main() -> None:
    if sys.argv[1] == "--mcp":
        return serve_mcp(sys.argv[2])
    routes = Path("/proc/net/route").read_text().splitlines()[1:]
    if routes:
        sys.exit("The agents must not reach a network. Start this check with .ci/agents.")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        problems = check(sys.argv[1], Path(home))
    if problems:
        sys.exit("\n".join(f"FAILED: {problem}" for problem in problems))


if __name__ == "__main__":
    main()
