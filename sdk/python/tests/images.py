"""Builds container images from Debian's static BusyBox, because the tests use no registry."""

import hashlib
import io
import json
import platform
import shutil
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path

import pytest

NAMESPACES = "unshare --map-root-user --mount --net --pid --fork --mount-proc true"
FILES = {
    "etc/passwd": b"root:x:0:0::/root:/bin/sh\nada:x:1000:1000::/home/ada:/bin/sh\n",
    "etc/group": b"root:x:0:\nada:x:1000:\nstaff:x:50:ada\n",
    # Inspect's tool `bash` runs `bash --login -c COMMAND`.
    "bin/bash": b'#!/bin/sh\nshift\nexec sh "$@"\n',
    # Inspect's checks create and delete a user, which Debian's BusyBox cannot do. The name is the last argument.
    "bin/adduser": b'#!/bin/sh\nfor name; do :; done\n[ $name = --help ] || echo $name:x:1001:1001::/: >> /etc/passwd\n',
    "bin/userdel": b'#!/bin/sh\nsed -i "/^$2:/d" /etc/passwd\n',
}


def busybox_image(path: Path, user: str = "root") -> Path:
    """Writes an archive in the format of `docker save`, or skips the test if containers cannot run here."""
    busybox = shutil.which("busybox")
    if not busybox or not shutil.which("crun"):
        pytest.skip("busybox or crun is not installed")
    if subprocess.run(NAMESPACES.split(), capture_output=True, check=False).returncode:
        pytest.skip("this machine does not allow the namespaces of a container")
    applets = set(subprocess.check_output([busybox, "--list"], text=True).split()) - {"busybox", "adduser"}
    links = {f"bin/{name}": "busybox" for name in sorted(applets)} | {"usr/bin/env": "/bin/busybox"}
    directories = dict.fromkeys(["bin", "etc", "home", "root", "usr", "usr/bin"])
    layer = _archive({**directories, **FILES, "bin/busybox": Path(busybox).read_bytes(), **links})
    config = {
        "architecture": "arm64" if platform.machine() == "aarch64" else "amd64",
        "os": "linux",
        "config": {"Env": ["PATH=/bin", "GREETING=hello"], "User": user},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    text = json.dumps(config).encode()
    name = f"{hashlib.sha256(text).hexdigest()}.json"
    manifest = [{"Config": name, "RepoTags": ["box:1"], "Layers": ["layer.tar"]}]
    path.write_bytes(_archive({name: text, "layer.tar": layer, "manifest.json": json.dumps(manifest).encode()}))
    return path


def _archive(entries: Mapping[str, bytes | str | None]) -> bytes:
    """Returns a tar archive of files (bytes), symbolic links (their target) and directories (None)."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, contents in entries.items():
            entry = tarfile.TarInfo(name)
            entry.mode = 0o644 if name.startswith("etc/") else 0o755
            if isinstance(contents, bytes):
                entry.size = len(contents)
                archive.addfile(entry, io.BytesIO(contents))
            else:
                entry.type, entry.linkname = tarfile.SYMTYPE if contents else tarfile.DIRTYPE, contents or ""
                archive.addfile(entry)
    return buffer.getvalue()
