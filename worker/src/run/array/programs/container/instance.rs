//! The worker's side of one container: its directories, its shim process, and the shim's log.

use super::{
    plan::{ContainerPlan, variables},
    resources::BLOCKED_NETWORKS_FILE,
};
use crate::{
    hardware,
    launcher::{self, CONTAINED, IN_ENGINE, WORK_UPPER_DIR, wire::JobSetup},
    run::array::programs::{
        dirs::{OwnedDir, Owner, set_owner},
        limits::LAUNCHER_BYTES,
        work_area::WorkArea,
    },
};
use matrixai_container::{
    Bind, Blueprint, DISK_FULL, DiskQuota, EngineJob, IdMap, OVER_QUOTA, RESERVED_DIR,
    is_image_at_fault, shim_command,
};
use matrixai_proto::v1::Variable;
use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::PathBuf,
    process::Child,
    sync::{Arc, atomic::Ordering},
};

/// The names of the launcher's directory and of the log file of the shim and the runtime.
const HOME: &str = "home";
const SHIM_LOG: &str = "said";
const SHIM_LOG_BYTES_MAX: u64 = 16 << 10;
/// The warning that old versions of crun print for each system call that their libseccomp does not
/// know.
const HARMLESS_WARNING: &str = "unknown seccomp syscall";
const SCRATCH: &str = "scratch";
/// Words that appear in the errors of programs that failed to change user or file ownership.
const ID_WORDS: [&str; 8] =
    ["chown", "ownership", "setuid", "setgid", "seteuid", "setegid", "setgroups", "setresuid"];

/// A container instance. Dropping it removes its directories, which must happen only after its shim
/// has exited.
#[derive(Debug)]
pub(in crate::run::array::programs) struct ContainerInstance {
    area: OwnedDir,
    plan: Arc<ContainerPlan>,
    gpu_list: Vec<u32>,
    /// The environment variables that the container's GPUs add, and the GPUs' names inside the
    /// container.
    env: Vec<Variable>,
    pub(in crate::run::array::programs) gpus: String,
}

impl ContainerInstance {
    /// Starts a shim, which waits for one byte on the channel before it creates the container. This
    /// call blocks.
    pub(in crate::run::array::programs) fn start(
        work_area: &WorkArea,
        plan: Arc<ContainerPlan>,
        gpu_list: Vec<u32>,
    ) -> io::Result<(Self, UnixStream, Child)> {
        let area = work_area.programs.create_private_dir('c')?;
        let (home, scratch, inside) =
            (area.0.join(HOME), area.0.join(SCRATCH), format!("{RESERVED_DIR}/{HOME}"));
        [&home, &scratch].into_iter().try_for_each(fs::create_dir)?;
        set_owner(&home, plan.owner())?;
        let (devices, gpus) = plan.resources.gpus(&gpu_list)?;
        let devices = if plan.layers.is_empty() { devices.for_host_system() } else { devices };
        let (mut command, mut binds) = plan.resources.runtime.own_program()?;
        let engine = plan.resources.runtime.engine.clone().map(|engine| EngineJob {
            engine,
            image: plan.engine_image.clone(),
            shared: plan.checkpoint.clone(),
            volumes: plan.volume_sources(),
            memory_bytes: if plan.memory_bytes == 0 {
                0
            } else {
                plan.memory_bytes + LAUNCHER_BYTES
            },
            cores: work_area.core_count().min(hardware::cores()),
            processes: plan.resources.settings.processes_max,
        });
        command.extend(
            [launcher::LAUNCHER_SUBCOMMAND, if engine.is_some() { IN_ENGINE } else { CONTAINED }]
                .map(str::to_owned),
        );
        binds.push(Bind { writable: true, ..Bind::read_only(&home, &inside) });
        binds.extend_from_slice(&plan.binds);
        let complaint = format!(
            "it wrote more than {} MiB; request more disk space with --disk-gib",
            plan.disk_bytes >> 20
        );
        let written = DiskQuota {
            folders: vec![scratch.clone(), home.clone()],
            bytes: plan.disk_bytes,
            complaint,
        };
        let env = variables(&devices.env).collect();
        let blueprint = Blueprint {
            crun: plan.resources.runtime.crun.clone(),
            crun_ignores_default_errno: plan.resources.runtime.crun_ignores_default_errno,
            engine,
            ids: plan.ids,
            user: plan.user.clone(),
            layers: plan.layer_dirs(),
            scratch,
            working_dir: plan.working_dir.clone(),
            files: plan.files.as_ref().map(|files| files.root.clone()),
            made: home.join(WORK_UPPER_DIR),
            binds,
            command,
            command_dir: inside,
            networking: plan.networking.clone(),
            private_network: plan.private_network.clone(),
            closed_networks_file: plan.resources.dir.0.join(BLOCKED_NETWORKS_FILE),
            worker_cgroups: fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
            devices,
            shm_bytes: if plan.memory_bytes == 0 {
                work_area.ram_bytes()
            } else {
                plan.memory_bytes
            } / 2,
            quotas: [written].into_iter().chain(plan.quotas.iter().cloned()).collect(),
        };
        let file = area.0.join("blueprint.json");
        fs::write(&file, serde_json::to_vec(&blueprint)?)?;
        let ((ours, theirs), log) = (UnixStream::pair()?, File::create(area.0.join(SHIM_LOG))?);
        let process = shim_command(&file)
            .stdin(OwnedFd::from(theirs))
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok((Self { area, plan, gpu_list, env, gpus }, ours, process))
    }

