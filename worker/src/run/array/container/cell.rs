//! One container from the worker's side: its folders, its keeper, and what that said when it ended.

use super::{
    super::{
        folder::{Owner, TaskFolder, Workplace, give_to},
        limits::LAUNCHER_BYTES,
    },
    CLOSED_NETWORKS, ContainerPlan,
    plan::variables,
};
use crate::{
    hardware,
    launcher::{self, CONTAINED, IN_ENGINE, MADE, wire::Setup},
};
use matrixai_container::{
    Bind, Blueprint, DISK_FULL, DiskQuota, EngineJob, IdMap, OVER_QUOTA, OWN, is_image_at_fault, keeper,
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

/// The launcher's folder, and the file with what keeper and runtime write.
const HOME: &str = "home";
const SAID: &str = "said";
const SAID_BYTES_MAX: u64 = 16 << 10;
/// Old versions of crun warn with these words about each system call that their libseccomp does not know.
const HARMLESS_WARNING: &str = "unknown seccomp syscall";
const SCRATCH: &str = "scratch";
/// What errors of programs say that could not become another user, or give a file to one.
const ID_WORDS: [&str; 8] = ["chown", "ownership", "setuid", "setgid", "seteuid", "setegid", "setgroups", "setresuid"];

/// Its folders are removed when this is dropped, which must be after its keeper has ended.
#[derive(Debug)]
pub(in crate::run::array) struct Cell {
    area: TaskFolder,
    plan: Arc<ContainerPlan>,
    cards: Vec<u32>,
    /// What its GPUs add to the environment, and their names in it.
    env: Vec<Variable>,
    pub(in crate::run::array) gpus: String,
}

impl Cell {
    /// Starts a keeper, which waits for a byte on the channel before it makes the container. Blocks.
    pub(in crate::run::array) fn start(
        workplace: &Workplace,
        plan: Arc<ContainerPlan>,
        cards: Vec<u32>,
    ) -> io::Result<(Self, UnixStream, Child)> {
        let area = workplace.closed_folder('c')?;
        let (home, scratch, inside) = (area.0.join(HOME), area.0.join(SCRATCH), format!("{OWN}/{HOME}"));
        [&home, &scratch].into_iter().try_for_each(fs::create_dir)?;
        give_to(&home, plan.owner())?;
        let (devices, gpus) = plan.equipment.gpus(&cards)?;
        let devices = if plan.layers.is_empty() { devices.for_host_system() } else { devices };
        let (mut command, mut binds) = plan.equipment.runtime.own_program()?;
        let engine = plan.equipment.runtime.engine.clone().map(|engine| EngineJob {
            engine,
            image: plan.lent.clone(),
            shared: plan.checkpoint.clone(),
            memory_bytes: if plan.memory_bytes == 0 { 0 } else { plan.memory_bytes + LAUNCHER_BYTES },
            cores: workplace.core_count().min(hardware::cores()),
            processes: plan.equipment.settings.processes_max,
        });
        command.extend([launcher::VERB, if engine.is_some() { IN_ENGINE } else { CONTAINED }].map(str::to_owned));
        binds.push(Bind { writable: true, ..Bind::shown(&home, &inside) });
        binds.extend_from_slice(&plan.binds);
        let complaint =
            format!("it wrote more than {} MiB; a job asks for more with --disk-gib", plan.disk_bytes >> 20);
        let written = DiskQuota { folders: vec![scratch.clone(), home.clone()], bytes: plan.disk_bytes, complaint };
        let env = variables(&devices.env).collect();
        let blueprint = Blueprint {
            crun: plan.equipment.runtime.crun.clone(),
            crun_ignores_default_errno: plan.equipment.runtime.crun_ignores_default_errno,
            engine,
            ids: plan.ids,
            user: plan.user.clone(),
            layers: plan.folders(),
            scratch,
            working_dir: plan.working_dir.clone(),
            files: plan.files.as_ref().map(|files| files.root.clone()),
            made: home.join(MADE),
            binds,
            command,
            command_dir: inside,
            networking: plan.networking.clone(),
            closed_networks_file: plan.equipment.folder.0.join(CLOSED_NETWORKS),
            worker_cgroups: fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
            devices,
            shm_bytes: if plan.memory_bytes == 0 { workplace.ram_bytes() } else { plan.memory_bytes } / 2,
            quotas: [written].into_iter().chain(plan.quotas.iter().cloned()).collect(),
        };
        let file = area.0.join("blueprint.json");
        fs::write(&file, serde_json::to_vec(&blueprint)?)?;
        let ((ours, theirs), said) = (UnixStream::pair()?, File::create(area.0.join(SAID))?);
        let process = keeper(&file).stdin(OwnedFd::from(theirs)).stdout(said.try_clone()?).stderr(said).spawn()?;
        Ok((Self { area, plan, cards, env, gpus }, ours, process))
    }

    pub(in crate::run::array) fn home(&self) -> PathBuf {
        self.area.0.join(HOME)
    }

    pub(in crate::run::array) fn owner(&self) -> Owner {
        self.plan.owner()
    }

    pub(in crate::run::array) fn processes_max(&self) -> u32 {
        self.plan.equipment.settings.processes_max
    }

    /// Whether an engine runs it, and so a single task.
    pub(in crate::run::array) fn is_engines(&self) -> bool {
        self.plan.equipment.runtime.engine.is_some()
    }

    /// Whether it is what a new one would be.
    pub(in crate::run::array) fn is_of(&self, plan: &Arc<ContainerPlan>, cards: &[u32]) -> bool {
        Arc::ptr_eq(&self.plan, plan) && self.cards == cards
    }

    /// Adds what its launcher has to know of it.
    pub(in crate::run::array) fn tell(&self, setup: Setup) -> Setup {
        let ContainerPlan { working_dir, start_dir, env, .. } = &*self.plan;
        Setup {
            working_dir: working_dir.clone(),
            start_dir: start_dir.clone(),
            base_env: [&env[..], &self.env].concat(),
            ..setup
        }
    }

    /// What was said of its end.
    pub(in crate::run::array) fn last_words(&self) -> String {
        let mut bytes = Vec::new();
        File::open(self.area.0.join(SAID)).and_then(|file| file.take(SAID_BYTES_MAX).read_to_end(&mut bytes)).ok();
        let said = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = said.lines().filter(|line| !line.contains(HARMLESS_WARNING)).collect();
        lines.join("\n").trim().trim_start_matches("matrixai: ").to_owned()
    }

    /// Records that its first process is ready, so that code of the job runs from now on.
    pub(in crate::run::array) fn note_started(&self) {
        self.plan.has_run.store(true, Ordering::Relaxed);
    }

    /// Whether the job's image or files, and not the machine, kept it from starting.
    pub(in crate::run::array) fn is_job_at_fault(&self) -> bool {
        is_image_at_fault(&self.area.0.join(SCRATCH)) || self.excess().is_some_and(|why| why != DISK_FULL)
    }

    /// Why it was ended, if that was for what it wrote.
    pub(in crate::run::array) fn excess(&self) -> Option<String> {
        self.last_words().lines().find_map(|line| line.strip_prefix(OVER_QUOTA)).map(str::to_owned)
    }

    /// What explains the errors of a task that failed, if they are about ids that it cannot have here.
    pub(in crate::run::array) fn explanation(&self, errors: &[u8]) -> Option<String> {
        let errors = (self.plan.ids == IdMap::Single && !self.is_engines())
            .then(|| String::from_utf8_lossy(errors).to_lowercase())?;
        ID_WORDS.iter().any(|word| errors.contains(word)).then(|| {
            let uid = self.plan.user.uid;
            format!("on this machine a container has the single user {uid}: nothing can become another, or belong to one. Its worker has more as root, or with a range in /etc/subuid")
        })
    }
}
