"""Follows the steps in kustomization.yaml on real Kubernetes components: first on a control plane, then with a node."""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import kube_control_plane
import kube_node
import pytest
import yaml
from kube_control_plane import objects
from kube_host import Host, isolated_host, own_cgroups, require

DEPLOY = Path(__file__).parents[1]
KUSTOMIZATION = (DEPLOY / "kustomization.yaml").read_text()
# Each step is a block of indented comment lines.
APPLY, BOOTSTRAP, FORWARD, ADD_WORKERS, RUN_JOB = (
    re.sub(r"(?m)^#   ", "", block) for block in re.findall(r"(?m)(?:^#   .*\n)+", KUSTOMIZATION)
)
# The operator's shell keeps these variables for all later commands.
EXPORTS = "".join(re.findall(r"(?m)^export .*\n", ADD_WORKERS))
PODS = {f"{kind}-{number}" for kind in ("coordinator", "worker") for number in range(3)}
# This command asks coordinator-1 from within its pod, so it depends on neither DNS nor the port forwarding.
IN_COORDINATOR = ("kubectl", "exec", "coordinator-1", "--", "matrixai", "--cluster=localhost:7600", "--output=json")


@contextmanager
def control_plane(folder: Path, program: Path, cgroups: dict[str, Path]) -> Iterator[Host]:
    """A control plane on a host that also has what the operator needs: the program and a copy of deploy/."""
    shutil.copytree(DEPLOY, folder / "deploy")
    (folder / "bin").mkdir()
    (folder / "bin/matrixai").symlink_to(program)
    with isolated_host(folder, cgroups) as host:
        kube_control_plane.start_control_plane(host)
        try:
            yield host
        finally:
            # pytest shows this after a failure.
            print(host.attempt("kubectl", "get", "pods,events").stdout)


def shell(host: Host, script: str) -> str:
    return host.run("bash", "-euo", "pipefail", "-c", script)


def matrixai(host: Host, line: str) -> Any:
    return json.loads(shell(host, f"{EXPORTS}matrixai --output json {line}").splitlines()[-1])


def test_the_restricted_standard_admits_all_pods(folder: Path, program: Path) -> None:
    require(*kube_control_plane.PROGRAMS)
    with control_plane(folder / "admission", program, {}) as host:
        shell(host, APPLY)
        # The standard is enforced on pods, so the API server would also have accepted a StatefulSet that violates it.
        host.until("the StatefulSets have created their pods", lambda: set(objects(host, "pods")) == PODS)

        # These two controls show that the namespace enforces the standard and that kubectl's validation is strict.
        unconfined = host.attempt("kubectl", "run", "unconfined", "--image=busybox")
        assert unconfined.returncode != 0
        assert 'violates PodSecurity "restricted:latest"' in unconfined.stderr
        workers = host.folder / "deploy/kubernetes/workers.yaml"
        workers.write_text(workers.read_text().replace("readOnlyRootFilesystem", "readOnlyRoot"))
        misspelt = host.attempt("kubectl", "apply", "-k", "deploy")
        assert misspelt.returncode != 0
        assert "strict decoding error: unknown field" in misspelt.stderr


def import_images(host: Host, archive: Path) -> None:
    """Provides the images under the names that the manifests use."""
    (image,) = yaml.safe_load(KUSTOMIZATION)["images"]
    kube_node.import_image(host, archive, f"{image['name']}:latest", f"{image['newName']}:{image['newTag']}")
    for name in set(re.findall(r"image: (\S*busybox\S*)", host.run("kubectl", "kustomize", "deploy"))):
        kube_node.import_busybox(host, name, "sh")


def lower_requests(host: Host) -> None:
    """Patches the copy of the kustomization, because its pods request nine cores and 15 GiB in total."""
    path = "/spec/template/spec/containers/0/resources/requests"
    patch = [{"op": "replace", "path": path, "value": {"cpu": "200m", "memory": "256Mi"}}]
    patches = {"patches": [{"target": {"kind": "StatefulSet"}, "patch": json.dumps(patch)}]}
    (host.folder / "deploy/kustomization.yaml").write_text(KUSTOMIZATION + yaml.safe_dump(patches))


