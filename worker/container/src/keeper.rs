//! The two processes around a container. The outer one enters namespaces; the inner one is the first of a numbering of its own, mounts the
//! root, connects the network, runs crun and watches the disk. When either ends the system ends all the rest, and takes the mounts away.

use crate::{
    blueprint::{Blueprint, Networking},
    cgroup::{CGROUPS, HostGroups},
    doing,
    ids::{VERB, leave},
    network::Firewall,
    quota::{LOOK_EVERY, OVER_QUOTA, Watchman},
    root, specification,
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

/// Where the inner process puts everything together, on a file system in memory. The container's root must be able to pass through all
/// folders above it, which it cannot in a data folder; and crun refuses to start where it sees both versions of control groups.
pub(crate) const STAGE: &str = CGROUPS;
/// Looks at the disk between two at the host's networks.
const NETWORKS_EVERY: u32 = 20;
/// The file in the scratch folder that says that the image is responsible if the container does not start. The container cannot reach it.
const IMAGE_AT_FAULT: &str = "image-at-fault";

/// Whether the image, and not the machine, is responsible for a container that did not start. `scratch` is that of its blueprint.
pub fn is_image_at_fault(scratch: &Path) -> bool {
    scratch.join(IMAGE_AT_FAULT).exists()
}

/// Records that an error comes from the contents of the image, unless the machine ran out of something.
pub(crate) fn blame_image(blueprint: &Blueprint) -> impl FnOnce(io::Error) -> io::Error {
    use io::ErrorKind::{OutOfMemory, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    move |error| {
        if !blueprint.layers.is_empty()
            && !matches!(error.kind(), OutOfMemory | QuotaExceeded | ReadOnlyFilesystem | StorageFull)
        {
            fs::write(blueprint.scratch.join(IMAGE_AT_FAULT), "").ok();
        }
        error
    }
}

pub(crate) fn outside(file: &Path) -> io::Result<ExitCode> {
    // A signal to the worker's terminal is not for containers: they get notice.
    setsid()?;
    // Meanwhile it is put into its control group. Not through a buffer: what follows is the container's.
    if rustix::io::read(io::stdin(), &mut [0u8; 1])? == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    let blueprint = read(file)?;
    if let Some(job) = &blueprint.engine {
        return crate::engine::keep(&blueprint, job).map(|()| ExitCode::SUCCESS);
    }
    blueprint.ids.enter()?;
    leave(UnshareFlags::NEWNS | UnshareFlags::NEWPID).map_err(doing("make namespaces"))?;
    Ok(code(Command::new("/proc/self/exe").args([VERB, "hold"]).arg(file).status()?))
}

pub(crate) fn inside(file: &Path) -> io::Result<ExitCode> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    umask(Mode::from_raw_mode(0o022));
    let blueprint = read(file)?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount("proc", "/proc", "proc", flags | MountFlags::NOEXEC, None::<&std::ffi::CStr>)
        .map_err(doing("mount /proc"))?;
    let groups = HostGroups::open().map_err(doing(CGROUPS))?;
    mount("tmpfs", STAGE, "tmpfs", flags, c"mode=755").map_err(doing("mount a tmpfs"))?;
    std::env::set_current_dir(STAGE)?;
    groups.stage(&blueprint.worker_cgroups).map_err(doing("show the container its control groups"))?;
    let mut points = root::assemble(&blueprint)?;
    let firewall = match &blueprint.networking {
        Networking::Internet(open) => Some(Firewall::raise(open, &blueprint.closed_networks_file)?),
        Networking::None | Networking::Host => None,
    };
    fs::write("config.json", specification::of(&blueprint, Path::new(STAGE), &mut points)?.to_string())?;
    // The loader runs the libraries that this file names inside the first process, before that reports that it is ready. A failure to start
    // costs the renter nothing, so an image must not be able to run its own code and then feign one.
    if fs::symlink_metadata(points.on_host(&points.folder(Path::new("/etc"))?).join("ld.so.preload")).is_ok() {
        fs::write(blueprint.scratch.join(IMAGE_AT_FAULT), "")?;
    }
    let mut crun = Command::new(&blueprint.crun);
    crun.args(["--root", &format!("{STAGE}/state"), "--cgroup-manager=disabled", "run", "--no-new-keyring", "job"]);
    let mut crun = crun.spawn().map_err(doing(blueprint.crun.display()))?;
    thread::spawn(move || watch(&blueprint, firewall));
    Ok(code(crun.wait()?))
}

/// Ends this process, and with it the container, when that has written too much or its network can no longer be closed.
fn watch(blueprint: &Blueprint, mut firewall: Option<Firewall>) {
    let mut watchman = Watchman::new(&blueprint.quotas, &blueprint.scratch);
    for look in (0..NETWORKS_EVERY).cycle() {
        thread::sleep(LOOK_EVERY);
        let open = firewall.as_mut().filter(|_| look == 0).and_then(|firewall| firewall.renew().err());
        let why = watchman.look().map(|why| format!("{OVER_QUOTA}{why}")).or(open.map(|error| error.to_string()));
        if let Some(why) = why {
            writeln!(io::stderr(), "{why}").ok();
            std::process::exit(1);
        }
    }
}

fn read(file: &Path) -> io::Result<Blueprint> {
    Ok(serde_json::from_slice(&fs::read(file).map_err(doing(file.display()))?)?)
}

fn code(status: ExitStatus) -> ExitCode {
    if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
