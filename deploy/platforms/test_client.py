"""The subcommands of the Windows client against a Linux cluster. `test_console.py` covers terminals."""

import hashlib
import json
import os
import re
import runpy
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
from network import Network, until
from programs import DEADLINE_S, Program

REPOSITORY = Path(__file__).resolve().parents[2]
# A console in text mode would change CR LF, and would stop at Ctrl-Z.
BINARY = b"a\r\nb\n\x1a\x00\xff" + bytes(range(256))
COLOURS = {"sky": "blue", "grass": "green"}


def buyer(network: Network, windows: Program) -> Program:
    """Returns the Windows program with the buyer's cluster and key in its environment."""
    key = windows.path(network.key("buyer"))
    return replace(windows, variables={"MATRIXAI_CLUSTER": network.address, "MATRIXAI_KEY": key})


def with_own_machine(network: Network, windows: Program) -> Program:
    network.add_worker("buyer", None, "--programs=renters")
    until("the machine is online", lambda: [row["status"] != "offline" for row in network.market()] == [True])
    return buyer(network, windows)


@pytest.fixture
def client(network: Network, windows: Program) -> Program:
    """The Windows program of a buyer who owns a Linux machine that runs programs."""
    return with_own_machine(network, windows)


@contextmanager
def running(program: Program, *args: str) -> Iterator["subprocess.Popen[bytes]"]:
    """Starts a command that Ctrl-C can reach, even if the tests ignore it in a shell's background."""
    restore = lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)
    with program.start(*args, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, preexec_fn=restore) as child:
        try:
            yield child
        finally:
            child.kill()


def first_line(child: "subprocess.Popen[bytes]") -> bytes:
    assert child.stdout is not None
    return child.stdout.readline()


def press_ctrl_c(child: "subprocess.Popen[bytes]") -> int:
    """Wine turns SIGINT into the console's Ctrl-C event. Returns the exit status."""
    child.send_signal(signal.SIGINT)
    return child.wait(DEADLINE_S)


def http(url: str, body: Any = None, key: str = "none") -> bytes:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json", "Authorization": f"Bearer {key}"})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    with opener.open(request, timeout=DEADLINE_S) as response:
        return bytes(response.read())


def start_box(client: Program) -> None:
    client.text("run", "--name=box", "--detach", "--", "sleep", str(DEADLINE_S))


def train_colours(program: Program) -> str:
    chats = [json.dumps({"prompt": prompt, "completion": answer}) for prompt, answer in COLOURS.items()]
    (program.home / "chats.jsonl").write_text("\n".join(chats))
    size = ["--layers=2", "--width=32", "--vocabulary=257", "--sequence=96", "--steps=200", "--batch=2"]
    out = program.path(program.home / "colours")
    return program.text("train", "--here", "--threads=1", "--data=chats.jsonl", f"--out={out}", *size)


def ask(base_url: str, prompt: str, key: str = "none") -> str:
    request = {"model": "colours", "temperature": 0, "messages": [{"role": "user", "content": prompt}]}
    return str(json.loads(http(f"{base_url}/chat/completions", request, key))["choices"][0]["message"]["content"])


def test_commands_of_the_coordinator_are_refused(windows: Program) -> None:
    for command in (["coordinator", "--data=data"], ["up"]):
        done = windows.attempt(*command)
        assert (done.returncode, b"has no coordinator" in done.stderr) == (2, True), done.stderr
    assert not (windows.home / "data").exists()


def test_login_stores_a_context_that_a_worker_uses(linux: Program, windows: Program) -> None:
    options = ["--new-cluster=1", "--grpc=127.0.0.1:0", "--web=127.0.0.1:0", "--data=first"]
    with running(linux, "coordinator", *options) as coordinator:
        assert first_line(coordinator)
        line = linux.json("cluster", "init", "--data=first", "--test", "--key=operator.key")["login"]
        # cmd.exe passes the quotation marks of the printed line on.
        windows.text("login", f"'{line}'", "--name=lab")
        assert (windows.home / "config/matrixai/contexts/lab/account.key").is_file()
        account = windows.json("account", "show")["id"]
        with running(windows, "worker", "--data=machine", "--cores=1") as worker:
            machine = json.loads(first_line(worker))["machine"]
            owners = lambda: {row["id"]: row["owner"] for row in windows.json("market", "list", "--all")}
            until("the machine has enrolled", owners)
            assert owners() == {machine: account}
            assert press_ctrl_c(worker) == 0


def test_a_detached_worker_comes_online(network: Network, windows: Program) -> None:
    network.add_worker("owner", windows, "--detached")
    until("the machine is online", lambda: [row["status"] != "offline" for row in network.market()] == [True])


