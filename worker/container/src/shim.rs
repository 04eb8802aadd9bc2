//! The container shim, which consists of two processes. The outer one creates the namespaces. The
//! inner one is PID 1 of a new PID namespace: it mounts the rootfs, connects the network, runs crun
//! and enforces disk quotas. When either exits, the kernel kills the rest and removes the mounts.

use crate::{
    blueprint::{Blueprint, Networking},
    cgroup::{CGROUPS, HostCgroups},
    error_context,
    ids::{HELPER_SUBCOMMAND, unshare},
    network::{self, Firewall},
    quota::{OVER_QUOTA, POLL_INTERVAL, QuotaMonitor},
    rootfs, specification,
};
use rustix::{
    fs::Mode,
    mount::{MountFlags, MountPropagationFlags, mount, mount_change},
    process::{Signal, set_parent_process_death_signal, setsid, umask},
    thread::UnshareFlags,
};
use std::{
    fs,
    io::{self, Write as _},
    path::Path,
    process::{Command, ExitCode, ExitStatus},
    thread,
};

/// The tmpfs mount point at which the inner shim assembles the container. The container's root user
/// must be able to traverse every parent directory, which rules out the data directory. Mounting
/// over the cgroup directory also helps crun, which refuses to start if it sees both cgroup
/// versions.
pub(crate) const STAGE: &str = CGROUPS;
/// The number of disk checks between two refreshes of the firewall's list of host networks.
const CHECKS_PER_FIREWALL_REFRESH: u32 = 20;
/// A marker file in the scratch directory that attributes a failure to start to the image. The
/// container cannot reach it.
const IMAGE_AT_FAULT: &str = "image-at-fault";

/// Whether the image, and not the machine, is responsible for a container that did not start.
/// `scratch` is that of its blueprint.
pub fn is_image_at_fault(scratch: &Path) -> bool {
    scratch.join(IMAGE_AT_FAULT).exists()
}

/// Returns a function that records an error as caused by the image's contents, unless the machine
/// ran out of a resource.
pub(crate) fn blame_image(blueprint: &Blueprint) -> impl FnOnce(io::Error) -> io::Error {
    use io::ErrorKind::{OutOfMemory, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    move |error| {
        if !blueprint.layers.is_empty()
            && !matches!(
                error.kind(),
                OutOfMemory | QuotaExceeded | ReadOnlyFilesystem | StorageFull
            )
        {
            fs::write(blueprint.scratch.join(IMAGE_AT_FAULT), "").ok();
        }
        error
    }
}

pub(crate) fn run_outer(file: &Path) -> io::Result<ExitCode> {
    // Start a new session so that signals to the worker's terminal do not reach containers, which
    // get a grace period instead.
    setsid()?;
    // Wait until the worker has moved this process into its cgroup. The read is unbuffered, because
    // the remaining input belongs to the container.
    if rustix::io::read(io::stdin(), &mut [0u8; 1])? == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    let blueprint = read(file)?;
    if let Some(job) = &blueprint.engine {
        return crate::engine::run_shim(&blueprint, job).map(|()| ExitCode::SUCCESS);
    }
    blueprint.ids.enter()?;
    unshare(UnshareFlags::NEWNS | UnshareFlags::NEWPID)
        .map_err(error_context("create namespaces"))?;
    Ok(code(Command::new("/proc/self/exe").args([HELPER_SUBCOMMAND, "hold"]).arg(file).status()?))
}

pub(crate) fn run_inner(file: &Path) -> io::Result<ExitCode> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    umask(Mode::from_raw_mode(0o022));
    let blueprint = read(file)?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount("proc", "/proc", "proc", flags | MountFlags::NOEXEC, None::<&std::ffi::CStr>)
        .map_err(error_context("mount /proc"))?;
    let groups = HostCgroups::open().map_err(error_context(CGROUPS))?;
    mount("tmpfs", STAGE, "tmpfs", flags, c"mode=755").map_err(error_context("mount a tmpfs"))?;
    std::env::set_current_dir(STAGE)?;
    groups
        .stage(&blueprint.worker_cgroups)
        .map_err(error_context("mount the container's cgroups"))?;
    let mut points = rootfs::assemble(&blueprint)?;
    if blueprint.has_prepared_network() {
        network::create_namespace()?;
    }
    let firewall = match &blueprint.networking {
        Networking::Internet(open) => {
            Some(Firewall::install(open, &blueprint.closed_networks_file)?)
        }
        Networking::None | Networking::Host => None,
    };
    if let Some(private) = &blueprint.private_network {
        network::in_namespace(|| private.attach())?;
    }
    fs::write(
        "config.json",
        specification::build(&blueprint, Path::new(STAGE), &mut points)?.to_string(),
    )?;
    // The dynamic loader runs the libraries in `ld.so.preload` inside the init process before that
    // process reports readiness. A failure to start costs the renter nothing, so an image must not
    // be able to run its own code and then feign one.
    if fs::symlink_metadata(
        points.on_host(&points.resolve_dir(Path::new("/etc"))?).join("ld.so.preload"),
    )
    .is_ok()
    {
        fs::write(blueprint.scratch.join(IMAGE_AT_FAULT), "")?;
    }
    let mut crun = Command::new(&blueprint.crun);
    crun.args([
        "--root",
        &format!("{STAGE}/state"),
        "--cgroup-manager=disabled",
        "run",
        "--no-new-keyring",
        "job",
    ]);
    let mut crun = crun.spawn().map_err(error_context(blueprint.crun.display()))?;
    thread::spawn(move || watch(&blueprint, firewall));
    Ok(code(crun.wait()?))
}

/// Exits this process, and with it the container, if a disk quota is exceeded or the firewall
/// cannot be refreshed.
fn watch(blueprint: &Blueprint, mut firewall: Option<Firewall>) {
    let mut monitor = QuotaMonitor::new(&blueprint.quotas, &blueprint.scratch);
    for check in (0..CHECKS_PER_FIREWALL_REFRESH).cycle() {
        thread::sleep(POLL_INTERVAL);
        let firewall_error =
            firewall.as_mut().filter(|_| check == 0).and_then(|firewall| firewall.refresh().err());
        let reason = monitor
            .check()
            .map(|reason| format!("{OVER_QUOTA}{reason}"))
            .or(firewall_error.map(|error| error.to_string()));
        if let Some(reason) = reason {
            writeln!(io::stderr(), "{reason}").ok();
            std::process::exit(1);
        }
    }
}

fn read(file: &Path) -> io::Result<Blueprint> {
    Ok(serde_json::from_slice(&fs::read(file).map_err(error_context(file.display()))?)?)
}

fn code(status: ExitStatus) -> ExitCode {
    if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
