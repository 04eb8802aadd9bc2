//! The shim for a Docker or Podman container. It creates the container, relays messages between its
//! init process and the worker, and enforces disk quotas. If the shim is killed, the init process
//! reads EOF on its channel and exits, and the engine removes the container.

use super::{CHANNEL, EngineJob, socket::Socket};
use crate::{
    blueprint::{Blueprint, Networking},
    quota::{OVER_QUOTA, POLL_INTERVAL, QuotaMonitor},
};
use serde_json::{Value, json};
use std::{
    fs::{self, Permissions},
    io,
    net::Shutdown,
    os::{
        fd::AsFd as _,
        unix::{
            fs::{PermissionsExt as _, lchown},
            net::{UnixListener, UnixStream},
        },
    },
    path::{Path, PathBuf},
    sync::mpsc::{RecvTimeoutError, channel},
    thread,
};

/// The number of disk checks between two size queries to the engine. A query is expensive, because
/// the engine scans everything that the container has written.
const CHECKS_PER_SIZE_QUERY: u32 = 40;

pub(crate) fn run_shim(blueprint: &Blueprint, job: &EngineJob) -> io::Result<()> {
    let home = blueprint.made.parent().ok_or(io::ErrorKind::InvalidInput)?;
    // Bind a relative path, because the length of a Unix socket path is limited.
    std::env::set_current_dir(home)?;
    let listener = UnixListener::bind(CHANNEL)?;
    // The host ID of the container's user is unknown, so these must be world-accessible. Other host
    // users cannot reach the directory.
    [Path::new("."), Path::new(CHANNEL)].into_iter().try_for_each(make_world_accessible)?;
    if !job.shared.is_empty() {
        walk(&blueprint.made.join(&job.shared), &mut |path| {
            make_world_accessible(path).map(|()| true)
        })?;
    }
    let socket = Socket::new(&job.engine.socket);
    let created = socket.post("/containers/create", &settings(blueprint, job))?;
    let container = format!("/containers/{}", created["Id"].as_str().unwrap_or_default());
    let result = copy_files_in(&socket, &container, blueprint, job)
        .and_then(|()| run(&socket, &container, (blueprint, job), listener));
    // Ignore errors, because the engine may already be removing the container.
    socket.delete(&format!("{container}?force=true&v=true")).ok();
    result
}

fn settings(blueprint: &Blueprint, job: &EngineJob) -> Value {
    let Blueprint { user, binds, devices, .. } = blueprint;
    let bound = |source: &Path, target: &str, writable: bool| json!({ "Type": "bind", "Source": source, "Target": target, "ReadOnly": !writable });
    let mut mounts: Vec<Value> =
        binds.iter().map(|bind| bound(&bind.source, &bind.target, bind.writable)).collect();
    if !job.shared.is_empty() {
        mounts.push(bound(
            &blueprint.made.join(&job.shared),
            &format!("{}/{}", blueprint.working_dir, job.shared),
            true,
        ));
    }
    let network = match blueprint.networking {
        Networking::None => "none",
        Networking::Internet(_) => "default",
        Networking::Host => "host",
    };
    let mut host = json!({
        "Mounts": mounts, "NetworkMode": network, "AutoRemove": true, "LogConfig": { "Type": "none" },
        "GroupAdd": user.groups.iter().map(u32::to_string).collect::<Vec<_>>(),
        "Memory": job.memory_bytes, "MemorySwap": job.memory_bytes, "ShmSize": blueprint.shm_bytes,
        "PidsLimit": job.processes, "NanoCpus": u64::from(job.cores) * 1_000_000_000,
    });
    if job.engine.podman {
        host["Devices"] = devices.names.iter().map(|name| json!({ "PathOnHost": name })).collect();
    } else if !devices.names.is_empty() {
        host["DeviceRequests"] = json!([{ "Driver": "cdi", "DeviceIDs": devices.names }]);
    }
    json!({
        "Image": job.image, "Entrypoint": blueprint.command, "WorkingDir": blueprint.command_dir,
        "User": format!("{}:{}", user.uid, user.gid), "HostConfig": host,
    })
}

/// Copies the job's and the task's files into the working directory, owned by the container's user.
fn copy_files_in(
    socket: &Socket,
    container: &str,
    blueprint: &Blueprint,
    job: &EngineJob,
) -> io::Result<()> {
    let shared = (!job.shared.is_empty()).then(|| blueprint.made.join(&job.shared));
    // Podman gives the files to the container's user by itself. Docker keeps the archive's owners,
    // and its option `copyUIDGID` fails for a user that is given as `UID:GID`.
    let query = if job.engine.podman { "path=/&copyUIDGID=true" } else { "path=/" };
    let sent = socket.send_archive("PUT", &format!("{container}/archive?{query}"), |archive| {
        let within = Path::new(blueprint.working_dir.trim_start_matches('/'));
        blueprint.files.iter().chain([&blueprint.made]).try_for_each(|root| {
            walk(root, &mut |path| {
                let is_copied = Some(path) != shared.as_deref();
                if is_copied {
                    let name = within.join(path.strip_prefix(root).map_err(io::Error::other)?);
                    append_owned(archive, path, &name, blueprint)?;
                }
                Ok(is_copied)
            })
        })
    });
    sent.map(drop)
}

