//! Machines that wait for their owner's signature. Nothing here reaches the log: a knock is checked as its enrolment will be, so that
//! an owner is shown nothing that the ledger would refuse, and is kept for some seconds.

mod door;

use super::convert;
use crate::{edge, shared::Shared};
use door::{Door, Full, Invited, Knock};
use matrixai_proto::v1::{
    EnrolMachine, Inventory, KnockReply, KnockRequest, ListKnocksReply, ListKnocksRequest, WaitingMachine,
    sharing_server::Sharing,
};
use matrixai_state::{
    Refusal,
    ids::{AccountId, Key, MachineId},
    machines::{INVENTORY_GPUS_MAX, INVENTORY_ISA_MAX, INVENTORY_TEXT_BYTES_MAX},
};
use matrixai_transport::Caller;
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};
use tonic::{Request, Response, Status};

/// The service.
#[derive(Debug)]
pub(crate) struct SharingService {
    pub(crate) shared: Shared,
    pub(super) door: Mutex<Door>,
}

#[tonic::async_trait]
impl Sharing for SharingService {
    async fn knock(&self, request: Request<KnockRequest>) -> Result<Response<KnockReply>, Status> {
        let from = request.extensions().get::<Caller>().and_then(Caller::network);
        let KnockRequest { owner, invitation, enrolment } = request.into_inner();
        let invited = invited(&owner, &invitation)?;
        let enrolment = enrolment.ok_or_else(|| Status::invalid_argument("the enrolment is missing"))?;
        let key = form(&enrolment)?;
        // Whoever knocks does so again in a second, so no quorum is asked for him.
        let state = self.shared.stale_view()?;
        if state.account(invited.owner).is_none() {
            return Err(convert::unknown("account", &invited.owner));
        }
        if !edge::consents(&enrolment, state.cluster_id(), invited.owner) {
            return Err(edge::unpossessed());
        }
        let machine = MachineId::of_key(state.cluster_id(), &key);
        match state.machine(machine) {
            Some(row) if row.owner == invited.owner => return Ok(Response::new(KnockReply { enrolled: true })),
            Some(row) => return Err(Status::failed_precondition(format!("it belongs to account {}", row.owner))),
            None if state.key_role(&key).is_some() => {
                return Err(Status::failed_precondition(Refusal::KeyInUse.to_string()));
            }
            None => {}
        }
        let heard = self.door().hear(Knock { invited, machine, from, enrolment }, Instant::now());
        heard.map_err(|full| {
            Status::resource_exhausted(match full {
                Full::Invitation => "too many machines wait under this invitation",
                Full::Network => "too many machines wait that knock from this address",
            })
        })?;
        Ok(Response::new(KnockReply { enrolled: false }))
    }

    async fn list_knocks(&self, request: Request<ListKnocksRequest>) -> Result<Response<ListKnocksReply>, Status> {
        let invited = invited(&request.get_ref().owner, &request.get_ref().invitation)?;
        let state = self.shared.view_for(request.metadata()).await?;
        let waiting = self.door().waiting(invited, Instant::now()).into_iter();
        let machines = waiting
            .filter(|knock| state.machine(knock.machine).is_none())
            .map(|knock| WaitingMachine { machine: knock.machine.0.to_vec(), enrolment: Some(knock.enrolment) });
        Ok(Response::new(ListKnocksReply { machines: machines.collect() }))
    }
}

impl SharingService {
    /// A panic elsewhere can spoil a count for no longer than until the next sweep.
    fn door(&self) -> MutexGuard<'_, Door> {
        self.door.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn invited(owner: &[u8], invitation: &[u8]) -> Result<Invited, Status> {
    let invitation = invitation.try_into().map_err(|_| Status::invalid_argument("invitation must be 8 bytes long"))?;
    Ok(Invited { owner: AccountId(convert::id("owner", owner)?), invitation })
}

/// The key of an enrolment that keeps to the ledger's limits, and so has 8 KiB at most.
fn form(enrolment: &EnrolMachine) -> Result<Key, Status> {
    let key = enrolment.machine_key.as_slice().try_into();
    let key = key.map_err(|_| Status::invalid_argument("machine_key must be 32 bytes long"))?;
    let Some(Inventory { cpu_model, cores, isa, ram_bytes, gpus, os, region, .. }) = &enrolment.inventory else {
        return Err(Status::invalid_argument("the inventory is missing"));
    };
    let mut texts = [cpu_model, os, region].into_iter().chain(isa).chain(gpus.iter().map(|gpu| &gpu.model));
    let why = if texts.any(|text| text.len() > INVENTORY_TEXT_BYTES_MAX) {
        format!("a text has at most {INVENTORY_TEXT_BYTES_MAX} bytes")
    } else if isa.len() > INVENTORY_ISA_MAX || gpus.len() > INVENTORY_GPUS_MAX {
        format!("at most {INVENTORY_ISA_MAX} extensions and {INVENTORY_GPUS_MAX} GPUs are listed")
    } else if *cores == 0 || *ram_bytes == 0 {
        "a machine has at least one core and some memory".to_owned()
    } else {
        return Ok(key);
    };
    Err(Status::invalid_argument(format!("bad_inventory: {why}")))
}
