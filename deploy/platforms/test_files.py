"""The Windows client's files: uploads, downloads of names that Windows cannot hold, volumes, text and the Hub's cache."""

import hashlib
import json
import os
import re
import runpy
import threading
from collections.abc import Iterator, Mapping
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from network import Network, until
from programs import Program

# Each of these names is a device, a stream, an alias or invalid on Windows, or another spelling of its neighbour.
HOSTILE = ["CON", "nul.txt", "COM¹", "a", "a:b", "a.", "a ", 'q<>"|?*', "PROGRA~1", "name", "Name", "d/x", "D/y", "e./z"]
# A job's outputs may not have such names, but a volume's files may.
HOSTILE_IN_VOLUMES = [*HOSTILE, "..\\x", "C:\\x", "tab\there"]
PROJECT = {
    "run.sh": b"#!/bin/sh\necho ran\n",
    "data/deep/zürich.csv": b"a,b\r\n1,2\r\n",
    "data/large.bin": bytes(range(256)) * 20_000,
    "Zero": b"",
}
CHATS = "".join(json.dumps({"prompt": f"{number} and one?", "completion": str(number + 1)}) + "\n" for number in range(24))
TINY = ["train", "--here", "--threads=1", "--layers=1", "--width=32", "--vocabulary=257", "--sequence=96", "--steps=2"]
SDK = Path(__file__).resolve().parents[2] / "sdk/python"
COMMIT = "0123456789" * 4


def write(root: Path, files: Mapping[str, bytes]) -> Path:
    for name, contents in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(contents)
    return root


