//! Provides a verified program with verifiers, and refuses one that nobody may verify.
//!
//! The verifiers of a program are machines that its account rents, owns or borrows. They are usually
//! the job's own machines, so its order is steered towards several owners.

use super::{offers, prepare::PreparedArray, pricing::matching_offers, spec::is_budget};
use crate::{
    Client, Error, JobState, Result,
    market::{self, OWNERS_WANTED, OfferedMachine, Owned},
    money::units,
};
use matrixai_proto::v1;

/// The maximum number of machines that fit into a query.
const NAMED_MAX: usize = 16;
/// The name of the error of a job that requires a check and gets none.
const UNCHECKED: &str = "unchecked";

/// Restricts an order to machines that include three owners, if its best offers have fewer. If they
/// still cannot verify each other, machines that match `--verifiers` are added, which get no tasks.
/// Any other order stays as it is, so that every machine can replace a lost one, except that older
/// workers are avoided if possible.
pub(super) async fn diversify(
    client: &Client,
    buyer: &[u8],
    array: &mut PreparedArray,
) -> Result<()> {
    let (terms, command) = (array.verifier_terms(), &mut array.command);
    let Some((terms, order)) = terms.zip(command.rent.as_mut()) else { return Ok(()) };
    let best = offers::affordable(client, buyer, order, &[&order.query]).await?;
    let best = prefer_current_workers(client, order, best).await?;
    if order.machines as usize > NAMED_MAX {
        return Ok(());
    }
    let mut eligible = Vec::new();
    if let Some(query) = terms.query.explicit() {
        eligible = offers::affordable(client, buyer, order, &[query, &terms.requirements]).await?;
    }
    let (mut offered, verifying) = (best.clone(), market::sole_verifying_owner(&best, &eligible));
    offered.retain(|machine| verifying.as_deref() != Some(machine.owner()));
    let provers = market::owners_first(&offered, order.machines as usize);
    let further = market::further_verifiers(&provers, &eligible);
    let named = market::any_machine(provers.iter().chain(&further).map(Owned::id));
    if !further.is_empty() {
        order.machines = (provers.len() + further.len()) as u32;
        order.query = format!("{} && {named}", terms.requirements);
        let verifiers = market::any_machine(further.iter().map(Owned::id));
        command.query = market::all_of(&[&command.query, &format!("!({verifiers})")]);
    } else if provers.iter().any(|prover| !best[..provers.len()].contains(prover)) {
        order.query = format!("{} && {named}", order.query);
    }
    Ok(())
}

/// Restricts an order to workers that take part in disputes, if it would otherwise rent an older
/// one and if they provide as many machines and owners within its limit. Returns the offers among
/// `best` that the order can still take.
async fn prefer_current_workers(
    client: &Client,
    order: &mut v1::PlaceOrder,
    best: Vec<OfferedMachine>,
) -> Result<Vec<OfferedMachine>> {
    let plays = |of: &OfferedMachine| market::plays_disputes(&of.machine);
    let current: Vec<_> = best.iter().filter(|of| plays(of)).cloned().collect();
    let [chosen, preferred] =
        [&best, &current].map(|offers| market::owners_first(offers, order.machines as usize));
    let owners = |machines: &[OfferedMachine]| market::count_owners(machines).min(OWNERS_WANTED);
    if chosen.iter().all(plays)
        || preferred.len() < chosen.len()
        || owners(&preferred) < owners(&chosen)
    {
        return Ok(best);
    }
    let duration_s = if is_budget(order) { offers::RENTAL_S_MIN } else { order.duration_s };
    let terms = (duration_s, client.policy().await?.fee_bp);
    if !market::is_affordable(&preferred, terms, units(&order.total_limit)) {
        return Ok(best);
    }
    order.query = market::all_of(&[order.query.as_str(), market::PLAYS_DISPUTES]);
    Ok(current)
}

