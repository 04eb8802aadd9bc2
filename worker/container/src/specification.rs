//! What crun is told of a container: `config.json` of the OCI runtime specification, with the rights that Docker gives by default.

use crate::{
    blueprint::{Blueprint, Networking},
    cgroup::{self, CGROUPS},
    doing,
    ids::IdMap,
    keeper::blame_image,
    mount_points::{MountPoints, RUNTIME_FOLDERS},
    network::{NAME_SERVER, NAMESPACE, SYS},
    root::ROOT,
    seccomp,
};
use serde_json::{Value, json};
use std::{fs, io, path::Path};

/// What root may do, within the container's own namespaces.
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
/// What tells of the host, and what would change it.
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
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
const HOST_NAME: &str = "job";

/// `stage`: the folder with the root and the network, into which files of `/etc` are written.
pub(crate) fn of(blueprint: &Blueprint, stage: &Path, points: &mut MountPoints) -> io::Result<Value> {
    let Blueprint { user, ids, networking, devices, .. } = blueprint;
    let has = if user.uid == 0 { &CAPABILITIES[..] } else { &[] };
    let groups = if *ids == IdMap::Single { &[] } else { user.groups.as_slice() };
    let mut namespaces = Vec::from(["user", "pid", "mount", "ipc", "cgroup"].map(|kind| json!({ "type": kind })));
    let mut specification = json!({
        "ociVersion": "1.0.2",
        "root": { "path": stage.join(ROOT) },
        "process": {
            // Without HOME, crun would open the image's /etc/passwd to look it up.
            "args": blueprint.command, "cwd": blueprint.command_dir, "env": ["PATH=/", "HOME=/"],
            "user": { "uid": user.uid, "gid": user.gid, "additionalGids": groups },
            "capabilities": { "bounding": CAPABILITIES, "permitted": has, "effective": has },
            "rlimits": limits(blueprint),
            // Where memory runs out the worker is the last to go.
            "oomScoreAdj": 500,
        },
        "mounts": with_safe_destinations(mounts(blueprint, stage)?, blueprint, points)?,
        "hooks": devices.hooks(),
        "linux": {
            "uidMappings": ids.mappings(user.uid), "gidMappings": ids.mappings(user.gid),
            "maskedPaths": MASKED, "readonlyPaths": READ_ONLY, "seccomp": seccomp::filter(blueprint.crun_ignores_default_errno),
        },
    });
    match networking {
        Networking::None => {
            namespaces.push(json!({ "type": "network" }));
            specification["linux"]["sysctl"] = json!({ "net.ipv4.ip_unprivileged_port_start": "0" });
        }
        Networking::Internet(_) => namespaces.push(json!({ "type": "network", "path": stage.join(NAMESPACE) })),
        Networking::Host => {}
    }
    // A gang's tasks tell each other their hosts' names.
    if *networking != Networking::Host {
        namespaces.push(json!({ "type": "uts" }));
        specification["hostname"] = HOST_NAME.into();
    }
    specification["linux"]["namespaces"] = namespaces.into();
    Ok(specification)
}

/// No core dumps; and no single file beyond all quotas, since one call could fill the disk between two looks at it.
fn limits(blueprint: &Blueprint) -> Value {
    use rustix::process::{Resource, getrlimit};
    let limit = |kind: &str, most: u64| json!({ "type": kind, "soft": most, "hard": most });
    let own = |resource| getrlimit(resource).maximum.unwrap_or(u64::MAX);
    let file_bytes =
        blueprint.quotas.iter().map(|quota| quota.bytes).chain([blueprint.shm_bytes]).max().unwrap_or(u64::MAX);
    json!([
        limit("RLIMIT_CORE", 0),
        limit("RLIMIT_FSIZE", file_bytes.min(own(Resource::Fsize))),
        limit("RLIMIT_NOFILE", own(Resource::Nofile).min(1 << 20))
    ])
}

/// Replaces each destination within the image by a mount point that exists and has no links in its path.
fn with_safe_destinations(
    mut mounts: Vec<Value>,
    blueprint: &Blueprint,
    points: &mut MountPoints,
) -> io::Result<Vec<Value>> {
    for mount in &mut mounts {
        let [destination, source] =
            ["destination", "source"].map(|key| Path::new(mount[key].as_str().unwrap_or_default()));
        // These are within file systems that crun has just created.
        if RUNTIME_FOLDERS.iter().any(|folder| destination.starts_with(folder)) {
            continue;
        }
        let is_folder = !source.is_absolute() || source.metadata().map_err(doing(source.display()))?.is_dir();
        let prepared = points.prepare(destination, is_folder).and_then(|path| {
            path.into_os_string().into_string().map_err(|_| io::Error::other("a link in its path is not UTF-8"))
        });
        let prepared = prepared.map_err(doing(format!("make the mount point {}", destination.display())));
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
        new("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620"]),
        new("/dev/shm", "tmpfs", &["nosuid", "nodev", "mode=1777", &format!("size={}", blueprint.shm_bytes)]),
        new("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
    ];
    let own = format!("127.0.0.1 localhost {HOST_NAME}\n::1 localhost ip6-localhost\n");
    let of_host = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let (sys, hosts, names) = match blueprint.networking {
        Networking::None => (new("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]), own, String::new()),
        Networking::Internet(_) => (bound("/sys", &stage.join(SYS)), own, format!("nameserver {NAME_SERVER}\n")),
        Networking::Host => {
            fs::create_dir(stage.join(SYS))?;
            let flags = rustix::mount::MountFlags::RDONLY;
            // Only who owns the network may mount one anew.
            if rustix::mount::mount("sysfs", stage.join(SYS), "sysfs", flags, None::<&std::ffi::CStr>).is_err() {
                fs::create_dir_all(stage.join(SYS).join("fs/cgroup"))?;
            }
            (bound("/sys", &stage.join(SYS)), of_host("/etc/hosts"), of_host("/etc/resolv.conf"))
        }
    };
    mounts.push(sys);
    // Not crun's own type "cgroup": it would take the stage for version 1, and bind the host's groups where it may not mount any.
    let staged = stage.join(cgroup::STAGED);
    mounts.push(bound(CGROUPS, &staged));
    // One by one, because crun 1.8 leaves out the mounts below a recursive bind.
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