def read(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def named_by_contents(names: list[str]) -> dict[str, bytes]:
    return {name: name.encode() for name in names}


def assert_complete_and_valid(root: Path, names: list[str]) -> None:
    """Wine stores more names than Windows does, so the names are checked here too."""
    files = read(root)
    assert sorted(files.values()) == sorted(name.encode() for name in names)
    assert len({path.upper() for path in files}) == len(files) and files["a"] == b"a"
    invalid = re.compile(r'[<>:"\\|?*\x00-\x1f]|[. ]$|^(CON|NUL|COM¹|PROGRA~1)(\.|$)', re.IGNORECASE)
    assert not [part for path in files for part in path.split("/") if invalid.search(part)]


def succeed(network: Network, program: Program, *args: str, cwd: Path | None = None) -> tuple[str, str]:
    """Returns the standard output and the standard error of one of the buyer's commands."""
    done = program.attempt(*network.options("buyer", program), *args, cwd=cwd or program.home)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode(), done.stderr.decode()


@pytest.fixture
def lab(network: Network) -> Network:
    """A network in which the buyer owns a Linux machine that runs programs."""
    network.add_worker("buyer", None, "--programs=renters")
    until("the machine is online", lambda: [row["status"] != "offline" for row in network.market()] == [True])
    return network


def busybox_image(path: Path) -> str:
    """Writes a container image, or skips the test if containers cannot run here."""
    runpy.run_path(str(SDK / "tests/images.py"))["busybox_image"](path)
    return path.name


def test_a_project_arrives_with_slashes_and_executable_scripts(lab: Network, windows: Program) -> None:
    secrets = {"mine": lab.key("buyer").read_bytes(), "SHA256SUMS": b"ab" * 32}
    sent = PROJECT | secrets | {"crlf.sh": b"#!/bin/sh\r\n", ".gitignore": b"*.log\r\n"}
    project = write(windows.home / "project", sent | {"data/old.log": b""})
    write(windows.home, {"other/deep/input": b"input"})
    (project / "empty").mkdir()
    options = [f"--image={windows.path(windows.home / busybox_image(windows.home / 'box.tar'))}", "--input=..\\other"]
    script = "./run.sh; find . -type d -empty; test -x Zero || cp -r . /tmp/copy; mkdir out; mv /tmp/copy out; rm out/copy/.git*"
    stdout, stderr = succeed(lab, windows, "run", *options, "--keep=out\\copy", "--", "sh", "-c", script, cwd=project)
    assert stdout.split() == ["ran", "./empty"]
    del sent["mine"], sent[".gitignore"]
    assert read(project / "out/copy") == sent | {"other/deep/input": b"input"}
    assert "crlf.sh has Windows line endings" in stderr and "run.sh has" not in stderr
    assert "not sent: mine (a key)" in stderr


def test_fetched_outputs_with_hostile_names_are_all_kept(lab: Network, windows: Program) -> None:
    script = 'mkdir -p out/d out/D out/e.; for name; do printf %s "$name" > "out/$name"; done; ln -s a out/link'
    job = lab.run("buyer", "run", "--detach", "--keep=out", "--", "sh", "-c", script, "sh", *HOSTILE)["job"]
    lab.run("buyer", "job", "watch", job)
    own = write(windows.home / "fetched/out", {"NAME": b"NAME"})
    for _ in range(2):
        _, stderr = succeed(lab, windows, "job", "fetch", job, "--to=fetched")
        assert_complete_and_valid(own, [*HOSTILE, "NAME"])
        assert (own / "NAME").read_bytes() == b"NAME"
        assert '"out/a:b" is saved as "out/a_b-' in stderr and "out/link (it is a symbolic link" in stderr


def test_an_encrypted_jobs_files_are_uploaded_and_downloaded(lab: Network, windows: Program) -> None:
    # The large file has two parts.
    large = os.urandom(17_000_000)
    project = write(windows.home / "project", {"large.bin": large})
    script = "mkdir out; cp large.bin out; printf small > out/a:b; echo done"
    options = ["--trust=self", "--name=secret", "--input=large.bin", "--keep=out"]
    stdout, _ = succeed(lab, windows, "run", *options, "--", "sh", "-c", script, cwd=project)
    assert stdout.startswith("done\n")
    assert "The job is encrypted" in succeed(lab, windows, "job", "status", "secret")[0]
    succeed(lab, windows, "fetch", "secret", "--to=fetched")
    files = read(windows.home / "fetched/out")
    is_intact = files.pop("large.bin") == large
    assert is_intact and [(name[:4], data) for name, data in files.items()] == [("a_b-", b"small")]


def test_run_adds_no_program_to_the_current_directory(lab: Network, windows: Program) -> None:
    (project := windows.home / "project").mkdir()
    command = ["run", f"--image={busybox_image(project / 'box.tar')}", "--", "sh", "-c", "echo 1 | tee git.bat result"]
    done = windows.attempt(*lab.options("buyer", windows), *command, cwd=project)
    assert "git.bat (Windows could run it" in done.stderr.decode()
    assert (project / "result").exists() and not (project / "git.bat").exists()


def test_a_volume_gets_the_same_manifest_from_windows_as_from_linux(network: Network, linux: Program, windows: Program) -> None:
    project = write(windows.home / "project", PROJECT)
    (project / "empty").mkdir()
    for path in project.rglob("*"):
        path.chmod(0o755 if path.is_dir() or path.name == "run.sh" else 0o644)
        os.utime(path, ns=(0, 1_700_000_000_123_456_700))
    network.run("buyer", "volume", "create", "home")
    manifests: list[object] = []
    for program, source, destination in [(linux, str(project), "/a/b"), (windows, ".\\project", "\\a\\b")]:
        update = network.run("buyer", "volume", "put", "home", source, destination, "--delete", program=program)
        seen = linux.home / f"seen-{len(manifests)}"
        network.run("buyer", "volume", "get", "home", "-o", str(seen))
        statuses = {path.relative_to(seen): (path.stat().st_mode, path.is_file() and path.stat().st_mtime_ns) for path in seen.rglob("*")}
        manifests.append((network.run("buyer", "volume", "list", "home"), statuses, read(seen)))
    assert manifests[0] == manifests[1]
    assert update["uploaded_bytes"] < 1_000, "the volume has all the parts already"

    network.run("buyer", "volume", "put", "home", "project\\run.sh", "/", program=windows)
    network.run("buyer", "volume", "get", "home", "-o", "copy", program=windows)
    copy = windows.home / "copy"
    assert read(copy) == {f"a/b/{name}": data for name, data in PROJECT.items()} | {"run.sh": PROJECT["run.sh"]}
    assert (copy / "a/b/empty").is_dir() and (copy / "run.sh").stat().st_mtime_ns == 1_700_000_000_123_456_700


def test_a_volume_with_hostile_names_stays_inside_its_directory(network: Network, linux: Program, windows: Program) -> None:
    source = write(linux.home / "source", named_by_contents(HOSTILE_IN_VOLUMES))
    (source / "link").symlink_to("..")
    network.run("buyer", "volume", "create", "home")
    network.run("buyer", "volume", "put", "home", "source")
    _, stderr = succeed(network, windows, "volume", "get", "home", "-o", "outer\\inner")
    assert_complete_and_valid(windows.home / "outer/inner", HOSTILE_IN_VOLUMES)
    assert os.listdir(windows.home / "outer") == ["inner"]
    assert '"CON" is saved as "CON-' in stderr and "link (it is a symbolic link" in stderr


def test_a_listing_with_hostile_names_is_downloaded_completely(network: Network, linux: Program, windows: Program) -> None:
    write(linux.home / "source", named_by_contents(HOSTILE))
    terms = ["--name=aux", "--price=0", "--licence=MIT"]
    reference = network.run("buyer", "catalog", "publish", "data", "source", *terms)["reference"]
    _, stderr = succeed(network, windows, "catalog", "download", reference)
    (directory,) = windows.home.glob("aux-*")
    assert_complete_and_valid(directory, HOSTILE)
    assert '"aux/CON" is saved as' in stderr


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_text_files_of_windows_programs_are_understood(lab: Network, linux: Program, windows: Program, encoding: str) -> None:
    texts = {
        "saved.key": lab.key("buyer").read_text(),
        "lines.txt": "one\nzürich\n",
        "job.toml": 'name = "saved"\ncommand = ["sh", "-c", """\necho a\necho b\n"""]\n',
        "chats.jsonl": CHATS,
    }
    write(windows.home, {name: text.replace("\n", "\r\n").encode(encoding) for name, text in texts.items()})
    options = [f"--cluster={lab.address}", "--key=saved.key"]
    lines = windows.text(*options, "run", "--each-line=lines.txt", "--", "printf", "<%s>", "{line}")
    assert re.findall("<(.*?)>", lines, re.DOTALL) == ["one", "zürich"]
    windows.text(*options, "job", "submit", "--wait", "job.toml")
    assert succeed(lab, linux, "job", "output", "saved")[0] == "a\nb\n"
    write(linux.home, {"chats.jsonl": CHATS.encode()})
    for program in (linux, windows):
        program.json(*TINY, "--data=chats.jsonl", "--out=model")
    assert read(linux.home / "model")["model.safetensors"] == read(windows.home / "model")["model.safetensors"]


def test_a_pattern_with_backslashes_selects_the_files_that_it_does_on_linux(linux: Program, windows: Program) -> None:
    first, second = CHATS[: CHATS.index("\n", 600) + 1], CHATS[CHATS.index("\n", 600) + 1 :]
    files = {"data/a/part.jsonl": first.encode(), "data/a0/part.jsonl": second.encode(), "data/a/other.jsonl": b"{"}
    for program, pattern in [(linux, "data/*/part.jsonl"), (windows, "data\\*\\part.jsonl")]:
        write(program.home, files)
        program.json(*TINY, f"--data={pattern}", "--out=model")
    assert read(linux.home / "model")["model.safetensors"] == read(windows.home / "model")["model.safetensors"]


def test_an_adapter_is_continued_in_its_own_directory(linux: Program, windows: Program) -> None:
    """Windows cannot replace the initial adapter's file while it is mapped."""
    for program in (linux, windows):
        write(program.home, {"chats.jsonl": CHATS.encode()})
        linux.json(*TINY, "--data=chats.jsonl", "--out=base", cwd=program.home)
        for start in ("--model=base", "--adapter=adapter"):
            program.json("train", "--here", start, "--data=chats.jsonl", "--steps=2", "--out=adapter")
    adapters = [read(program.home / "adapter")["adapter_model.safetensors"] for program in (linux, windows)]
    assert adapters[0] == adapters[1]


def test_a_reward_command_runs_in_the_shell_of_windows(linux: Program, windows: Program) -> None:
    write(windows.home, {"chats.jsonl": CHATS.encode(), "my rewards.txt": b"[0, 1, 0, 1, 0, 1, 0, 0]\r\n"})
    linux.json(*TINY, "--data=chats.jsonl", "--out=base", cwd=windows.home)
    training = ["train", "--here", "--model=base", "--data=chats.jsonl", "--steps=1", "--batch=1", "--max-tokens=4"]
    linux.json(*training, '--reward=command:cat "my rewards.txt"', "--out=linux", cwd=windows.home)
    windows.json(*training, '--reward=command:type "my rewards.txt"', "--out=windows")
    adapters = [read(windows.home / name)["adapter_model.safetensors"] for name in ("linux", "windows")]
    assert adapters[0] == adapters[1]
    failed = windows.attempt(*training, "--reward=command:echo no judge>&2& exit 3", "--out=failed")
    assert failed.returncode != 0 and "no judge" in failed.stderr.decode()


@pytest.fixture
def hub() -> Iterator[tuple[str, dict[str, bytes]]]:
    """The address of a Hub with one commit, and its responses by their paths."""
    responses: dict[str, bytes] = {}

    class Handler(BaseHTTPRequestHandler):
        def do_HEAD(self) -> None:
            body = responses.get(unquote(urlsplit(self.path).path).replace(COMMIT, "main"))
            self.send_response(404 if body is None else 200)
            self.send_header("Content-Length", str(len(body or b"")))
            self.send_header("ETag", hashlib.sha256(body or b"").hexdigest())
            self.send_header("X-Repo-Commit", COMMIT)
            self.end_headers()
            self.wfile.write(body if body and self.command == "GET" else b"")

        do_GET = do_HEAD

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}", responses
        server.shutdown()