/// Refuses a planned job if its verifier query excludes every machine that could verify one of its
/// machines, or if it requires a check that no machine could do now.
pub(super) async fn check(client: &Client, buyer: &[u8], array: &PreparedArray) -> Result<()> {
    let (command, is_required) = (&array.command, array.requires_check());
    // A buyer who asks for reruns among a few trusted owners must learn before paying that there can be none.
    let is_required = is_required || array.cipher().has_key();
    let Some((terms, reruns)) = array.verifier_terms().zip(command.reruns) else { return Ok(()) };
    if !terms.query.is_restricted() && !is_required {
        return Ok(());
    }
    terms.query.warn_if_ignored(client).await?;
    let machines = client.list_machines().await?;
    let held = async |query: &str| {
        // Jobs that are submitted together cannot be previewed alone, so dependencies are left out.
        let alone = v1::SubmitArray {
            query: query.to_owned(),
            rent: None,
            after: Vec::new(),
            after_ending: String::new(),
            after_commands: Vec::new(),
            files_of_commands: Vec::new(),
            each_of_command: None,
            ..command.clone()
        };
        let plans = client.preview_placement(buyer, vec![alone]).await?;
        let places: Vec<_> = plans.into_iter().flat_map(|plan| plan.places).collect();
        let is_place = |of: &&v1::Machine| places.iter().any(|place| place.machine == of.id);
        let participant = |of: &v1::Machine| Participant::of(of, !of.agreement.is_empty());
        Ok::<Vec<_>, Error>(machines.iter().filter(is_place).map(participant).collect())
    };
    let offered = async |query: &str| {
        let Some(order) = &command.rent else { return Ok(Vec::new()) };
        let found = offers::search(client, buyer, order, &[query, &terms.requirements]).await?;
        Ok::<Vec<_>, Error>(
            found.machines.iter().map(|of| Participant::of(&of.machine, true)).collect(),
        )
    };
    let mut rented = Vec::new();
    if let Some(order) = &command.rent {
        let matching = matching_offers(client, buyer, order).await?;
        rented.extend(matching.iter().map(|(machine, _)| Participant::of(machine, true)));
    }
    let placed = offered(&command.query).await?;
    let mut provers = held(&command.query).await?;
    provers.retain(|prover| prover.is_rented || reruns.checks_unrented);
    // Only `--verifiers` adds machines to the order that run no task of their own.
    let only_verifies = |of: &Participant| terms.query.explicit().is_some() && !placed.contains(of);
    provers.extend(rented.iter().filter(|of| !only_verifies(of)).cloned());

    let (own, eligible) = (held(terms.query.text()).await?, offered(terms.query.text()).await?);
    let is_verified_by = |groups: [&[Participant]; 2]| {
        provers.iter().all(|prover| groups.into_iter().flatten().any(|of| of.may_verify(prover)))
    };
    // An order for a single machine has no verifier whatever the query says.
    let is_single = command.rent.as_ref().is_some_and(|order| order.machines == 1)
        && terms.query.explicit().is_none();
    // Without a query, the two searches differ only if the market has changed between them.
    if terms.query.is_restricted()
        && !is_single
        && !is_verified_by([&own, &eligible])
        && is_verified_by([&held("").await?, &offered("").await?])
    {
        return Err(terms.query.refusal());
    }
    rented.retain(|machine| terms.query.explicit().is_none() || eligible.contains(machine));
    if is_required && (provers.is_empty() || !is_verified_by([&own, &rented])) {
        if array.cipher().has_key() {
            return Err(Error::refused(
                "the machines of the trusted owners include no independent verifier now",
            )
            .named(UNCHECKED)
            .with_hint(
                ": trust another owner and rent at least two machines, or run without --verify",
            ));
        }
        let reason = "the job requires a check, but it would have no independent verifier now";
        return Err(Error::refused(reason).named(UNCHECKED).with_hint(
            ": rent machines of at least two owners, for example with --budget, or run without \
             --require-check",
        ));
    }
    Ok(())
}

/// A machine that would run or verify a program.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Participant {
    id: Vec<u8>,
    owner: Vec<u8>,
    is_rented: bool,
}

impl Participant {
    fn of(machine: &v1::Machine, is_rented: bool) -> Self {
        Self { id: machine.id.clone(), owner: machine.party().to_vec(), is_rented }
    }

    /// Applies the ledger's rule: a paid machine needs a rented verifier of another owner, and an
    /// unpaid one only needs another machine.
    fn may_verify(&self, prover: &Self) -> bool {
        self.id != prover.id && (!prover.is_rented || self.is_rented && self.owner != prover.owner)
    }
}

/// Checks that other machines have rerun every sampled task of a completed program, as
/// `--require-check` demands. A job in any other state passes, because it has no result to trust.
///
/// # Errors
/// Fails with the name `unchecked` if no task was rerun, or if a sampled task found no verifier.
pub fn ensure_checked(job: &v1::Job) -> Result<()> {
    let checks = job.array.as_ref().and_then(|array| array.reruns.as_ref()?.checks.as_ref());
    let reason = match checks.map_or((0, 0), |of| (of.checks, of.unchecked)) {
        _ if JobState::of(job) != JobState::Completed => return Ok(()),
        (0, _) => "no task was rerun".to_owned(),
        (_, 0) => return Ok(()),
        (all, unchecked) => format!("no machine could rerun {unchecked} of {all} sampled tasks"),
    };
    Err(Error::refused(format!("the results are not verified, because {reason}")).named(UNCHECKED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completed_job_passes_only_if_every_sampled_task_was_rerun() {
        let passes = |state: &str, checks, unchecked| {
            let checks = Some(v1::VerificationSummary { checks, unchecked, ..Default::default() });
            let reruns = Some(v1::RerunSummary { checks, ..Default::default() });
            let array = Some(v1::Array { reruns, ..Default::default() });
            ensure_checked(&v1::Job { state: state.into(), array, ..Default::default() }).is_ok()
        };
        assert!(passes("completed", 3, 0) && passes("cancelled", 0, 0));
        assert!(!passes("completed", 3, 1) && !passes("completed", 0, 0));
    }
}
