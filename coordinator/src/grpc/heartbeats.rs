//! Answers the heartbeats that workers send to every coordinator of a cluster that tolerates a
//! dishonest one, and passes those that count to the core.

use crate::{core::Event, shared::Shared};
use matrixai_proto::{
    heartbeat::{self, Heartbeat, HeartbeatServer},
    v1::{HeartbeatReply, HeartbeatRequest},
};
use matrixai_state::{Signer, ids::MachineId};
use std::{
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};
use tonic::Status;

/// The time for which idle machines' heartbeats are collected, because waking the replica costs more
/// than recording one. It is far below the margin of a heartbeat's validity.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of heartbeats that wait for the replica.
const BATCH_MAX: usize = 16_384;

/// The state that all heartbeat calls of this process share.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    server: OnceLock<HeartbeatServer>,
    /// The heartbeats whose replies have granted a pause. A task delivers them while there are any.
    batch: Mutex<Vec<(MachineId, Heartbeat)>>,
}

impl Heartbeats {
    /// Counts a machine as online if it has answered this coordinator's recent challenge.
    pub(super) fn answer(
        self: &Arc<Self>,
        shared: &Shared,
        request: &HeartbeatRequest,
    ) -> Result<HeartbeatReply, Status> {
        let (state, running) = (shared.stale_view()?, shared.running()?);
        let request =
            self.server()?.authenticate(state.cluster_id(), request).ok_or_else(|| {
                Status::unauthenticated("a heartbeat needs a signed claim or a valid MAC")
            })?;
        let Some(Signer::Machine(machine, _)) = state.key_role(&request.key) else {
            return Err(Status::permission_denied("only an enrolled machine can send heartbeats"));
        };
        let is_rented = state.machine(machine).is_some_and(|row| row.agreement.is_some());
        let pause_ms = if is_rented { 0 } else { heartbeat::pause_ms(state.online_count()) };
        let assignments = state.assignments(machine).into_iter().map(|of| of.key).collect();
        let now_ms = running.status.borrow().ledger_ms;
        let (reply, counted) = request.answer(shared.node_signer(), now_ms, pause_ms, assignments);
        match counted {
            Some(beat) if beat.pause_ms > 0 => self.add_to_batch(shared, machine, beat)?,
            Some(beat) => running.replica.notify(Event::Heartbeats(vec![(machine, beat)]))?,
            None => {}
        }
        Ok(reply)
    }

    fn server(&self) -> Result<&HeartbeatServer, Status> {
        if let Some(server) = self.server.get() {
            return Ok(server);
        }
        let server = HeartbeatServer::new()
            .map_err(|_| Status::internal("the system's random source has failed"))?;
        Ok(self.server.get_or_init(|| server))
    }

    fn batch(&self) -> MutexGuard<'_, Vec<(MachineId, Heartbeat)>> {
        self.batch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add_to_batch(
        self: &Arc<Self>,
        shared: &Shared,
        machine: MachineId,
        heartbeat: Heartbeat,
    ) -> Result<(), Status> {
        let mut batch = self.batch();
        if batch.len() >= BATCH_MAX {
            return Err(Status::resource_exhausted(
                "too many heartbeats are queued at this coordinator: try again shortly",
            ));
        }
        batch.push((machine, heartbeat));
        if batch.len() == 1 {
            tokio::spawn(Arc::clone(self).deliver_batch(shared.clone()));
        }
        Ok(())
    }

    /// Delivers the batch after a delay. It is kept while the replica's mailbox is full, because its
    /// machines have been promised their pauses.
    async fn deliver_batch(self: Arc<Self>, shared: Shared) {
        let Ok(running) = shared.running() else { return };
        loop {
            tokio::time::sleep(BATCH_DELAY).await;
            let mut batch = self.batch();
            let result = running.replica.notify(Event::Heartbeats(batch.clone()));
            if !result.is_err_and(|status| status.code() == tonic::Code::ResourceExhausted) {
                return batch.clear();
            }
        }
    }
}
