"""A Kubernetes node with what a cluster provides to its pods: a scheduler, a network, DNS, volumes and images."""

import json
import shutil
from pathlib import Path

import pytest
from kube_control_plane import KUBECONFIG, create, objects, start_controller
from kube_host import ADDRESS, SUBNET, Host

PROGRAMS = ("kube-scheduler", "kubelet", "containerd", "ctr", "runc", "coredns", "umoci", "busybox")
# This is the default path, but the host has a /run of its own.
SOCKET = "/run/containerd/containerd.sock"
CTR = ("ctr", f"--address={SOCKET}", "--namespace=k8s.io")
PAUSE = "localhost/pause:latest"

# The record lifetime and the cache are those of kubeadm, so pods see stale answers for as long as in a real cluster.
COREFILE = f"""
.:53 {{
    bind {ADDRESS}
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {KUBECONFIG} test
        ttl 30
    }}
    cache 30
}}
"""


def cni_plugins() -> Path:
    """The directory of the CNI plugins, which are never on PATH."""
    for folder in map(Path, ("/usr/lib/cni", "/usr/libexec/cni", "/opt/cni/bin")):
        if (folder / "host-local").exists():
            return folder
    pytest.skip("the CNI plugins are not installed (Debian: containernetworking-plugins)")


def start_node(host: Host) -> None:
    """Starts the node. It needs no kube-proxy, because the manifests have only headless Services."""
    start_controller(host, "kube-scheduler")
    (host.folder / "Corefile").write_text(COREFILE)
    host.start("coredns")
    start_containerd(host)
    import_busybox(host, PAUSE, "sleep", "inf")
    start_kubelet(host)


def start_containerd(host: Host) -> None:
    plugin = {"type": "bridge", "bridge": "pods", "ipam": {"type": "host-local", "subnet": SUBNET}}
    network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [plugin]}
    (host.folder / "cni").mkdir()
    (host.folder / "cni/pods.conflist").write_text(json.dumps(network))
    (host.folder / "containerd.toml").write_text(f"""
        version = 2
        root = "{host.folder}/containerd"
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE}"
        # Lowering an OOM score needs CAP_SYS_RESOURCE, which root may lack in a CI runner.
        restrict_oom_score_adj = true
        # Loading a profile would change the real host's kernel.
        disable_apparmor = true
        # Unlike overlayfs, the native snapshotter works on every file system.
        containerd.snapshotter = "native"
        cni.bin_dir = "{cni_plugins()}"
        cni.conf_dir = "{host.folder}/cni"
    """)
    host.start("containerd", "--config=containerd.toml")
    host.until("containerd answers", lambda: host.attempt(*CTR, "version").returncode == 0)


def start_kubelet(host: Host) -> None:
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{SOCKET}",
        "address": ADDRESS,
        # Only the test and its pods can reach this address.
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        # Pods must not inherit the search domains of the real host.
        "resolvConf": "",
        "failCgroupV1": False,
        "failSwapOn": False,
        "makeIPTablesUtilChains": False,
        "volumePluginDir": "/var/lib/volume-plugins",
        # A full disk on the real host must not evict pods or remove images, which could not be pulled again.
        "evictionHard": {"memory.available": "100Mi"},
        "imageGCHighThresholdPercent": 100,
    }
    (host.folder / "kubelet.json").write_text(json.dumps(settings))
    options = [f"--kubeconfig={KUBECONFIG}", f"--root-dir={host.folder}/kubelet", f"--node-ip={ADDRESS}"]
    host.start("kubelet", "--config=kubelet.json", *options)
    # The control plane taints a node until it is ready.
    host.until("the node is ready", lambda: any("taints" not in of["spec"] for of in objects(host, "nodes").values()))


def import_image(host: Host, archive: Path, name: str, alias: str) -> None:
    """Imports the image `name` from an OCI archive, and tags it as `alias` so that the kubelet does not pull that."""
    host.run(*CTR, "images", "import", "--snapshotter=native", archive)
    host.run(*CTR, "images", "tag", "--force", name, alias)


def import_busybox(host: Host, name: str, *command: str) -> None:
    """Builds and imports an image that holds the real host's statically linked busybox."""
    work = host.folder / "images" / name.replace(":", "-")
    (work / "bin").mkdir(parents=True)
    shutil.copy(str(shutil.which("busybox")), work / "bin")
    for applet in set(host.run("busybox", "--list").split()) - {"busybox"}:
        (work / "bin" / applet).symlink_to("busybox")
    image = f"--image={work}/layout:{name}"
    host.run("umoci", "init", f"--layout={work}/layout")
    host.run("umoci", "new", image)
    host.run("tar", "--create", f"--file={work}/layer.tar", f"--directory={work}", "bin")
    host.run("umoci", "raw", "add-layer", image, work / "layer.tar")
    host.run("umoci", "config", image, "--config.env=PATH=/bin", *(f"--config.cmd={word}" for word in command))
    host.run("tar", "--create", f"--file={work}/image.tar", f"--directory={work}/layout", "oci-layout", "index.json", "blobs")
    host.run(*CTR, "images", "import", "--snapshotter=native", work / "image.tar")


def create_volumes(host: Host, count: int) -> None:
    """Creates empty volumes that belong to root, in place of a provisioner.

    Their type is `local`, because the kubelet applies a pod's fsGroup to those, as it does to a cloud disk, but not to `hostPath`.
    """
    node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for number in range(count):
        path = host.folder / f"volume-{number}"
        path.mkdir()
        spec = {
            "capacity": {"storage": "1Ti"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [node]}},
        }
        create(host, {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec})
