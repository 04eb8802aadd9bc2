#!/usr/bin/env python3
"""Measures the cost of the web pages for a visitor and for a coordinator, using headless Chromium on loopback.

    PYTHONPATH=coordinator/pages/browser python3 bench/pages.py MATRIXAI [first] [people] [idle] [large]

The script needs the dependencies of the pages' tests, nginx, and the `crowd` benchmark in the same directory as MATRIXAI. The last line
of output is a JSON object, and the exit status is 1 if a target is missed.

- first: the first paint of the market page of `matrixai up` with an empty cache, compared with nginx's welcome page (medians of 21).
  The browser's start dominates it, so neither inlining the style sheet nor leaving out the script reaches the target.
- people: the time from a new browser to a rented machine, and from the copied command to an offer. A script types faster than a person.
- idle: the TCP payload in both directions while pages stay open and the network is drilling, excluding the first load. The result is
  scaled to an hour from MATRIXAI_IDLE_S (600) seconds.
- large: with 10,000 drilling machines on offer and 100,000 jobs, each page's size and median response time over 21 requests, and the
  load on the browser's main thread while a page stays open for 20 s.
"""

import json
import os
import select
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from network import Network, get
from playwright.sync_api import Browser, sync_playwright
from visitor import Visitor, launch

ROUNDS = 21
PAINTED = """() => new Promise((seen) => new PerformanceObserver((list) => {
    for (const entry of list.getEntriesByName("first-contentful-paint")) seen(entry.startTime);
}).observe({ type: "paint", buffered: true }))"""
AIMS = {
    "first_bytes": 60_000,
    "first_requests": 4,
    "first_paint_over_nginx": 1.5,
    "rented_s": 120,
    "offered_s": 120,
    "measured_s": 30,
    "idle_bytes_an_hour": 1_000_000,
    "large_bytes": 100_000,
    "large_ms": 50,
    "large_busy": 0.05,
}


class Meter:
    """A loopback proxy that counts the bytes passing through it."""

    def __init__(self, web: str) -> None:
        self.bytes, self.target = 0, ("127.0.0.1", int(web.rsplit(":", 1)[1]))
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.web = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.relay, args=(self.listener.accept()[0],), daemon=True).start()

    def relay(self, near: socket.socket) -> None:
        with near, socket.create_connection(self.target) as far:
            while True:
                ready = select.select([near, far], [], [])[0][0]
                try:
                    data = ready.recv(1 << 16)
                    (far if ready is near else near).sendall(data)
                except OSError:
                    return
                if not data:
                    return
                self.bytes += len(data)


def nginx(home: Path, children: ExitStack) -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    site = f"server {{ listen 127.0.0.1:{port}; root /usr/share/nginx/html; }}"
    settings = (
        f"daemon off; pid {home}/nginx.pid; events {{}} http {{ access_log off; log_not_found off; default_type text/html; {site} }}"
    )
    (home / "nginx.conf").write_text(settings)
    server = children.enter_context(subprocess.Popen(["nginx", "-e", "stderr", "-c", str(home / "nginx.conf")]))
    children.callback(server.terminate)
    while not (home / "nginx.pid").exists():
        time.sleep(0.05)
    return f"http://127.0.0.1:{port}/"


def first(browser: Browser, network: Network) -> dict[str, Any]:
    paints: dict[str, list[float]] = {network.web: [], nginx(network.home, network.children): []}
    for _ in range(ROUNDS):
        for address, times in paints.items():
            with browser.new_context() as context:
                page = context.new_page()
                # Wait until Chromium has started the page's process.
                page.wait_for_timeout(500)
                page.goto(address)
                times.append(page.evaluate(PAINTED))
    ours, peers = (statistics.median(times) for times in paints.values())
    meter, requests = Meter(network.web), list[str]()
    with browser.new_context() as context:
        context.on("request", lambda request: requests.append(request.url))
        page = context.new_page()
        page.goto(meter.web)
        page.wait_for_timeout(3000)
    painted = {
        "first_paint_ms": round(ours),
        "nginx_paint_ms": round(peers),
        "first_paint_over_nginx": round(ours / peers, 2),
    }
    return {"first_bytes": meter.bytes, "first_requests": len(requests)} | painted


