//! Builds the OCI runtime `config.json` for crun, with the same privileges that Docker grants by
//! default.

use crate::{
    blueprint::{Blueprint, Networking},
    cgroup::{self, CGROUPS},
    error_context,
    ids::IdMap,
    mount_points::{MountPoints, RUNTIME_DIRS},
    network::{NAME_SERVER, NAMESPACE, SYS},
    private_network::PrivateNetwork,
    rootfs::ROOT,
    seccomp,
    shim::blame_image,
};
use serde_json::{Value, json};
use std::{fs, io, path::Path};

/// The capabilities of root within the container's own namespaces.
const CAPABILITIES: [&str; 14] = [
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];
/// The paths that reveal information about the host and are masked. `READ_ONLY` lists the paths
/// that could modify the host.
const MASKED: [&str; 10] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/sys/firmware",
];
const READ_ONLY: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
const HOST_NAME: &str = "job";

/// Builds the runtime configuration. `stage` is the directory with the rootfs and the network
/// namespace; the generated `/etc` files are written there.
pub(crate) fn build(
    blueprint: &Blueprint,
    stage: &Path,
    points: &mut MountPoints,
) -> io::Result<Value> {
    let Blueprint { user, ids, networking, devices, .. } = blueprint;
    let granted = if user.uid == 0 { &CAPABILITIES[..] } else { &[] };
    let groups = if *ids == IdMap::Single { &[] } else { user.groups.as_slice() };
    let mut namespaces =
        Vec::from(["user", "pid", "mount", "ipc", "cgroup"].map(|kind| json!({ "type": kind })));
    let mut specification = json!({
        "ociVersion": "1.0.2",
        "root": { "path": stage.join(ROOT) },
        "process": {
            // Without HOME, crun would open the image's /etc/passwd to look it up.
            "args": blueprint.command, "cwd": blueprint.command_dir, "env": ["PATH=/", "HOME=/"],
            "user": { "uid": user.uid, "gid": user.gid, "additionalGids": groups },
            "capabilities": { "bounding": CAPABILITIES, "permitted": granted, "effective": granted },
            "rlimits": limits(blueprint),
            // Make the OOM killer prefer the container to the worker.
            "oomScoreAdj": 500,
        },
        "mounts": with_safe_destinations(mounts(blueprint, stage)?, blueprint, points)?,
        "hooks": devices.hooks(),
        "linux": {
            "uidMappings": ids.mappings(user.uid), "gidMappings": ids.mappings(user.gid),
            "maskedPaths": MASKED, "readonlyPaths": READ_ONLY, "seccomp": seccomp::filter(blueprint.crun_ignores_default_errno),
        },
    });
    if blueprint.has_prepared_network() {
        namespaces.push(json!({ "type": "network", "path": stage.join(NAMESPACE) }));
    } else if *networking == Networking::None {
        namespaces.push(json!({ "type": "network" }));
        specification["linux"]["sysctl"] = json!({ "net.ipv4.ip_unprivileged_port_start": "0" });
    }
    // Host networking keeps the host's name, because the tasks of a gang exchange host names.
    if *networking != Networking::Host {
        namespaces.push(json!({ "type": "uts" }));
        let in_gang = blueprint.private_network.as_ref().map(PrivateNetwork::host_name);
        specification["hostname"] = in_gang.as_deref().unwrap_or(HOST_NAME).into();
    }
    specification["linux"]["namespaces"] = namespaces.into();
    Ok(specification)
}

/// Returns the resource limits. Core dumps are disabled, and no file may exceed the largest quota,
/// because one system call could fill the disk between two quota checks.
fn limits(blueprint: &Blueprint) -> Value {
    use rustix::process::{Resource, getrlimit};
    let limit =
        |kind: &str, maximum: u64| json!({ "type": kind, "soft": maximum, "hard": maximum });
    let own = |resource| getrlimit(resource).maximum.unwrap_or(u64::MAX);
    let file_bytes = blueprint
        .quotas
        .iter()
        .map(|quota| quota.bytes)
        .chain([blueprint.shm_bytes])
        .max()
        .unwrap_or(u64::MAX);
    json!([
        limit("RLIMIT_CORE", 0),
        limit("RLIMIT_FSIZE", file_bytes.min(own(Resource::Fsize))),
        limit("RLIMIT_NOFILE", own(Resource::Nofile).min(1 << 20))
    ])
}