@pytest.fixture(scope="module")
def cluster(folder: Path, program: Path, archive: Path) -> Iterator[Host]:
    """A host on which all steps before the job have been followed."""
    require(*kube_control_plane.PROGRAMS, *kube_node.PROGRAMS, "curl")
    if "memory" not in (cgroups := own_cgroups()):
        pytest.skip("the test can give the kubelet a cgroup root of its own only with cgroup v1")
    with control_plane(folder / "node", program, cgroups) as host:
        kube_node.start_node(host)
        kube_node.create_volumes(host, len(PODS))
        import_images(host, archive)
        lower_requests(host)
        shell(host, APPLY)
        shell(host, BOOTSTRAP)
        host.start(*FORWARD.split())
        host.until("the ports are forwarded", lambda: "127.0.0.1:7680" in (host.folder / "kubectl.log").read_text())
        shell(host, ADD_WORKERS)
        yield host


def has_full_quorum(host: Host) -> bool:
    status = host.attempt(*IN_COORDINATOR, "cluster", "status")
    nodes = json.loads(status.stdout)["nodes"] if status.returncode == 0 else []
    return len(nodes) == 3 and all(node["answers"] for node in nodes) and any(node["leader"] for node in nodes)


def replace_pods(host: Host, *names: str) -> None:
    """Deletes pods and waits until their replacements, which have other IP addresses, are ready."""
    old = {pod["status"]["podIP"] for pod in objects(host, "pods").values()}
    # kubectl 1.34 can mistake a pod's replacement for the deleted pod, and then waits forever (kubernetes/kubernetes#135562).
    host.run("kubectl", "delete", "pods", "--wait=false", *names)

    def are_replaced() -> bool:
        pods = objects(host, "pods")
        statuses = [pods.get(name, {}).get("status", {}) for name in names]
        return all(of.get("containerStatuses", [{}])[0].get("ready") and of["podIP"] not in old for of in statuses)

    host.until(f"{names} are replaced", are_replaced)


def test_three_coordinators_form_a_quorum_and_the_job_finishes(cluster: Host) -> None:
    cluster.until("all coordinators answer", lambda: has_full_quorum(cluster))
    shell(cluster, EXPORTS + RUN_JOB)
    (job,) = matrixai(cluster, "job list")
    assert (job["closed"], job["proof"]["verdict"], len(job["shares"])) == ("completed", "accepted", 3)


def test_the_pods_serve_metrics_under_the_documented_server_names(cluster: Host) -> None:
    pods = objects(cluster, "pods")
    for pod, port_name, server_name in (("coordinator-0", "web", "localhost"), ("worker-0", "metrics", "matrixai-worker")):
        (port,) = (of["containerPort"] for of in pods[pod]["spec"]["containers"][0]["ports"] if of["name"] == port_name)
        route = f"{server_name}:{port}:{pods[pod]['status']['podIP']}"
        url = f"https://{server_name}:{port}/metrics"
        assert "matrixai_" in cluster.run("curl", "--fail", "--cacert", "certs/ca.pem", "--resolve", route, url)


def test_a_deleted_worker_returns_as_the_same_machine(cluster: Host) -> None:
    def machines() -> Any:
        return matrixai(cluster, "machine list --key owners/worker-1.key")

    (before,) = machines()
    replace_pods(cluster, "worker-1")
    cluster.until("the new pod is connected", lambda: "in session" in cluster.run("kubectl", "logs", "worker-1"))
    # A worker that had lost its key would have enrolled a second machine.
    assert [machine["machine"] for machine in machines()] == [before["machine"]]


# Without a surviving coordinator, the data can come only from the volumes. That case is last, because it ends the port forwarding.
@pytest.mark.parametrize("numbers", [[1], [0, 1, 2]], ids=["one", "all"])
def test_deleted_coordinators_return_with_their_data(cluster: Host, numbers: list[int]) -> None:
    def identity() -> tuple[str, int]:
        status = json.loads(cluster.run(*IN_COORDINATOR, "cluster", "status"))
        return status["cluster_id"], status["node"]

    account = matrixai(cluster, f"account new --key deleted-{len(numbers)}.key")["account"]
    before = identity()
    replace_pods(cluster, *(f"coordinator-{number}" for number in numbers))
    cluster.until("all coordinators answer", lambda: has_full_quorum(cluster))
    assert identity() == before
    # A stale read is answered from the coordinator's own state.
    show = (*IN_COORDINATOR, "--read=stale", "account", "show", account)
    cluster.until("the coordinator has replayed its log", lambda: cluster.attempt(*show).returncode == 0)
