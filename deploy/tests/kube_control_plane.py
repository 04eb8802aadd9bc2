"""A Kubernetes control plane: etcd, the API server and the controller manager."""

import json
import secrets
from typing import Any

from kube_host import ADDRESS, Host

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "openssl")
SERVER = f"https://{ADDRESS}:6443"
# The path is relative to the host's folder, which is both the home and the working directory of its programs.
KUBECONFIG = ".kube/config"


def start_control_plane(host: Host) -> None:
    # All components share one administrator's token, because the manifests make no use of the API.
    token = secrets.token_hex()
    (host.folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    host.run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "service-accounts.key")
    host.start("etcd", "--data-dir=/var/lib/etcd")
    host.start(
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        f"--bind-address={ADDRESS}",
        f"--advertise-address={ADDRESS}",
        "--cert-dir=pki",
        "--token-auth-file=tokens.csv",
        "--authorization-mode=RBAC",
        "--service-cluster-ip-range=10.96.0.0/24",
        f"--service-account-issuer={SERVER}",
        "--service-account-key-file=service-accounts.key",
        "--service-account-signing-key-file=service-accounts.key",
        "--kubelet-preferred-address-types=InternalIP",
    )
    host.run("kubectl", "config", "set-cluster", "test", f"--server={SERVER}", "--certificate-authority=pki/apiserver.crt")
    host.run("kubectl", "config", "set-credentials", "admin", f"--token={token}")
    host.run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin")
    host.run("kubectl", "config", "use-context", "test")
    host.until("the API server is ready", lambda: host.attempt("kubectl", "get", "--raw=/readyz").returncode == 0)
    start_controller(host, "kube-controller-manager")


def start_controller(host: Host, program: str) -> None:
    host.start(program, f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0")


def objects(host: Host, kind: str) -> dict[str, Any]:
    """The objects of a kind in the current namespace, by name."""
    items = json.loads(host.run("kubectl", "get", kind, "--output=json"))["items"]
    return {item["metadata"]["name"]: item for item in items}


def create(host: Host, *manifests: dict[str, Any]) -> None:
    host.run("kubectl", "create", "--filename=-", stdin="\n".join(map(json.dumps, manifests)))