def test_run_carries_bytes_and_the_exit_status(client: Program) -> None:
    done = client.attempt("run", "--", "sh", "-c", "cat; echo 'zürich' >&2; exit 3", stdin=BINARY)
    assert (done.returncode, done.stdout) == (3, BINARY)
    assert "zürich\n".encode() in done.stderr

    # This input is too large for the job's bundle, so it is streamed from a temporary file.
    large = os.urandom(5 << 20)
    assert client.text("run", "--", "sha256sum", stdin=large).split()[0] == hashlib.sha256(large).hexdigest()

    # These handles come from Windows, and not from Linux.
    (client.home / "in.bin").write_bytes(BINARY)
    for source, count in (("in.bin", len(BINARY)), ("NUL", 0)):
        (client.home / "line.bat").write_text(f'@"{client.path(Path(client.command[-1]))}" run -- wc -c < {source}\r\n')
        assert replace(client, command=["wine", "cmd"]).text("/c", "line.bat").split() == [str(count)]


def test_ctrl_c_leaves_a_job_running_and_its_files_can_be_fetched(client: Program) -> None:
    script = "echo started; until [ -e go ]; do sleep 0.1; done; echo kept > out.txt"
    with running(client, "run", "--name=box", "--keep=out.txt", "--", "sh", "-c", script) as run:
        assert first_line(run) == b"started\n"
        assert press_ctrl_c(run) == 130
    client.attempt("ssh", "box", "--", "touch go")
    client.text("logs", "--follow", "box")
    client.text("fetch", "box", "--to", client.path(client.home / "my results"))
    assert [path.read_text() for path in (client.home / "my results").rglob("out.txt")] == ["kept\n"]


def test_ssh_carries_bytes_and_ends_when_its_reader_does(client: Program) -> None:
    start_box(client)
    data = BINARY + os.urandom(1 << 20)
    done = client.attempt("ssh", "box", "--", "cat; exit 7", stdin=data)
    assert (done.returncode, done.stdout == data) == (7, True), done.stderr
    with running(client, "ssh", "box", "--", "yes") as ssh:
        assert first_line(ssh) == b"y\n" and ssh.stdout is not None
        ssh.stdout.close()
        assert ssh.wait(DEADLINE_S) == 0


def test_openssh_connects_through_the_installed_block(client: Program) -> None:
    """OpenSSH for Linux stands in for that of Windows, so only the block's own paths are translated."""
    start_box(client)
    # Wine replaces an inherited USERPROFILE.
    script = f'@set "USERPROFILE=%CD%"\r\n@"{client.path(Path(client.command[-1]))}" ssh --install-config box\r\n'
    (client.home / "install.bat").write_text(script)
    replace(client, command=["wine", "cmd"]).text("/c", "install.bat")
    assert (client.home / ".ssh/config").read_text() == "Include ~/.ssh/matrixai/*.conf\n"
    block = (client.home / ".ssh/matrixai/box.conf").read_text()
    assert "\\" not in block and "/bin/echo" not in block and "/dev/null" not in block
    block = re.sub(r'(UserKnownHostsFile "?)Z:', r"\1", block.replace("ProxyCommand ", "ProxyCommand wine "))
    (client.home / "translated").write_text(block)
    openssh = replace(client, command=["ssh", "-F", "translated"])
    assert openssh.text("box", "echo reached") == "reached\n"

    (known_hosts,) = (client.home / "state/matrixai/known_hosts").iterdir()
    known_hosts.write_text("")
    assert b"Host key verification failed" in openssh.attempt("box", "true").stderr


def test_the_block_of_a_job_that_is_named_like_a_device_gets_a_file(client: Program) -> None:
    client.text("run", "--name=aux", "--detach", "--", "sleep", str(DEADLINE_S))
    script = f'@set "USERPROFILE=%CD%"\r\n@"{client.path(Path(client.command[-1]))}" ssh --install-config aux\r\n'
    (client.home / "install.bat").write_text(script)
    replace(client, command=["wine", "cmd"]).text("/c", "install.bat")
    (block,) = (client.home / ".ssh/matrixai").glob("aux-*.conf")
    assert "Host aux\n" in block.read_text()


def test_a_rented_workspace_forwards_a_port(network: Network, windows: Program) -> None:
    image = runpy.run_path(str(REPOSITORY / "sdk/python/tests/images.py"))["busybox_image"](windows.home / "box.tar")
    network.offer({"seller": network.add_worker("seller", None, "--programs=renters")})
    client = buyer(network, windows)
    # The image's `bash` is only an imitation, so the workspace gets another shell.
    rent = ["rent", "--image", client.path(image), "--name=box", "--budget=5", "--yes", "--detach", "--secret=SHELL"]
    client.text(*rent, env=client.environment() | {"SHELL": "/bin/sh"})
    client.text("ssh", "box", "--", "echo page > index.html; httpd -p 8000 < /dev/null > /dev/null 2>&1")
    with running(client, "--output=json", "port", "box", "0:8000") as port:
        address = json.loads(first_line(port))["ports"][0]["local"]
        assert http(f"http://{address}/") == b"page\n"
        assert press_ctrl_c(port) == 0


