//! The resources that have been prepared from a job's bundle, which all of its leases share.

use super::{buckets::BucketAccess, volumes::MountedVolume};
use super::{
    container::plan::ContainerPlan, pack::Unpacked, stdin::StdinSource, stop::GRACE_S_MAX,
};
use crate::swarm::Swarm;
use crate::{
    agent::Array,
    launcher::wire::{JobSetup, Secrets},
};
use matrixai_proto::v1;
use matrixai_protocol::array::{Program, Work};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The resources prepared from a job's bundle. They are empty for a job without a bundle.
#[derive(Debug, Default)]
pub(super) struct PreparedJob {
    pub(super) salt: Vec<u8>,
    /// The bundle's program (command, environment and outputs) and its checkpoint directory.
    pub(super) program: Option<(Program, String)>,
    pub(super) secrets: Option<Secrets>,
    /// The keys of the encrypted jobs whose outputs this job receives.
    pub(super) source_keys: Vec<matrixai_encryption::Cipher>,
    /// The files that are hard-linked into each task's directory. A container has its own in its
    /// plan.
    pub(super) files: Option<Arc<Unpacked>>,
    /// The directory with the uploaded files that belong into a workspace's kept directory.
    pub(super) kept_inputs: Option<PathBuf>,
    pub(super) container: Option<Arc<ContainerPlan>>,
    pub(super) volumes: Vec<Arc<MountedVolume>>,
    /// The access to the bucket that receives the tasks' outputs.
    pub(super) output_bucket: Option<Arc<BucketAccess>>,
    /// The exchange of the job's files with its other machines, which lasts as long as this value.
    pub(super) _swarm: Option<Arc<Swarm>>,
    /// Whether everything that tasks create is saved as output, so that no output can be missing.
    pub(super) collects_all: bool,
    pub(super) stdin: Option<StdinSource>,
    pub(super) interaction: Option<v1::Interaction>,
    /// The reason why no task can start here, if any. It may quote the private bundle, so it goes
    /// into task records and not into the ledger.
    pub(super) obstacle: Option<String>,
}

impl PreparedJob {
    /// Whether the job's task waits for its owner and has no command of its own.
    pub(super) fn is_workspace(&self) -> bool {
        self.interaction.is_some_and(|interaction| !interaction.runs_command)
    }

    /// Returns the settings that a launcher needs to run the tasks of this lease.
    pub(super) fn job_setup(&self, array: &Array, launcher_dir: &Path) -> JobSetup {
        let program = &array.program;
        let variable = |(name, value): &(String, String)| v1::Variable {
            name: name.clone(),
            value: value.clone(),
        };
        let spec = &array.spec;
        let is_alone = spec.tasks == 1 || spec.per_machine == 1 || spec.gang;
        JobSetup {
            // One core is the default, and says nothing about a machine that is paid for as a whole.
            has_whole_machine: spec.form.cores == 1
                && (self.is_workspace() || is_alone && array.agreement.is_some()),
            is_verified: array.verified,
            argv: if let Work::Command(argv) = &program.work { argv.clone() } else { Vec::new() },
            env: program.env.iter().map(variable).collect(),
            job: hex::encode(array.job),
            time_limit_s: array.spec.time_limit_s,
            launcher_dir: launcher_dir.display().to_string(),
            outputs: program.outputs.clone(),
            tasks: array.spec.tasks,
            hosts: array.hosts.join(","),
            grace_s: array.spec.grace_s.min(GRACE_S_MAX),
            checkpoint: array
                .checkpoint
                .as_ref()
                .map(|checkpoint| checkpoint.dir.clone())
                .unwrap_or_default(),
            secrets: self.secrets.clone(),
            collects_all: self.collects_all,
            interaction: self.interaction,
            has_input: self.stdin.is_some(),
            ..JobSetup::default()
        }
    }

    /// Returns the lease with the ledger's program replaced by the one in the bundle.
    pub(super) fn apply_to(&self, array: &Array) -> Array {
        let mut array = array.clone();
        if let Some((Program { work, env, outputs, .. }, dir)) = self.program.clone() {
            array.program = Arc::new(Program { work, env, outputs, ..(*array.program).clone() });
            if let Some(checkpoint) = array.checkpoint.as_mut().filter(|_| !dir.is_empty()) {
                checkpoint.dir = dir;
            }
        }
        array
    }
}