def test_the_hubs_cache_works_without_symbolic_links(hub: tuple[str, dict[str, bytes]], linux: Program, windows: Program) -> None:
    address, responses = hub
    write(linux.home, {"chats.jsonl": CHATS.encode()})
    linux.json(*TINY, "--data=chats.jsonl", "--out=base")
    responses |= {f"/lab/tiny/resolve/main/{name}": data for name, data in read(linux.home / "base").items()}
    lines = CHATS.encode().splitlines(keepends=True)
    shards = {name: b"".join(lines[at::4]) for at, name in enumerate(["a.jsonl", "A.jsonl", "nul.jsonl", "10:30.jsonl"])}
    responses |= {f"/datasets/lab/chats/resolve/main/data/{name}": data for name, data in shards.items()}
    listing = {"sha": COMMIT, "siblings": [{"rfilename": f"data/{name}", "size": len(data)} for name, data in shards.items()]}
    responses["/api/datasets/lab/chats/revision/main"] = json.dumps(listing).encode()
    # A killed download has left a partial file with the wrong bytes, which has to be truncated.
    blob = hashlib.sha256(responses["/lab/tiny/resolve/main/model.safetensors"]).hexdigest()
    model = write(windows.home / "hub/hub/models--lab--tiny", {f"blobs/{blob}.part": b"damaged"})

    def adapter(program: Program, **variables: str) -> bytes:
        arguments = ["--model=lab/tiny", "--data=hf://datasets/lab/chats/data", "--steps=4", "--out=adapter"]
        replace(program, variables={"HF_ENDPOINT": address, **variables}).json("train", "--here", *arguments)
        return (program.home / "adapter/adapter_model.safetensors").read_bytes()

    assert adapter(linux) == adapter(windows) == adapter(windows, HF_HUB_OFFLINE="1")
    weights = model / "snapshots" / COMMIT / "model.safetensors"
    assert not weights.is_symlink() and weights.samefile(model / "blobs" / blob)


