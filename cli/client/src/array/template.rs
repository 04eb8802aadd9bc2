//! An uploaded single-task job, of which a fleet submits one enlarged copy for each of its machines.
//!
//! The job's cores, GPUs and memory are those of one *slot*. A copy requests them once for each of its slots.

use super::{
    budget::fit_order_to_budget, bundle, offers, plan::ArrayPlan, prepare::PreparedArray, trust,
};
use crate::{
    Client, Error, Result,
    market::{OfferedMachine, all_of},
    money::units,
};
use matrixai_proto::{envelope::Signer, v1};
use matrixai_protocol::array::GPU_E2;

/// A job whose files are stored, so that copies of it start without another upload.
#[derive(Debug)]
pub struct JobTemplate {
    /// The planned job without its order, with the list of its files.
    array: PreparedArray,
    order: Option<v1::PlaceOrder>,
}

impl JobTemplate {
    /// Plans a job without pricing its order. [`Self::upload`] must follow.
    ///
    /// # Errors
    /// Fails if the cluster is too old for the job, or if the job pays royalties, which no budget would limit.
    pub async fn plan(client: &Client, signer: &Signer, mut array: PreparedArray) -> Result<Self> {
        let order = array.command.rent.take();
        let plan = client.plan_arrays(signer, vec![array]).await?;
        if plan.royalty_limit() > 0 {
            return Err(Error::usage("a fleet cannot use a listing that is sold by use"));
        }
        let array = plan.arrays.into_iter().next().expect("a plan keeps its jobs");
        Ok(Self { array, order })
    }

    /// Stores the job's files. Repeating it restores files that have expired, and signs new bucket URLs.
    ///
    /// # Errors
    /// Fails if a file cannot be read or stored.
    pub async fn upload(&mut self, client: &Client, signer: &Signer) -> Result<()> {
        bundle::upload(client, signer, &mut self.array).await
    }

    /// Returns whether the job reads from buckets, whose URLs expire.
    pub fn has_urls(&self) -> bool {
        self.array.bundle().is_some_and(|bundle| bundle.buckets.is_some())
    }

    /// Returns the most that all rentals may cost, in minor units including fees.
    pub fn budget(&self) -> u128 {
        self.order.as_ref().map_or(0, |order| units(&order.total_limit))
    }

    /// Returns the most machines that may be rented at a time.
    pub fn rentals_max(&self) -> usize {
        self.order.as_ref().map_or(0, |order| order.machines as usize)
    }

    /// Returns the machines that could run a copy without being rented, each with the slots that it has.
    ///
    /// # Errors
    /// Fails if the job would be refused.
    pub async fn placement(
        &self,
        client: &Client,
        account: &[u8],
    ) -> Result<v1::ExplainArrayReply> {
        let jobs = vec![self.array.command.clone()];
        Ok(client.preview_placement(account, jobs).await?.pop().unwrap_or_default())
    }

    /// Returns the machines that could be rented for a copy, best first, each with the slots that it has.
    ///
    /// # Errors
    /// Fails with the name `no_machines` and the reason, if there is none.
    pub async fn offers(
        &self,
        client: &Client,
        account: &[u8],
    ) -> Result<Vec<(OfferedMachine, u32)>> {
        let Some(order) = &self.order else { return Ok(Vec::new()) };
        let query = all_of(&[&order.query, &self.array.command.query]);
        let mut order = v1::PlaceOrder { machines: 1, query, ..order.clone() };
        let found = offers::affordable(client, account, &order, &[&order.query]).await?;
        if found.is_empty() {
            fit_order_to_budget(client, account, &mut order).await??;
        }
        let with_slots = |of: OfferedMachine| {
            let slots = slots_of(&self.array.command, &of.machine);
            (slots > 0).then_some((of, slots))
        };
        Ok(found.into_iter().filter_map(with_slots).collect())
    }

    /// Submits a copy with this many slots, which runs on the machine of `rent` if that is given, and on none of
    /// the `avoided` ones. Returns its id.
    ///
    /// # Errors
    /// Fails like [`ArrayPlan::submit`].
    pub async fn submit(
        &self,
        (client, signer): (&Client, &Signer),
        slots: u32,
        rent: Option<v1::PlaceOrder>,
        avoided: &[Vec<u8>],
    ) -> Result<Vec<u8>> {
        let mut array = self.array.clone();
        (array.unsent, array.artifacts) = (None, Vec::new());
        // The trusted owners may have other machines than when the job was planned.
        trust::seal(client, signer, &mut array).await?;
        enlarge(&mut array.command, slots);
        for machine in avoided {
            array.restrict(&format!("machine != \"{}\"", hex::encode(machine)));
        }
        array.command.rent = rent;
        let submitted = ArrayPlan { arrays: vec![array] }.submit(client, signer).await?;
        Ok(submitted.into_iter().next().map(|job| job.id).unwrap_or_default())
    }
}

/// Returns the number of a job's tasks for which a machine has the cores, GPUs and memory.
fn slots_of(job: &v1::SubmitArray, machine: &v1::Machine) -> u32 {
    let inventory = machine.inventory.clone().unwrap_or_default();
    let gpus = u32::try_from(inventory.gpus.len()).unwrap_or(u32::MAX);
    let by_gpus = match job.gpus_e2 {
        0 => u32::MAX,
        fraction @ ..GPU_E2 => gpus.saturating_mul(GPU_E2 / fraction),
        whole => gpus / (whole / GPU_E2),
    };
    let by_memory = inventory.ram_bytes.checked_div(job.memory_bytes).unwrap_or(u64::MAX);
    let by_memory = u32::try_from(by_memory).unwrap_or(u32::MAX);
    (machine.task_cores / job.cores.max(1)).min(by_gpus).min(by_memory)
}

/// Multiplies a job's requests. Slots that share GPUs get whole ones as soon as they need more than one.
fn enlarge(job: &mut v1::SubmitArray, slots: u32) {
    job.cores = job.cores.max(1).saturating_mul(slots);
    job.memory_bytes = job.memory_bytes.saturating_mul(slots.into());
    job.gpus_e2 = match job.gpus_e2 {
        fraction @ 1..GPU_E2 if slots > GPU_E2 / fraction => {
            slots.div_ceil(GPU_E2 / fraction).saturating_mul(GPU_E2)
        }
        each => each.saturating_mul(slots),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_with_all_slots_fits_its_machine() {
        let gpus = vec![v1::Gpu::default(); 2];
        let inventory = Some(v1::Inventory { ram_bytes: 64, gpus, ..Default::default() });
        let machine = v1::Machine { task_cores: 16, inventory, ..Default::default() };
        let enlarged = |cores, gpus_e2, memory_bytes| {
            let mut job = v1::SubmitArray { cores, gpus_e2, memory_bytes, ..Default::default() };
            let slots = slots_of(&job, &machine);
            enlarge(&mut job, slots);
            (slots, job.cores, job.gpus_e2, job.memory_bytes)
        };
        assert_eq!(enlarged(0, 0, 0), (16, 16, 0, 0));
        assert_eq!(enlarged(3, 0, 0), (5, 15, 0, 0));
        assert_eq!(enlarged(1, 0, 20), (3, 3, 0, 60));
        assert_eq!(enlarged(1, 100, 0), (2, 2, 200, 0));
        assert_eq!(enlarged(1, 30, 0), (6, 6, 200, 0));
        assert_eq!(enlarged(8, 30, 0), (2, 16, 60, 0));
        assert_eq!(enlarged(1, 400, 0).0, 0);
    }
}