def people(browser: Browser, network: Network) -> dict[str, Any]:
    provider, buyer, laptop = Visitor(browser, network.home), Visitor(browser, network.home), network.computer("laptop")
    provider.page.goto(f"{network.web}/account?next=/share")
    provider.makes_account()
    laptop.env |= {"MATRIXAI_NO_SERVICE": "1"}
    network.children.callback(laptop.run, "share", "--remove")
    copied = time.monotonic()
    machine = laptop.shell("bash", "-c", provider.page.locator(".command code").inner_text()).split("is machine ")[1][
        :40
    ]
    provider.press("Yes, add it")
    enrolled = time.monotonic()
    provider.sees("We suggest")
    measured = time.monotonic()
    provider.press("Offer")
    provider.signs("Offer machine")
    provider.sees("Offered for")
    offered = time.monotonic()
    buyer.page.goto(network.web)
    buyer.press("Rent", f"#m{machine}")
    buyer.press("Open an account to rent")
    buyer.makes_account()
    buyer.press("Rent for at most")
    buyer.signs("Rent a machine")
    buyer.sees("Rented until")
    seconds = {"offered_s": offered - copied, "measured_s": measured - enrolled, "rented_s": time.monotonic() - offered}
    provider.context.close()
    buyer.context.close()
    return {name: round(value, 1) for name, value in seconds.items()}


def idle(browser: Browser, network: Network) -> dict[str, Any]:
    seconds = int(os.environ.get("MATRIXAI_IDLE_S", "600"))
    meters = {path: Meter(network.web) for path in ["/", "/jobs", "/network", "/machines", "/drilling"]}
    with browser.new_context() as context:
        for path, meter in meters.items():
            page = context.new_page()
            page.goto(meter.web + path)
        before = {path: meter.bytes for path, meter in meters.items()}
        page.wait_for_timeout(seconds * 1000)
        each = {path: (meter.bytes - before[path]) * 3600 // seconds for path, meter in meters.items()}
    return {"idle_bytes_an_hour": max(each.values()), "idle": each}


def large(browser: Browser, program: str, children: ExitStack) -> dict[str, Any]:
    command = [str(Path(program).with_name("crowd")), f"--binary={program}"]
    crowd = children.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    children.callback(crowd.communicate)
    assert crowd.stdout is not None
    web = json.loads(crowd.stdout.readline())["web"]
    machine, job = get(f"{web}/api/machines?page=1")["machines"][0]["id"], get(f"{web}/api/jobs")["jobs"][0]["id"]
    paths = ["/", "/?sort=speed&memory=16&page=400", "/machines?page=300", f"/machines/{machine}", f"/rent/{machine}"]
    paths += ["/jobs", "/jobs?page=4000", "/jobs?name=none", f"/jobs/{job[:10]}", "/network", "/drilling", "/power"]
    opener, each = urllib.request.build_opener(urllib.request.ProxyHandler({})), {}
    for path in paths:
        times = []
        for _ in range(ROUNDS):
            began = time.monotonic()
            size = len(opener.open(web + path).read())
            times.append((time.monotonic() - began) * 1000)
        each[path] = (size, round(statistics.median(times), 1))
    busy = []
    for path in ["/", "/machines", "/jobs"]:
        with browser.new_context() as context:
            page = context.new_page()
            page.goto(web + path)
            tools = context.new_cdp_session(page)
            tools.send("Performance.enable")
            page.wait_for_timeout(20_000)
            metrics = {one["name"]: one["value"] for one in tools.send("Performance.getMetrics")["metrics"]}
            busy.append(round(metrics["TaskDuration"] / 20, 4))
    sizes, answers = zip(*each.values(), strict=True)
    return {"large_bytes": max(sizes), "large_ms": max(answers), "large_busy": max(busy), "large": each}


def main() -> int:
    program, wanted = os.path.abspath(sys.argv[1]), sys.argv[2:] or ["first", "people", "idle", "large"]
    figures: dict[str, Any] = {}
    with sync_playwright() as playwright, launch(playwright) as browser:
        if small := [part for part in (first, idle, people) if part.__name__ in wanted]:
            with tempfile.TemporaryDirectory() as home, ExitStack() as children:
                os.chmod(home, 0o711)
                network = Network(program, Path(home), children)
                for part in small:
                    figures |= part(browser, network)
                    print(figures, file=sys.stderr)
        if "large" in wanted:
            with ExitStack() as children:
                figures |= large(browser, program, children)
    missed = [name for name, aim in AIMS.items() if figures.get(name, 0) > aim]
    print(json.dumps(figures | {"missed": missed}))
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