def test_a_model_is_trained_and_served_here_with_valid_suggestions(windows: Program) -> None:
    model = windows.path(windows.home / "colours")
    assert f'matrixai serve --here --model "{model}"' in train_colours(windows)
    with running(windows, "--output=json", "serve", "--here", "--model", model, "--listen=127.0.0.1:0") as server:
        assert ask(json.loads(first_line(server))["base_url"], "sky") == "blue"
        assert press_ctrl_c(server) == 0


def test_a_model_answers_on_linux_machines(network: Network, linux: Program, windows: Program) -> None:
    train_colours(linux)
    network.offer({account: network.add_worker(account) for account in ("first", "second", "third")})
    client, model = buyer(network, windows), windows.path(linux.home / "colours")
    (client.home / "prompts.txt").write_bytes(b"sky\r\ngrass\r\n")
    prompts = client.path(client.home / "prompts.txt")
    client.text("infer", "--model", model, "--input", prompts, "--out=answers", "--budget=5", "--yes")
    rows = [json.loads(line) for line in (client.home / "answers/output.jsonl").read_text().splitlines()]
    assert [row["response"]["body"]["choices"][0]["message"]["content"] for row in rows] == ["blue", "green"]
    client.text("proof", "verify", "--all", "answers")
    linux.text("proof", "verify", "--all", f"--model={linux.home / 'colours'}", str(client.home / "answers"))

    with running(client, "--output=json", "serve", "--model", model, "--budget=5", "--yes", "--listen=127.0.0.1:0") as server:
        assert ask(json.loads(first_line(server))["base_url"], "grass") == "green"
        assert press_ctrl_c(server) == 0


def test_an_encrypted_fine_tune_gives_the_adapter_of_linux(network: Network, linux: Program, windows: Program) -> None:
    train_colours(linux)
    chats = [json.dumps({"prompt": f"{number} and one?", "completion": str(number + 1)}) for number in range(48)]
    (linux.home / "chats.jsonl").write_text("\n".join(chats))
    network.offer({account: network.add_worker(account) for account in ("first", "second")})
    owners = ",".join(network.run(account, "account", "show")["id"] for account in ("first", "second"))

    def training(program: Program) -> list[str]:
        files = [f"--model={program.path(linux.home / 'colours')}", f"--data={program.path(linux.home / 'chats.jsonl')}"]
        return ["train", *files, "--steps=6", "--batch=6", "--seed=1", "--sync=step", "--out=adapter"]

    linux.text(*training(linux), "--here")
    buyer(network, windows).text(*training(windows), f"--trust={owners}", "--machines=2", "--budget=20", "--yes")
    adapters = [(program.home / "adapter/adapter_model.safetensors").read_bytes() for program in (linux, windows)]
    assert adapters[0] == adapters[1] and (windows.home / "adapter/proof/mask.key").is_file()
    windows.text("proof", "verify", "--all", "adapter")


def test_a_running_gateway_obeys_its_commands(linux: Program, windows: Program) -> None:
    train_colours(linux)
    gateway = replace(windows, variables={"MATRIXAI_GATEWAY_DATA": windows.path(windows.home / "gateway")})
    gateway.text("gateway", "add", "--here", "--model", windows.path(linux.home / "colours"))
    with running(gateway, "--output=json", "gateway", "--listen=127.0.0.1:0") as server:
        base_url = json.loads(first_line(server))["base_url"]
        key = gateway.text("gateway", "key", "add", "guest").strip()
        assert ask(base_url, "sky", key) == "blue"
        assert gateway.attempt("gateway", "--listen=127.0.0.1:0").returncode != 0, "the directory is locked"
        gateway.text("gateway", "key", "revoke", "guest")
        with pytest.raises(HTTPError, match="401"):
            ask(base_url, "sky", key)
        assert press_ctrl_c(server) == 0


def test_a_parquet_file_is_decoded_by_a_child_process(linux: Program, windows: Program) -> None:
    data = REPOSITORY / "cli/texts/tests/data/chats.parquet"
    size = ["--layers=1", "--width=32", "--vocabulary=257", "--sequence=96", "--steps=2", "--batch=2"]
    for program in (linux, windows):
        program.text("train", "--here", "--threads=1", "--data", program.path(data), "--out=model", *size)
    assert (windows.home / "model/model.safetensors").read_bytes() == (linux.home / "model/model.safetensors").read_bytes()


def test_open_serves_the_pages_until_ctrl_c(network: Network, windows: Program) -> None:
    with running(buyer(network, windows), "--output=json", "open", "--no-browser", "--port=0") as pages:
        assert b"MatrixAI" in http(json.loads(first_line(pages))["address"])
        assert press_ctrl_c(pages) == 0
