"""A TCP relay, through which the containers of soak.py reach the local chain. The chain itself listens only on the host's loopback."""

import selectors
import socket
import socketserver
import threading
import urllib.parse
from contextlib import ExitStack, suppress

CHUNK_BYTES = 1 << 16
# A node that is killed during a partition never closes its connections, so the relay closes those that are idle for this long.
IDLE_S = 300


def relay(url: str, host: str, stack: ExitStack) -> str:
    """Relays a free port of `host` to the HTTP server at `url` until `stack` closes, and returns the relay's URL."""
    target = urllib.parse.urlsplit(url)

    class Connection(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection((target.hostname, target.port or 80)) as upstream:
                copy_both_ways(self.request, upstream)

    server = stack.enter_context(socketserver.ThreadingTCPServer((host, 0), Connection))
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return f"http://{host}:{server.server_address[1]}"


def copy_both_ways(first: socket.socket, second: socket.socket) -> None:
    with selectors.DefaultSelector() as selector:
        for source, sink in ((first, second), (second, first)):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            selector.register(source, selectors.EVENT_READ, (source, sink))
        while events := selector.select(IDLE_S):
            for source, sink in (key.data for key, _ in events):
                if not (chunk := source.recv(CHUNK_BYTES)):
                    return
                sink.sendall(chunk)
