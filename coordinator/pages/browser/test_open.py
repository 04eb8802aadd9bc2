"""The pages of `matrixai open` spend money, so they must respond only to the local user."""

import http.client
import os
import re
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

from network import DEADLINE_S, Network
from visitor import Visitor


def test_only_its_user_gets_in_and_a_form_sent_twice_is_done_once(network: Network) -> None:
    desk = network.computer("guarded")
    address = urlsplit(desk.open())

    def ask(method: str, target: str, body: str = "", **headers: str) -> tuple[int, str, str]:
        connection = http.client.HTTPConnection(address.netloc, timeout=DEADLINE_S)
        connection.request(method, target, body, {name.replace("_", "-"): value for name, value in headers.items()})
        answer = connection.getresponse()
        said = answer.status, answer.getheader("set-cookie", ""), answer.read().decode()
        connection.close()
        return said

    first = f"{address.path}?{address.query}"
    status, given, page = ask("GET", first)
    assert status == 200 and "SameSite=Strict" in given and "HttpOnly" in given
    cookie, once = given.split(";")[0], re.findall(r'name="once" value="(\w+)"', page)[0]
    assert cookie.split("=")[1] not in page
    assert ask("GET", "/", cookie=cookie, host=f"localhost:{address.port}")[0] == 200
    for target, headers in [
        ("/account", {}),
        ("/changes", {}),
        (f"{first[:-1]}x", {}),
        ("/account", {"cookie": f"{cookie}0"}),
        (first, {"host": f"rebound.example:{address.port}"}),
        (first, {"host": "127.0.0.1:1"}),
        (first, {"origin": "http://elsewhere.example"}),
        ("/account", {"cookie": cookie, "sec_fetch_site": "same-site"}),
    ]:
        assert ask("GET", target, **headers)[:2] == (403, ""), (target, headers)
    form, own = f"once={once}", f"http://{address.netloc}"
    for origin in ["http://elsewhere.example", "http://127.0.0.1:1", "null"]:
        assert ask("POST", "/do/open-account", form, cookie=cookie, origin=origin)[0] == 403
    assert ask("POST", f"/do/open-account?{address.query}", form, origin=own)[0] == 403
    assert not (desk.folder / "account.key").exists()

    for deed in ["open-account", "draw", "draw"]:
        assert ask("POST", f"/do/{deed}", form, cookie=cookie, origin=own)[0] == 303
    assert desk.run("account", "show")["balance"] == "50"
    for path in ["../key", "/etc/key", "a/../../key"]:
        assert ask("PUT", f"/drafts/{once}?path={path}", "x", cookie=cookie)[0] == 400
    assert ask("POST", "/do/send", "x" * 100_000, cookie=cookie)[0] == 413


def test_the_browser_is_started_without_the_token_on_its_command_line(
    network: Network, visit: Callable[..., Visitor]
) -> None:
    desk = network.computer("desktop")
    os.mkfifo(desk.folder / "opened")
    # A mock of the desktop's xdg-open, which records its argument.
    (desk.folder / "xdg-open").write_text('#!/bin/sh\necho "$1" > opened\n')
    (desk.folder / "xdg-open").chmod(0o755)
    desk.env["PATH"] = str(desk.folder)
    desk.serve("open")
    given = Path((desk.folder / "opened").read_text().strip())
    assert given.parent.stat().st_mode & 0o077 == 0
    user = visit(f"file://{given}")
    user.page.wait_for_url(re.compile(r"/account$"))
    user.page.reload()
    user.sees("Open my account")