@pytest.fixture
def bucket() -> Iterator[tuple[str, dict[str, bytes]]]:
    """The address of an S3 server with the bucket `lab`, and its objects by their keys. It checks no signatures."""
    objects: dict[str, bytes] = {}

    def listing() -> bytes:
        entries = [f"<Contents><Key>{key}</Key><ETag>1</ETag><Size>{len(data)}</Size></Contents>" for key, data in objects.items()]
        return f'<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{"".join(entries)}</ListBucketResult>'.encode()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            body = listing() if "list-type=2" in url.query else objects[unquote(url.path).removeprefix("/lab/")]
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}", objects
        server.shutdown()


def test_a_bucket_with_hostile_keys_gives_the_model_of_linux(bucket: tuple[str, dict[str, bytes]], linux: Program, windows: Program) -> None:
    address, objects = bucket
    lines = CHATS.encode().splitlines(keepends=True)
    objects |= {f"chats/{name}.jsonl": b"".join(lines[at::4]) for at, name in enumerate(["10:30", "A", "a", "nul"])}
    variables = {"AWS_ENDPOINT_URL": address, "AWS_ENDPOINT_URL_S3": address, "AWS_EC2_METADATA_DISABLED": "true"}
    variables |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
    variables |= {"AWS_CONFIG_FILE": "absent", "AWS_SHARED_CREDENTIALS_FILE": "absent", "NO_PROXY": "127.0.0.1"}

    def weights(program: Program, out: str) -> bytes:
        replace(program, variables=variables).json(*TINY, "--data=s3://lab/chats/", f"--out={out}")
        return (program.home / out / "model.safetensors").read_bytes()

    assert weights(linux, "model") == weights(windows, "downloaded") == weights(windows, "cached")