/// Replaces each mount destination within the image by an existing mount point whose path has no
/// symlinks.
fn with_safe_destinations(
    mut mounts: Vec<Value>,
    blueprint: &Blueprint,
    points: &mut MountPoints,
) -> io::Result<Vec<Value>> {
    for mount in &mut mounts {
        let [destination, source] =
            ["destination", "source"].map(|key| Path::new(mount[key].as_str().unwrap_or_default()));
        // These mount destinations are inside file systems that crun has just created.
        if RUNTIME_DIRS.iter().any(|dir| destination.starts_with(dir)) {
            continue;
        }
        let is_dir = !source.is_absolute()
            || source.metadata().map_err(error_context(source.display()))?.is_dir();
        let prepared = points.prepare(destination, is_dir).and_then(|path| {
            path.into_os_string()
                .into_string()
                .map_err(|_| io::Error::other("a symlink in its path is not valid UTF-8"))
        });
        let prepared = prepared
            .map_err(error_context(format!("create the mount point {}", destination.display())));
        mount["destination"] = prepared.map_err(blame_image(blueprint))?.into();
    }
    Ok(mounts)
}

fn mounts(blueprint: &Blueprint, stage: &Path) -> io::Result<Vec<Value>> {
    let new = |at: &str, kind: &str, options: &[&str]| json!({ "destination": at, "type": kind, "source": kind, "options": options });
    let bound = |at: &str, source: &Path| json!({ "destination": at, "type": "bind", "source": source, "options": ["bind", "ro", "nosuid", "nodev"] });
    let mut mounts = vec![
        new("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        new("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        new(
            "/dev/pts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620"],
        ),
        new(
            "/dev/shm",
            "tmpfs",
            &["nosuid", "nodev", "mode=1777", &format!("size={}", blueprint.shm_bytes)],
        ),
        new("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
    ];
    let gang = blueprint.private_network.as_ref().map(PrivateNetwork::hosts).unwrap_or_default();
    let own = format!("127.0.0.1 localhost {HOST_NAME}\n::1 localhost ip6-localhost\n{gang}");
    let read_host_file = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let (sys, hosts, names) = match blueprint.networking {
        Networking::None if blueprint.has_prepared_network() => {
            (bound("/sys", &stage.join(SYS)), own, String::new())
        }
        Networking::None => {
            (new("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]), own, String::new())
        }
        Networking::Internet(_) => {
            (bound("/sys", &stage.join(SYS)), own, format!("nameserver {NAME_SERVER}\n"))
        }
        Networking::Host => {
            fs::create_dir(stage.join(SYS))?;
            let flags = rustix::mount::MountFlags::RDONLY;
            // Mounting a new sysfs requires owning the network namespace, so fall back to an empty
            // directory.
            if rustix::mount::mount(
                "sysfs",
                stage.join(SYS),
                "sysfs",
                flags,
                None::<&std::ffi::CStr>,
            )
            .is_err()
            {
                fs::create_dir_all(stage.join(SYS).join("fs/cgroup"))?;
            }
            (
                bound("/sys", &stage.join(SYS)),
                read_host_file("/etc/hosts"),
                read_host_file("/etc/resolv.conf"),
            )
        }
    };
    mounts.push(sys);
    // Avoid crun's mount type "cgroup": it would mistake the staging tmpfs for cgroup v1, and bind
    // the host's cgroups when it may not mount new ones.
    let staged = stage.join(cgroup::STAGED);
    mounts.push(bound(CGROUPS, &staged));
    // Bind each hierarchy separately, because crun 1.8 omits the submounts of a recursive bind.
    for hierarchy in cgroup::hierarchies(&staged)? {
        mounts.push(bound(&format!("{CGROUPS}/{hierarchy}"), &staged.join(hierarchy)));
    }
    for (name, text) in [("hosts", hosts), ("resolv.conf", names)] {
        fs::write(stage.join(name), text)?;
        mounts.push(bound(&format!("/etc/{name}"), &stage.join(name)));
    }
    mounts.extend(blueprint.devices.mounts());
    Ok(mounts)
}
