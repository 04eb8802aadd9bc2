//! The state that array leases share and that other runners do not need. It is separate from
//! `RunnerEnv` because the types here are built on `Job`, which contains the `RunnerEnv`.

use super::programs::ProgramHost;
use crate::{run::models::LoadedModels, swarm::Swarms};
use std::{fmt, sync::Arc};

/// The runtimes and the caches that outlive an array lease.
pub(crate) struct ArrayEnv {
    pub(crate) programs: Arc<ProgramHost>,
    pub(crate) swarms: Arc<Swarms>,
    pub(in crate::run) models: LoadedModels,
}

impl ArrayEnv {
    pub(crate) fn new(programs: Arc<ProgramHost>, swarms: Arc<Swarms>) -> Self {
        Self { programs, swarms, models: LoadedModels::default() }
    }
}

// The fields are omitted because they hold the data of jobs.
impl fmt::Debug for ArrayEnv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ArrayEnv").finish_non_exhaustive()
    }
}
