//! The machines that an account owns or borrows, on which its trainings and models run free of charge.
//!
//! Work on them is *in-house*. A user asks for it with `--own-machines`. A command without a spending limit also
//! falls back to it, but only if renting is impossible, so that a job that can be verified always is.

use super::{OfferedMachine, all_of};
use crate::{
    Client, Error, Result, Signer, ask,
    format::{self, count, short_id},
    money::units,
    speeds::split_speed,
};
use matrixai_proto::v1;
use matrixai_protocol::array::Work;

/// The first rules version with in-house work.
const RULES_VERSION: u32 = 7;
const DAY_S: u64 = 86_400;
/// The time for which an in-house training waits for a free machine by default, in seconds.
pub(crate) const WAIT_S: u64 = 7 * DAY_S;
/// The longest time that the ledger allows a training, in seconds.
const DURATION_S_MAX: u64 = 30 * DAY_S;
/// The default time limit is this multiple of the expected time on one machine, because the job may get slow ones.
const DURATION_FACTOR: u64 = 12;
/// The names of the refusals that mean that a job cannot rent its machines.
const SHORTAGES: [&str; 3] = ["no_machines", "no_capable_machine", "insufficient_funds"];

/// The machines that an account owns or borrows.
#[derive(Debug, Clone, Default)]
pub struct InHouseMachines {
    account: Vec<u8>,
    /// The machines that are not revoked, whatever their status.
    machines: Vec<v1::Machine>,
    /// An account whose loan has not been accepted yet.
    offering_lender: Option<Vec<u8>>,
}

/// The other accounts that lend their machines to an account.
#[derive(Debug, Clone, Default)]
pub struct Lenders {
    /// The accounts whose loans have been accepted.
    pub accepted: Vec<Vec<u8>>,
    /// An account whose loan has not been accepted yet.
    offering: Option<Vec<u8>>,
}

impl Lenders {
    /// Returns the sentences that explain how to accept a loan, if one awaits acceptance.
    pub fn acceptance_advice(&self) -> Option<String> {
        let hint = acceptance_hint(self.offering.as_ref()?);
        Some(format!("{hint}. In a team, that command needs the role admin."))
    }
}

/// The conditions that each machine of an in-house training must meet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InHouseNeeds<'a> {
    pub(crate) memory_bytes: u64,
    /// The description of the job's model, if only CPUs can train it.
    pub(crate) cpu_only_model: Option<&'a str>,
    /// The queries that a machine must match.
    pub(crate) conditions: &'a [String],
}

/// The reason why a job cannot rent machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RentalObstacle {
    /// Too few suitable machines are on offer.
    Offers,
    /// The account's balance is too low.
    Funds,
    /// The daily budget of the signer's delegated key is too low.
    KeyBudget,
    /// A server was given no budget.
    NoBudget,
}

impl RentalObstacle {
    /// Returns the obstacle that a refusal of a plan describes, if any.
    pub fn of(refusal: &Error) -> Option<Self> {
        let obstacle =
            if refusal.name() == "insufficient_funds" { Self::Funds } else { Self::Offers };
        SHORTAGES.contains(&refusal.name()).then_some(obstacle)
    }

    /// Returns the sentence of a plan that has fallen back to in-house work.
    pub fn explanation(self) -> String {
        let reason = match self {
            Self::Offers => "the market has too few suitable machines",
            Self::Funds => "the account cannot pay for rented machines",
            Self::KeyBudget => "this key's daily budget cannot pay for rented machines",
            Self::NoBudget => "no budget is given",
        };
        format!("Your own and borrowed machines are used, because {reason}.")
    }
}

impl Client {
    /// Lists the machines that the signer's account owns or borrows.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable, and with `cluster_too_old` if it has no in-house work.
    pub async fn in_house_machines(&self, signer: &Signer) -> Result<InHouseMachines> {
        if self.policy().await?.rules_version < RULES_VERSION {
            return Err(Error::refused(
                "this cluster runs an earlier version, which trains only on rented machines",
            )
            .with_hint(": ask its operator to upgrade it, or use --here")
            .named("cluster_too_old"));
        }
        let account = self.own_account(signer).await?;
        let lenders = self.lenders(&account).await?;
        let mut machines = self.machines_of(account.clone()).await?;
        for lender in lenders.accepted {
            machines.extend(self.machines_of(lender).await?);
        }
        machines.retain(|machine| machine.status != "revoked");
        Ok(InHouseMachines { account, machines, offering_lender: lenders.offering })
    }

    /// Lists the accounts that lend their machines to an account, or offer to do so.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable, or if the account does not exist.
    pub async fn lenders(&self, account: &[u8]) -> Result<Lenders> {
        let request = v1::ListLoansRequest { account: account.to_vec() };
        let loans = ask!(self, accounts_client::AccountsClient.list_loans, request)?;
        let mut lenders = Lenders::default();
        for loan in loans.borrowed.into_iter().chain(loans.offered).filter(|of| of.owner != account)
        {
            if loan.accepted {
                lenders.accepted.push(loan.owner);
            } else {
                lenders.offering.get_or_insert(loan.owner);
            }
        }
        Ok(lenders)
    }