/// Adds a file to an archive as one of the container's user. A link is copied as a link, because
/// following it would read files of the host.
fn append_owned(
    archive: &mut tar::Builder<io::PipeWriter>,
    path: &Path,
    name: &Path,
    blueprint: &Blueprint,
) -> io::Result<()> {
    let (found, mut header) = (fs::symlink_metadata(path)?, tar::Header::new_gnu());
    header.set_metadata(&found);
    header.set_uid(blueprint.user.uid.into());
    header.set_gid(blueprint.user.gid.into());
    if found.is_symlink() {
        archive.append_link(&mut header, name, fs::read_link(path)?)
    } else if found.is_file() {
        archive.append_data(&mut header, name, fs::File::open(path)?)
    } else {
        archive.append_data(&mut header, name, io::empty())
    }
}

/// Starts the container and waits until its init process or the worker closes the channel between
/// them.
fn run(
    socket: &Socket,
    container: &str,
    (blueprint, job): (&Blueprint, &EngineJob),
    listener: UnixListener,
) -> io::Result<()> {
    socket.post(&format!("{container}/start"), &Value::Null)?;
    let (worker, (done_sender, ended)) =
        (UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?), channel());
    let volumes = job.volumes.clone();
    thread::spawn(move || done_sender.send(relay(&listener, &worker, &volumes)));
    let mut monitor = QuotaMonitor::new(&blueprint.quotas, &blueprint.scratch);
    for check in (1..=CHECKS_PER_SIZE_QUERY).cycle() {
        match ended.recv_timeout(POLL_INTERVAL) {
            Ok(relayed) => return relayed,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let mut excess = monitor.check();
        if check == CHECKS_PER_SIZE_QUERY {
            let found = socket
                .get(&format!("{container}/json?size=true"))?
                .ok_or_else(|| io::Error::other("the container no longer exists"))?;
            let quota = blueprint
                .quotas
                .first()
                .filter(|quota| found["SizeRw"].as_u64() > Some(quota.bytes));
            excess = excess.or(quota.map(|quota| quota.complaint.as_str()));
        }
        if let Some(reason) = excess {
            return Err(io::Error::other(format!("{OVER_QUOTA}{reason}")));
        }
    }
    Ok(())
}

fn relay(listener: &UnixListener, mut worker: &UnixStream, volumes: &[PathBuf]) -> io::Result<()> {
    let (inside, _) = listener.accept()?;
    fs::remove_file(CHANNEL)?;
    // The engine chooses the host IDs of the container's user, and the connection reveals them.
    let user = rustix::net::sockopt::socket_peercred(&inside)?;
    volumes
        .iter()
        .try_for_each(|volume| give_volume(volume, user.uid.as_raw(), user.gid.as_raw()))?;
    let (mut from, mut to) = (worker.try_clone()?, inside.try_clone()?);
    thread::spawn(move || {
        io::copy(&mut from, &mut to).ok();
        to.shutdown(Shutdown::Both)
    });
    io::copy(&mut &inside, &mut worker).map(drop)
}

/// Gives a volume's files to the container's user, before any task has started. A marker beside the
/// volume keeps later containers from walking a tree that a task can change.
fn give_volume(volume: &Path, uid: u32, gid: u32) -> io::Result<()> {
    let marker = volume.with_file_name(".owned");
    if marker.exists() {
        return Ok(());
    }
    walk(volume, &mut |path| lchown(path, Some(uid), Some(gid)).map(|()| true))
        .map_err(crate::error_context("give a volume to the container's user"))?;
    fs::write(marker, "")
}

/// Visits `path` recursively, descending only where `visit` returns `true`. Only the worker may
/// have written to the directory.
fn walk(path: &Path, visit: &mut dyn FnMut(&Path) -> io::Result<bool>) -> io::Result<()> {
    if visit(path)? && fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| walk(&entry?.path(), visit))
    } else {
        Ok(())
    }
}

fn make_world_accessible(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.is_symlink() {
        return Ok(());
    }
    let mode = found.permissions().mode();
    fs::set_permissions(
        path,
        Permissions::from_mode(mode | if mode & 0o100 == 0 { 0o666 } else { 0o777 }),
    )
}
