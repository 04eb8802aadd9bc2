"""Single sign-on through the portal, with a real identity provider and a real browser.

Glewlwyd cannot issue a token for a wrong audience, so `cli/tests/portal/sign_on.rs` tests that with a mock provider.
"""

import json
import os
import queue
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect
from standardwebhooks import Webhook, WebhookVerificationError

from identity_provider import CLIENT_ID, CLIENT_SECRET, IdentityProvider, is_installed, reserve_port
from network import DEADLINE_S, Computer
from visitor import Visitor

Visit = Callable[..., Visitor]


class Laboratory:
    """A closed network with one coordinator, the teams `vision` and `speech`, a provider and a portal."""

    def __init__(self, home: Path, children: ExitStack) -> None:
        self.home, self.children = home, children
        self.operator = operator = self.computer("operator")
        _, node = operator.serve("coordinator", "--data=data", "--grpc=127.0.0.1:0", "--web=127.0.0.1:0")
        self.cluster, self.web = node["grpc"], f"http://{node['web']}"
        operator.env["MATRIXAI_CLUSTER"] = self.cluster
        admin, address = operator.run("account", "key")["key"], f"{node['node_key']}@{node['grpc']}@{node['web']}"
        operator.run("cluster", "init", "--test", "--no-measuring", "--admin", admin, "--node", address)
        listen = f"127.0.0.1:{reserve_port(children)}"
        self.provider = IdentityProvider(home / "provider", children, f"http://{listen}/callback")
        (operator.folder / "secret").touch(0o600)
        (operator.folder / "secret").write_text(CLIENT_SECRET)
        settings = f"""
            listen = "{listen}"
            data = "portal"
            notifications = {{ allowed_networks = ["127.0.0.1"], poll_interval = "0.1s" }}
            [sso]
            issuer = "{self.provider.issuer}"
            client_id = "{CLIENT_ID}"
            client_secret_file = "secret"
            scopes = []
            page_origins = ["{self.web}"]
        """
        for team, role in (("vision", "submit"), ("speech", "read")):
            operator.run("account", "new", f"--key={team}.key")
            operator.run("access", "add", "portal", "--role=admin", f"--out={team}-portal.key", f"--key={team}.key")
            settings += f'[[teams]]\nname = "{team}"\ngroup = "{team}"\nrole = "{role}"\n'
            settings += f'key_file = "{team}-portal.key"\n'
        (operator.folder / "portal.toml").write_text(settings)
        operator.run("admin", "membership", "required")
        operator.run("admin", "portal", operator.serve("portal", "serve", "--config=portal.toml")[1]["url"])

    def computer(self, name: str) -> Computer:
        computer = Computer(os.path.abspath(os.environ["MATRIXAI_BIN"]), self.home / name, "", self.children)
        del computer.env["MATRIXAI_CLUSTER"]
        return computer

    def person(self, username: str, *groups: str) -> Computer:
        self.provider.add_user(username, f"{username.title()} <b>Lee</b>", list(groups))
        return self.computer(username)

    def login(self, visit: Visit, computer: Computer, *options: str) -> Any:
        """Runs `login --sso` for the computer's owner, follows its link in the browser, and returns its JSON."""
        command = [computer.program, "--output=json", "login", "--sso", *options]
        # The program `true` stands in for the desktop's opener, because the test steers the browser itself.
        env, pipe = computer.env | {"BROWSER": "true"}, subprocess.PIPE
        with subprocess.Popen(command, cwd=computer.folder, env=env, stdin=pipe, stdout=pipe, stderr=pipe) as login:
            try:
                assert login.stderr is not None
                link = next(line for line in login.stderr if line.startswith(b"  http"))
                page = visit(link.decode().strip()).page
                self.provider.sign_on(page, computer.folder.name)
                code = page.locator("#code").inner_text() if "--no-browser" in options else ""
                return json.loads(login.communicate(code.encode(), timeout=DEADLINE_S)[0])
            finally:
                login.kill()


@pytest.fixture(scope="module")
def lab() -> Iterator[Laboratory]:
    if not is_installed():
        pytest.skip("Glewlwyd is not installed")
    with tempfile.TemporaryDirectory() as home, ExitStack() as children:
        yield Laboratory(Path(home), children)


@pytest.fixture
def webhook() -> Iterator[tuple[str, queue.Queue[tuple[bytes, dict[str, str]]]]]:
    """Yields the URL of a receiver, and the bodies and headers of its requests."""
    received: queue.Queue[tuple[bytes, dict[str, str]]] = queue.Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.put((self.rfile.read(int(self.headers["content-length"])), dict(self.headers)))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}", received
        server.shutdown()


def test_a_person_signs_on_runs_a_job_and_gets_a_signed_webhook(
    lab: Laboratory, visit: Visit, webhook: tuple[str, queue.Queue[tuple[bytes, dict[str, str]]]]
) -> None:
    ann, (url, received) = lab.person("ann", "library", "vision"), webhook
    signed_on = lab.login(visit, ann, lab.cluster)
    assert (signed_on["person"], signed_on["team"], signed_on["role"]) == ("Ann <b>Lee</b>", "vision", "submit")
    secret = ann.run("notify", "add", "--webhook", url)["secret"]
    job = ann.shell(ann.program, "run", "--no-folder", "--detach", "--held", "--", "true").strip()
    ann.run("stop", job)
    body, headers = received.get(timeout=DEADLINE_S)
    event = Webhook(secret).verify(body, headers)
    assert (event["type"], event["data"]["job"], event["data"]["member"]) == ("job.ended", job, signed_on["member"])
    with pytest.raises(WebhookVerificationError):
        Webhook(secret).verify(body.replace(b"job.ended", b"job.begun"), headers)


def test_a_rotated_signing_key_works_at_once_and_an_expired_token_never(lab: Laboratory, visit: Visit) -> None:
    bob = lab.person("bob", "speech")
    first = lab.login(visit, bob, lab.cluster, "--no-browser")
    lab.provider.rotate_key()
    second = lab.login(visit, bob)
    assert second["member"] == first["member"] and second["expires_ms"] > first["expires_ms"]
    # The provider's tokens last ten minutes, so a clock that is two hours late makes it issue expired ones.
    lab.provider.restart(clock_offset="-2h")
    try:
        error = lab.login(visit, bob)["error"]
    finally:
        lab.provider.restart()
    assert error["code"] == "invalid_token" and "has expired" in error["text"]


def test_the_pages_sign_on_and_explain_a_refusal(lab: Laboratory, visit: Visit) -> None:
    def sign_on(username: str) -> Visitor:
        visitor = visit(f"{lab.web}/sign-in")
        visitor.press("Sign in with single sign-on")
        lab.provider.sign_on(visitor.page, username)
        return visitor

    lab.person("cleo", "vision", "speech")
    cleo = sign_on("cleo")
    dialog = cleo.page.get_by_role("dialog", name="Choose a team")
    dialog.get_by_label("Team").select_option("speech")
    dialog.get_by_role("button", name="Continue").click()
    expect(cleo.page.locator("#who")).to_contain_text("(read)")
    people = lab.operator.run("portal", "people", "--config=portal.toml")
    (person,) = (person for person in people if person["email"] == "cleo@example.org")
    cleo.sees(person["member"], within="#member")

    lab.person("dan", "library")
    expect(sign_on("dan").page.locator("#sign-on [role=alert]")).to_contain_text("None of your groups")
