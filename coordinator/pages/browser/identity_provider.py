"""Runs Debian's Glewlwyd, which is a real OpenID Connect provider, on loopback with a database of its own."""

import glob
import http.cookiejar
import json
import os
import shutil
import socket
import sqlite3
import subprocess
import time
import urllib.request
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from playwright.sync_api import Page

from network import DEADLINE_S

SCHEMA = Path("/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3")
CLIENT_ID, CLIENT_SECRET, PASSWORD = "matrixai", "client-secret-for-tests", "a password for tests"


def is_installed() -> bool:
    return shutil.which("glewlwyd") is not None and SCHEMA.exists()


def faketime(offset: str) -> dict[str, str]:
    """Returns the environment in which a program's wall clock is shifted."""
    (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    return {"LD_PRELOAD": library, "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def reserve_port(children: ExitStack) -> int:
    """Returns a port that a server can bind, but that the kernel gives to nobody else."""
    holder = children.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return int(holder.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class IdentityProvider:
    def __init__(self, folder: Path, children: ExitStack, redirect_uri: str) -> None:
        folder.mkdir()
        port = reserve_port(children)
        self.folder, self.port, self.url = folder, port, f"http://127.0.0.1:{port}"
        self.issuer = f"{self.url}/api/oidc"
        self.process: subprocess.Popen[bytes] | None = None
        with closing(sqlite3.connect(folder / "glewlwyd.db")) as database:
            database.executescript(SCHEMA.read_text())
        # The server follows no link out of its directory, and Debian's link to config.json leads to a directory.
        shutil.copytree("/usr/share/glewlwyd/webapp", folder / "web")
        if (settings := folder / "web/config.json").is_dir():
            text = (settings / "config.json").read_text()
            shutil.rmtree(settings)
            settings.write_text(text)
        types = {"html": "text/html", "css": "text/css", "js": "text/javascript", "json": "application/json"}
        mime_types = ", ".join(f'{{ extension = ".{name}"; mime_type = "{kind}"; }}' for name, kind in types.items())
        (folder / "glewlwyd.conf").write_text(f"""
            port = {port}
            bind_address = "127.0.0.1"
            external_url = "{self.url}"
            api_prefix = "api"
            login_url = "login.html"
            static_files_path = "{folder}/web/"
            static_files_mime_types = ({mime_types})
            log_mode = "file"
            log_file = "{folder}/log.txt"
            log_level = "INFO"
            cookie_secure = 0
            hash_algorithm = "SHA512"
            user_module_path = "/usr/lib/glewlwyd/user"
            client_module_path = "/usr/lib/glewlwyd/client"
            user_auth_scheme_module_path = "/usr/lib/glewlwyd/scheme"
            plugin_module_path = "/usr/lib/glewlwyd/plugin"
            database = {{ type = "sqlite3"; path = "{folder}/glewlwyd.db"; }}
        """)
        cookies = urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), cookies)
        children.callback(self.stop)
        self.restart()
        self.configure(redirect_uri)

    def restart(self, clock_offset: str | None = None) -> None:
        self.stop()
        env = os.environ | (faketime(clock_offset) if clock_offset else {})
        command = ["glewlwyd", f"--config-file={self.folder}/glewlwyd.conf"]
        self.process = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL)
        # Glewlwyd logs its start before it listens, so only a connection shows that it is ready.
        deadline = time.monotonic() + DEADLINE_S
        while not is_listening(self.port):
            assert self.process.poll() is None and time.monotonic() < deadline, (self.folder / "log.txt").read_text()
            time.sleep(0.02)

    def stop(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def call(self, method: str, path: str, body: Any = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            f"{self.url}/api/{path}", data, {"Content-Type": "application/json"}, method=method
        )
        with self.opener.open(request, timeout=DEADLINE_S) as response:
            return json.loads(response.read() or "null")

    def administer(self, method: str, path: str, body: Any = None) -> Any:
        # This is the initial account of every new Glewlwyd database.
        self.call("POST", "auth/", {"username": "admin", "password": "password"})
        return self.call(method, path, body)

    def configure(self, redirect_uri: str) -> None:
        users = self.administer("GET", "mod/user/database")
        users["parameters"]["data-format"]["groups"] = {"multiple": True, "read": True, "write": True}
        self.administer("PUT", "mod/user/database", users)
        self.administer("PUT", "mod/user/database/reset")
        scope = {"display_name": "Open ID", "description": "Sign-on", "password_required": True, "scheme": {}}
        self.administer("PUT", "scope/openid", scope)
        self.administer("POST", "mod/plugin/", self.plugin())
        client = {
            "client_id": CLIENT_ID,
            "name": "MatrixAI",
            "confidential": True,
            "client_secret": CLIENT_SECRET,
            "token_endpoint_auth_method": ["client_secret_basic"],
            "redirect_uri": [redirect_uri],
            "authorization_type": ["code"],
            "scope": [],
            "enabled": True,
        }
        self.administer("POST", "client/", client)

    def plugin(self) -> dict[str, Any]:
        """Returns the settings of the OpenID Connect module, with a new signing key."""
        key, pem = rsa.generate_private_key(65537, 2048), serialization.Encoding.PEM
        parameters = {
            "iss": self.issuer,
            "jwt-type": "rsa",
            "jwt-key-size": "256",
            "key": key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode(),
            "cert": key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo).decode(),
            "jwks-show": True,
            "access-token-duration": 600,
            "refresh-token-duration": 600,
            "code-duration": 600,
            "auth-type-code-enabled": True,
            "allowed-scope": ["openid"],
            "pkce-allowed": True,
            "pkce-required": True,
            "subject-type": "public",
            "name-claim": "mandatory",
            "email-claim": "mandatory",
            "claims": [{"name": "groups", "user-property": "groups", "type": "string", "mandatory": True}],
        }
        return {"module": "oidc", "name": "oidc", "display_name": "OpenID Connect", "parameters": parameters}

    def rotate_key(self) -> None:
        before = self.call("GET", "oidc/jwks")
        self.administer("PUT", "mod/plugin/oidc", self.plugin())
        self.administer("PUT", "mod/plugin/oidc/reset")
        assert self.call("GET", "oidc/jwks") != before

    def add_user(self, username: str, name: str, groups: list[str]) -> None:
        user = {"username": username, "name": name, "email": f"{username}@example.org", "groups": groups}
        self.administer("POST", "user/", user | {"password": PASSWORD, "scope": ["openid"], "enabled": True})
        self.call("POST", "auth/", {"username": username, "password": PASSWORD})
        self.call("PUT", f"auth/grant/{CLIENT_ID}", {"scope": "openid"})

    def sign_on(self, page: Page, username: str) -> None:
        """Completes the provider's own login page, to which the browser is being sent."""
        page.locator("#username").fill(username)
        page.locator("#password").fill(PASSWORD)
        page.locator("#password").press("Enter")
        page.get_by_role("button", name="Continue").first.click()
