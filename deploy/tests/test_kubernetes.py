"""Validates the manifests against the Kubernetes schemas, and runs one pod of each kind without Kubernetes."""

import json
import shutil
import ssl
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
import yaml
from engine import USER, Container, Engine, until
from kubernetes_validate import validate  # type: ignore[import-untyped]

DEPLOY = Path(__file__).parents[1]
FILES = yaml.safe_load((DEPLOY / "kustomization.yaml").read_text())["resources"]
MANIFESTS = [manifest for file in FILES for manifest in yaml.safe_load_all((DEPLOY / file).read_text())]
VERSION = "1.33"


@pytest.mark.parametrize("manifest", MANIFESTS, ids=lambda of: f"{of['kind']}/{of['metadata']['name']}")
def test_a_manifest_fits_its_schema(manifest: dict[str, Any]) -> None:
    validate(manifest, VERSION, strict=True)


def pod_of(name: str) -> Any:
    found = next(of for of in MANIFESTS if (of["kind"], of["metadata"]["name"]) == ("StatefulSet", name))
    pod = json.dumps(found["spec"]["template"]["spec"]).replace("$(POD)", f"{name}-0")
    # Unlike real pods, these share one network, in which the coordinator's relay has the port of the worker's metrics.
    return json.loads(pod.replace("0.0.0.0:7690", "0.0.0.0:7691"))


def start_pod(engine: Engine, name: str) -> Container:
    """Runs the first pod of a StatefulSet, whose secrets and config maps are the volumes of their names."""
    pod = pod_of(name)
    given = {
        volume["name"]: volume.get("configMap", {}).get("name") or volume.get("secret", {}).get("secretName")
        for volume in pod["volumes"]
    }

    def container(of: dict[str, Any]) -> Container:
        mounts = []
        for mount in of["volumeMounts"]:
            source = given.get(mount["name"])
            folder = engine.volume(source or f"pod-{name}-{mount['name']}", USER)
            mounts.append((folder, mount["mountPath"], bool(source or mount.get("readOnly"))))
        env = {variable["name"]: variable.get("value", f"{name}-0") for variable in of.get("env", [])}
        return Container(of["image"], of.get("args", []), of.get("command"), env, mounts, USER)

    for first in pod["initContainers"]:
        engine.run(container(first))
    engine.start(name, container(pod["containers"][0]))
    return container(pod["containers"][0])


def test_a_coordinator_certifies_itself_and_a_worker_joins_it(engine: Engine) -> None:
    engine.name_hosts(["coordinator-0.coordinators"])
    authority, secret = engine.volume("matrixai-authority", USER), engine.volume("matrixai-worker", USER)
    for verb in (["ca"], ["node", "0" * 64, "--host", "matrixai-worker"]):
        engine.run(Container("matrixai", ["certs", *verb, "--dir", "."], mounts=[(authority, "/data", False)]))
    shutil.copy(authority / "ca.pem", engine.volume("matrixai-ca"))
    shutil.copy(DEPLOY / "setup.sh", engine.volume("matrixai-setup"))
    inside = start_pod(engine, "coordinator")

    def matrixai(*args: str, stdin: str = "") -> str:
        return engine.run(inside.running("matrixai", "--cluster", "coordinator-0.coordinators:7600", *args), stdin)

    until("the coordinator serves", lambda: '"ready"' in (engine.folder / "coordinator.log").read_text())
    founding = engine.run(inside.running("/tools/cat", "/data/coordinator/founding.key"))
    matrixai("cluster", "init", "--test", "--no-measuring", "--founding-key", "-", stdin=founding)
    matrixai("account", "new", "--key", "/tmp/owner.key")
    probe = HTTPSConnection("localhost", 7680, context=ssl.create_default_context(cafile=authority / "ca.pem"))
    probe.request("GET", pod_of("coordinator")["containers"][0]["readinessProbe"]["httpGet"]["path"])
    assert probe.getresponse().status == 200
    probe.close()
    (secret / "owner.key").write_text(engine.run(inside.running("/tools/cat", "/tmp/owner.key")))
    shutil.copyfile(authority / "node-00000000.pem", secret / "cert.pem")
    shutil.copyfile(authority / "node-00000000.key", secret / "key.pem")
    start_pod(engine, "worker")
    until(
        "the worker is there", lambda: '"idle"' in matrixai("machine", "list", "--output=json", "--key=/tmp/owner.key")
    )
    assert engine.stop() == {"coordinator": 0, "worker": 0}