    pub(in crate::run::array::programs) fn home(&self) -> PathBuf {
        self.area.0.join(HOME)
    }

    pub(in crate::run::array::programs) fn owner(&self) -> Owner {
        self.plan.owner()
    }

    pub(in crate::run::array::programs) fn processes_max(&self) -> u32 {
        self.plan.resources.settings.processes_max
    }

    /// Whether the container cannot be reused, because an engine runs it or it has the address of a
    /// particular task.
    pub(in crate::run::array::programs) fn runs_one_task(&self) -> bool {
        self.uses_engine() || self.plan.private_network.is_some()
    }

    fn uses_engine(&self) -> bool {
        self.plan.resources.runtime.engine.is_some()
    }

    /// Whether the container has this plan and these GPUs, so that it can be reused.
    pub(in crate::run::array::programs) fn matches(
        &self,
        plan: &Arc<ContainerPlan>,
        gpu_list: &[u32],
    ) -> bool {
        Arc::ptr_eq(&self.plan, plan) && self.gpu_list == gpu_list
    }

    /// Adds the container's directories and environment to a launcher's job setup.
    pub(in crate::run::array::programs) fn extend_setup(&self, setup: JobSetup) -> JobSetup {
        let ContainerPlan { working_dir, start_dir, env, .. } = &*self.plan;
        JobSetup {
            working_dir: working_dir.clone(),
            start_dir: start_dir.clone(),
            base_env: [&env[..], &self.env].concat(),
            ..setup
        }
    }

    /// Returns the log of the shim and the runtime, which explains why the container exited.
    pub(in crate::run::array::programs) fn shim_log(&self) -> String {
        let mut bytes = Vec::new();
        File::open(self.area.0.join(SHIM_LOG))
            .and_then(|file| file.take(SHIM_LOG_BYTES_MAX).read_to_end(&mut bytes))
            .ok();
        let log = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> =
            log.lines().filter(|line| !line.contains(HARMLESS_WARNING)).collect();
        lines.join("\n").trim().trim_start_matches("matrixai: ").to_owned()
    }

    /// Records that the container's init process is ready, so that the job's code may run from now
    /// on.
    pub(in crate::run::array::programs) fn mark_started(&self) {
        self.plan.has_run.store(true, Ordering::Relaxed);
    }

    /// Whether the job's image or files, and not the machine, prevented the container from
    /// starting.
    pub(in crate::run::array::programs) fn is_job_at_fault(&self) -> bool {
        is_image_at_fault(&self.area.0.join(SCRATCH))
            || self.quota_violation().is_some_and(|reason| reason != DISK_FULL)
    }

    /// Returns the quota message if the container was killed for disk usage.
    pub(in crate::run::array::programs) fn quota_violation(&self) -> Option<String> {
        self.shim_log().lines().find_map(|line| line.strip_prefix(OVER_QUOTA)).map(str::to_owned)
    }

    /// Returns a hint for a failed task whose errors concern user IDs that are not mapped on this
    /// machine.
    pub(in crate::run::array::programs) fn explanation(&self, errors: &[u8]) -> Option<String> {
        let errors = (self.plan.ids == IdMap::Single && !self.uses_engine())
            .then(|| String::from_utf8_lossy(errors).to_lowercase())?;
        ID_WORDS.iter().any(|word| errors.contains(word)).then(|| {
            let uid = self.plan.user.uid;
            format!(
                "on this machine a container has the single user {uid}, so a program cannot \
                 switch users or change file ownership. More users are available if the worker \
                 runs as root or has a range in /etc/subuid"
            )
        })
    }
}
