"""Starts and stops `matrixai serve --here` for the benchmarks of inference."""

import json
import re
import subprocess
import urllib.request


class LocalServer:
    """A running `matrixai serve --here`, with its base URL and the name of its model."""

    def __init__(self, binary: str, path: str, threads: int) -> None:
        command = [binary, "serve", "--here", "--model", path, "--listen", "127.0.0.1:0", "--threads", str(threads)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        assert self.process.stdout
        printed = ""
        for line in self.process.stdout:
            if match := re.search(r"http://127\.0\.0\.1:\d+/v1", line):
                self.url = match[0]
                break
            printed += line
        else:
            raise RuntimeError(f"The server exited with status {self.process.wait()} before it listened:\n{printed}")
        with urllib.request.urlopen(f"{self.url}/models") as response:
            self.model = json.load(response)["data"][0]["id"]

    def close(self) -> None:
        self.process.terminate()
        self.process.wait()
