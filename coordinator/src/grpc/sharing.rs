//! The `Sharing` service, which holds machines' enrolment requests until their owner signs them.
//! Requests never reach the log and are kept for a few seconds. Each is validated like the eventual
//! enrolment, so an owner is never shown one that the ledger would refuse.

mod pending_enrolments;

use super::convert;
use crate::{ingress, shared::Shared};
use matrixai_proto::v1::{
    EnrolMachine, Inventory, KnockReply, KnockRequest, ListKnocksReply, ListKnocksRequest,
    WaitingMachine, sharing_server::Sharing,
};
use matrixai_state::{
    Refusal,
    ids::{AccountId, Key, MachineId},
    machines::{INVENTORY_GPUS_MAX, INVENTORY_ISA_MAX, INVENTORY_TEXT_BYTES_MAX},
};
use matrixai_transport::Caller;
use pending_enrolments::{EnrolmentRequest, InvitationKey, LimitExceeded, PendingEnrolments};
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};
use tonic::{Request, Response, Status};

/// The implementation of the `Sharing` gRPC service.
#[derive(Debug)]
pub(crate) struct SharingService {
    pub(crate) shared: Shared,
    pub(super) pending: Mutex<PendingEnrolments>,
}

#[tonic::async_trait]
impl Sharing for SharingService {
    async fn knock(&self, request: Request<KnockRequest>) -> Result<Response<KnockReply>, Status> {
        let from = request.extensions().get::<Caller>().and_then(Caller::network);
        let KnockRequest { owner, invitation, enrolment } = request.into_inner();
        let invited = invited(&owner, &invitation)?;
        let enrolment =
            enrolment.ok_or_else(|| Status::invalid_argument("the request has no enrolment"))?;
        let key = validate_enrolment(&enrolment)?;
        // A stale view is enough, because the worker repeats its request every second.
        let state = self.shared.stale_view()?;
        if state.account(invited.owner).is_none() {
            return Err(convert::unknown("account", &invited.owner));
        }
        if !ingress::consents(&enrolment, state.cluster_id(), invited.owner) {
            return Err(ingress::bad_possession());
        }
        let machine = MachineId::of_key(state.cluster_id(), &key);
        match state.machine(machine) {
            Some(row) if row.owner == invited.owner => {
                return Ok(Response::new(KnockReply { enrolled: true }));
            }
            Some(row) => {
                return Err(Status::failed_precondition(format!(
                    "this machine already belongs to account {}",
                    row.owner
                )));
            }
            None if state.key_role(&key).is_some() => {
                return Err(Status::failed_precondition(Refusal::KeyInUse.to_string()));
            }
            None => {}
        }
        let recorded = self
            .pending()
            .record(EnrolmentRequest { invited, machine, from, enrolment }, Instant::now());
        recorded.map_err(|full| {
            Status::resource_exhausted(match full {
                LimitExceeded::Invitation => "too many machines are waiting under this invitation",
                LimitExceeded::Network => {
                    "too many machines from this address are waiting to be enrolled"
                }
            })
        })?;
        Ok(Response::new(KnockReply { enrolled: false }))
    }

    async fn list_knocks(
        &self,
        request: Request<ListKnocksRequest>,
    ) -> Result<Response<ListKnocksReply>, Status> {
        let invited = invited(&request.get_ref().owner, &request.get_ref().invitation)?;
        let state = self.shared.view_for(request.metadata()).await?;
        let waiting = self.pending().waiting(invited, Instant::now()).into_iter();
        let machines =
            waiting.filter(|knock| state.machine(knock.machine).is_none()).map(|knock| {
                WaitingMachine {
                    machine: knock.machine.0.to_vec(),
                    enrolment: Some(knock.enrolment),
                }
            });
        Ok(Response::new(ListKnocksReply { machines: machines.collect() }))
    }
}

impl SharingService {
    /// Locks the pending enrolments, ignoring poisoning. A panic can leave a count wrong only until
    /// the next sweep.
    fn pending(&self) -> MutexGuard<'_, PendingEnrolments> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn invited(owner: &[u8], invitation: &[u8]) -> Result<InvitationKey, Status> {
    let invitation = invitation
        .try_into()
        .map_err(|_| Status::invalid_argument("invitation must be 8 bytes long"))?;
    Ok(InvitationKey { owner: AccountId(convert::id("owner", owner)?), invitation })
}

/// Checks an enrolment against the ledger's limits, which bound it to 8 KiB, and returns the
/// machine's key.
fn validate_enrolment(enrolment: &EnrolMachine) -> Result<Key, Status> {
    let key = enrolment.machine_key.as_slice().try_into();
    let key = key.map_err(|_| Status::invalid_argument("machine_key must be 32 bytes long"))?;
    let Some(Inventory { cpu_model, cores, isa, ram_bytes, gpus, os, region, .. }) =
        &enrolment.inventory
    else {
        return Err(Status::invalid_argument("the enrolment has no hardware inventory"));
    };
    let mut texts =
        [cpu_model, os, region].into_iter().chain(isa).chain(gpus.iter().map(|gpu| &gpu.model));
    let reason = if texts.any(|text| text.len() > INVENTORY_TEXT_BYTES_MAX) {
        format!("a text field may be at most {INVENTORY_TEXT_BYTES_MAX} bytes")
    } else if isa.len() > INVENTORY_ISA_MAX || gpus.len() > INVENTORY_GPUS_MAX {
        format!(
            "at most {INVENTORY_ISA_MAX} CPU extensions and {INVENTORY_GPUS_MAX} GPUs may be \
             listed"
        )
    } else if *cores == 0 || *ram_bytes == 0 {
        "a machine must have at least one core and some memory".to_owned()
    } else {
        return Ok(key);
    };
    Err(Status::invalid_argument(format!("bad_inventory: {reason}")))
}