    /// Returns the reason why the signer could not reserve an amount in minor units, if there is one.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable, or if the signer has no account.
    pub async fn lack_of_funds(
        &self,
        signer: &Signer,
        amount: u128,
    ) -> Result<Option<RentalObstacle>> {
        let (account, policy) = (self.account(&signer.public_key()).await?, self.policy().await?);
        if units(&account.balance).saturating_sub(units(&policy.minimum_balance)) < amount {
            return Ok(Some(RentalObstacle::Funds));
        }
        let is_short = account.member.is_some_and(|member| units(&member.available_today) < amount);
        Ok(is_short.then_some(RentalObstacle::KeyBudget))
    }

    /// Decides whether a job should try in-house machines instead of rented ones. `rental` is the amount that its
    /// plan for the market reserves, or that plan's refusal, which gets a hint if in-house work is not chosen but
    /// possible. `may_fall_back` says whether the user's options leave the choice open.
    pub async fn fallback(
        &self,
        signer: &Signer,
        rental: Result<u128, &mut Error>,
        may_fall_back: bool,
    ) -> Option<(InHouseMachines, RentalObstacle)> {
        let obstacle = match &rental {
            Ok(_) if !may_fall_back => return None,
            Ok(reserved) => self.lack_of_funds(signer, *reserved).await.ok()??,
            Err(refusal) => RentalObstacle::of(refusal)?,
        };
        let own = self.in_house_machines(signer).await.ok()?;
        let hint = match (own.is_empty(), &own.offering_lender) {
            (false, _) if may_fall_back => return Some((own, obstacle)),
            (false, _) => ". With --own-machines and no budget, the job uses your own and borrowed machines free of charge".to_owned(),
            (true, Some(lender)) => format!(". {}", acceptance_hint(lender)),
            (true, None) => return None,
        };
        if let Err(refusal) = rental {
            *refusal = refusal.clone().with_hint(hint);
        }
        None
    }

    /// Adds a hint to the refusal of a rental if the account has in-house machines, or could borrow some.
    pub async fn hint_at_in_house(&self, signer: &Signer, refusal: &mut Error) {
        self.fallback(signer, Err(refusal), false).await;
    }
}

impl InHouseMachines {
    /// Returns whether the account neither owns nor borrows a machine.
    pub const fn is_empty(&self) -> bool {
        self.machines.is_empty()
    }

    /// Returns the number of machines that are busy with a training.
    pub fn training(&self) -> usize {
        self.machines.iter().filter(|machine| is_training(machine)).count()
    }

    /// Refuses an account that neither owns nor borrows a machine, with the name `no_machines`.
    ///
    /// # Errors
    /// Fails for such an account.
    pub fn require_any(&self) -> Result<()> {
        if !self.is_empty() {
            return Ok(());
        }
        let hint = match &self.offering_lender {
            Some(lender) => format!(". {}", acceptance_hint(lender)),
            None => ": add one with `matrixai share`, or ask an owner to run `matrixai machine lend` for your \
                     account"
                .to_owned(),
        };
        Err(no_machines("the account owns no machine, and has accepted no loan of any")
            .with_hint(hint))
    }

    /// Returns the machines that could train a job, fastest first, whether they are busy or not. Each is described
    /// as a free offer of an owner of its own, because it may check any other one.
    ///
    /// # Errors
    /// Fails with the name `no_machines` and the first condition that leaves none.
    pub(crate) async fn suitable(
        &self,
        client: &Client,
        needs: InHouseNeeds<'_>,
    ) -> Result<Vec<OfferedMachine>> {
        self.require_any()?;
        let mut left: Vec<&v1::Machine> = self.machines.iter().collect();
        let all = |left: &[&v1::Machine]| count(left.len() as u64, "own or borrowed machine");

        let refusal = no_machines(format!("of {}, none is online and unrented", all(&left)));
        let is_usable = |machine: &v1::Machine| {
            ["idle", "working", "drilling"].contains(&machine.status.as_str())
                || is_training(machine)
        };
        narrow(&mut left, is_usable, refusal.with_hint(": see `matrixai machine list`"))?;

        let refusal = no_machines(format!("of {}, none has a measured speed yet", all(&left))).with_hint(
            ": try again in two minutes, and check that their workers do not set `drills = false`. On a cluster \
             that was founded with --no-measuring, an administrator must first run `matrixai drill publish`",
        );
        narrow(&mut left, |machine| measured_speed(machine) > 0, refusal)?;

        let refusal = no_machines(format!(
            "{} trains on a CPU, but of {}, each computes on a GPU",
            needs.cpu_only_model.unwrap_or_default(),
            all(&left)
        ));
        let is_gpu =
            |machine: &v1::Machine| machine.features.as_ref().is_some_and(|of| of.models_on_gpu);
        narrow(&mut left, |machine| needs.cpu_only_model.is_none() || !is_gpu(machine), refusal)?;

        let ram_bytes =
            |machine: &v1::Machine| machine.inventory.as_ref().map_or(0, |of| of.ram_bytes);
        let refusal = no_machines(format!(
            "the job needs {} of memory, but the largest of {} has {}",
            format::bytes(needs.memory_bytes),
            all(&left),
            format::bytes(left.iter().map(|machine| ram_bytes(machine)).max().unwrap_or(0))
        ));
        let refusal =
            refusal.with_hint(": train a smaller model, or rent larger machines with --budget");
        narrow(&mut left, |machine| ram_bytes(machine) >= needs.memory_bytes, refusal)?;

        let (capable, mut query) = (left.clone(), String::new());
        for condition in needs.conditions.iter().filter(|text| !text.trim().is_empty()) {
            // A reply lists only some of many matching machines, so each request has all conditions so far.
            query = all_of(&[&query, condition]);
            let matching = self.matching(client, &query).await?;
            let refusal = no_machines(format!("of {}, none has `{condition}`", all(&left)));
            left.clone_from(&capable);
            // The coordinator does not list a machine that is training, so the ledger decides about it later.
            narrow(
                &mut left,
                |machine| is_training(machine) || matching.contains(&machine.id),
                refusal,
            )?;
        }
        left.sort_by_key(|machine| std::cmp::Reverse(measured_speed(machine)));
        Ok(left.into_iter().map(free_offer).collect())
    }

