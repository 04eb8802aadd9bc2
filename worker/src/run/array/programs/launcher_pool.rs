//! Keeps idle launchers for a short time, so that the next lease of the same account need not start
//! new ones.

use super::{
    container::plan::ContainerPlan, prepared::PreparedJob, slot::Launcher, work_area::WorkArea,
};
use crate::{agent::Array, artifacts::blocking};
use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The time for which an idle launcher process is kept for the next lease.
const IDLE_LAUNCHER_TTL: Duration = Duration::from_secs(10);

/// The account that may reuse a launcher, and the only job that may do so if the program is verified.
type LauncherUser = ([u8; 20], Option<[u8; 20]>);

/// An idle launcher. It is reused only for the same account, since programs could have changed its
/// directory. That of a verified program is reused only for the same job, whose results it may hold.
#[derive(Debug)]
struct IdleLauncher {
    user: LauncherUser,
    since: Instant,
    launcher: Launcher,
}

/// The idle launcher processes of this machine, which can start the tasks of a later lease.
#[derive(Debug, Clone, Default)]
pub(super) struct LauncherPool {
    idle: Arc<Mutex<Vec<IdleLauncher>>>,
}

impl LauncherPool {
    /// Returns a launcher for this job, container and GPUs: an idle one of the same account, or a
    /// new one.
    pub(super) async fn take(
        &self,
        work_area: &WorkArea,
        (array, prepared): (&Array, &PreparedJob),
        plan: Option<Arc<ContainerPlan>>,
        gpus: &[u32],
    ) -> io::Result<Launcher> {
        let others: Vec<IdleLauncher>;
        let found = {
            let mut idle = self.idle();
            // Stop the idle launchers of other accounts, whose cores are now needed, and any whose
            // mounts hide more than a new launcher's would.
            (*idle, others) = std::mem::take(&mut *idle)
                .into_iter()
                .partition(|idle| idle.user == user(array) && !idle.launcher.hides_too_much());
            let fits = idle.iter().rposition(|idle| idle.launcher.matches(plan.as_ref(), gpus));
            fits.map(|at| idle.remove(at))
        };
        drop(others);
        let mut launcher = match (found, plan) {
            (Some(found), _) => found.launcher,
            (None, Some(plan)) => Launcher::start_in_container(work_area, plan, gpus).await?,
            (None, None) => {
                // An encrypted job gets a guest's private `/tmp`, whatever the coordinator calls it.
                let (work_area, guest) = (work_area.clone(), array.guest || array.is_encrypted);
                // A verified program could otherwise send its results to a buyer who does not pay.
                let offline = array.guest && array.verified;
                // The blocking task registers the launcher's channel with the caller's runtime.
                blocking(move || Launcher::start(&work_area, guest, offline)).await?
            }
        };
        launcher.serve(array, prepared);
        Ok(launcher)
    }

    /// Keeps an idle launcher for the next lease, for a limited time.
    pub(super) fn park(&self, array: &Array, launcher: Launcher) {
        self.idle().push(IdleLauncher { user: user(array), since: Instant::now(), launcher });
        let pool = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(IDLE_LAUNCHER_TTL).await;
            pool.idle().retain(|idle| idle.since.elapsed() < IDLE_LAUNCHER_TTL);
        });
    }

    fn idle(&self) -> MutexGuard<'_, Vec<IdleLauncher>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns who may reuse a lease's launchers. The owner always counts, because that of an encrypted job is a secret id.
fn user(array: &Array) -> LauncherUser {
    (array.owner, array.verified.then_some(array.job))
}