    /// Returns the ids of up to 100 of the machines that match a query.
    async fn matching(&self, client: &Client, query: &str) -> Result<Vec<Vec<u8>>> {
        // Only the plan of an array job evaluates a query for machines that are not on offer.
        let job = v1::SubmitArray {
            name: "plan".to_owned(),
            tasks: 1,
            query: query.to_owned(),
            program: Some(v1::Program {
                kind: Work::Serving.kind().to_owned(),
                ..Default::default()
            }),
            custody: Some(v1::Custody {
                vault: vec![0; 16],
                bundle: vec![0; 32],
                ..Default::default()
            }),
            verification: Some(v1::VerificationTerms { at_once: 1, ..Default::default() }),
            no_copies: true,
            ..Default::default()
        };
        let request = v1::PlanArraysRequest { account: self.account.clone(), arrays: vec![job] };
        let planned = ask!(client, jobs_client::JobsClient.plan_arrays, request)?;
        if let Some(refusal) = planned.refusal.filter(|outcome| outcome.code != 0) {
            return Err(crate::rpc::refusal(&refusal));
        }
        Ok(planned
            .plans
            .into_iter()
            .flat_map(|plan| plan.places)
            .map(|place| place.machine)
            .collect())
    }
}

/// Adds the refusal of in-house work to the refusal of a rental.
pub(crate) fn refused_twice(rental: Error, in_house: &Error) -> Error {
    rental.with_hint(format!(
        ". Your own and borrowed machines cannot run the job either: {}",
        in_house.message_with_hint()
    ))
}

/// Returns the default time limit of an in-house training that is expected to take this long on this many
/// machines. It may start with only one of them.
pub(crate) fn duration_s(expected_s: u64, machines: u32) -> u64 {
    expected_s.saturating_mul(DURATION_FACTOR * u64::from(machines)).clamp(DAY_S, DURATION_S_MAX)
}

/// Describes the checks of a training that has this many suitable machines.
pub(crate) fn checks_text(machines: usize) -> &'static str {
    match machines {
        0 | 1 => "none, because no second machine fits the job",
        _ => "in-house, by other machines of the same owner, which are not independent",
    }
}

/// Keeps the machines that meet a condition, and fails if none does.
fn narrow(
    machines: &mut Vec<&v1::Machine>,
    admits: impl Fn(&v1::Machine) -> bool,
    refusal: Error,
) -> Result<()> {
    machines.retain(|machine| admits(machine));
    if machines.is_empty() { Err(refusal) } else { Ok(()) }
}

fn is_training(machine: &v1::Machine) -> bool {
    machine.status == "rented" && machine.agreement.is_empty()
}

fn measured_speed(machine: &v1::Machine) -> u64 {
    split_speed(machine).filter(|speed| !speed.provisional).map_or(0, |speed| speed.ops_per_s)
}

fn free_offer(machine: &v1::Machine) -> OfferedMachine {
    let offer =
        v1::Offer { machine: machine.id.clone(), owner: machine.id.clone(), ..Default::default() };
    OfferedMachine { machine: machine.clone(), offer }
}

fn acceptance_hint(lender: &[u8]) -> String {
    format!(
        "Account {} offers you its machines free of charge, and `matrixai machine borrow {}` accepts them",
        short_id(lender),
        hex::encode(lender)
    )
}

fn no_machines(reason: impl Into<String>) -> Error {
    Error::refused(reason).named("no_machines")
}
