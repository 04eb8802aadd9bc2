//! Stores the sealed keys of encrypted jobs (`docs/decisions/0064-encrypted-jobs.md`).
//!
//! Confidentiality does not depend on these rules, because the buyer's client decides to whom it seals a key. They
//! only keep the scheduler from giving a job to a machine that cannot decrypt it, and bound the size of the state.

use crate::{command::market::SubmitTraining, rows::encryption::TrustTermsRow};
use crate::{
    command::{
        arrays::{Abilities, SubmitArray},
        encryption::JobTrust,
    },
    ids::{AccountId, JobId, MachineId},
    outcome::{Detail, Refusal},
    rows::{accounts::KeyOwner, encryption::KeyGrant},
    state::State,
};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, encryption::named_address, ids::derive};
use matrixai_protocol::{
    array::{GangNetwork, Vault, Work},
    encryption::{KEY_HOLDERS_MAX, KEYS_PER_COMMAND_MAX},
};

/// The holder of a sealed key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recipient {
    Account(AccountId),
    Machine(MachineId),
    /// A delegated key of the job's owner, under the id that an account of that key would have.
    Member(AccountId),
}

fn refuse(reason: &str) -> Refusal {
    Refusal::BadArray(Detail::new(reason))
}

/// Identifies the recipient of a key: a machine of a trusted owner, the job's owner, or one of the vault's readers.
fn recipient(
    state: &State,
    (owner, vault): (AccountId, Vault),
    trusted: &[AccountId],
    grant: &KeyGrant,
) -> Result<Recipient, Refusal> {
    match state.accounts.keys().get(&grant.recipient) {
        Some(KeyOwner::Machine(id))
            if state.machines.get(id).is_some_and(|row| trusted.contains(&row.owner)) =>
        {
            Ok(Recipient::Machine(*id))
        }
        Some(KeyOwner::Account(id, _))
            if *id == owner || state.custodies.readers.contains(&(owner, vault, *id)) =>
        {
            Ok(Recipient::Account(*id))
        }
        Some(KeyOwner::Delegate(id, _)) if *id == owner => {
            Ok(Recipient::Member(AccountId::of_key(&state.cluster_id, &grant.recipient)))
        }
        _ => Err(refuse(
            "a job's key can go only to its owner, its readers and the machines of the owners that it trusts",
        )),
    }
}

/// The validated keys of a new job.
#[derive(Debug)]
pub(crate) struct NewKeys {
    owners: Vec<AccountId>,
    keys: Vec<(Recipient, KeyGrant)>,
    terms: Option<TrustTermsRow>,
}

/// Checks that the kind of a submitted job can be encrypted, and that its volumes are encrypted exactly if it is.
pub(crate) fn validate(
    state: &State,
    owner: AccountId,
    cmd: &SubmitArray,
) -> Result<Option<NewKeys>, Refusal> {
    let mut volumes = cmd.volumes.iter().filter(|of| state.volume(of.volume).is_some());
    if volumes.any(|of| state.volume_key(of.volume).is_some() != cmd.trust.is_some()) {
        return Err(Refusal::BadVolume(Detail::new(
            "a job mounts encrypted volumes if and only if it is encrypted",
        )));
    }
    let Some(trust) = &cmd.trust else { return Ok(None) };
    let has_model = matches!(cmd.program.work, Work::Inference | Work::Serving);
    let has_bundle = has_model || matches!(cmd.program.work, Work::Bundle | Work::Wasm);
    let vault = cmd.custody.as_ref().filter(|of| !of.public && has_bundle).map(|of| of.vault);
    let vault = vault.ok_or_else(|| refuse("only a private job with a bundle can be encrypted"))?;
    if trust.terms.discloses && !has_model {
        return Err(refuse("an encrypted program cannot disclose its inputs to the referee"));
    }
    if cmd.reruns.is_some_and(|terms| terms.tolerance_e15 > 0) {
        return Err(refuse("encrypted results cannot be compared within a tolerance"));
    }
    if cmd.spec.gang && cmd.network != GangNetwork::Private {
        return Err(refuse("an encrypted gang needs a private network"));
    }
    new_keys(state, (owner, vault), trust, has_model).map(Some)
}

/// Checks the keys of a submitted training.
pub(crate) fn validate_training(
    state: &State,
    owner: AccountId,
    cmd: &SubmitTraining,
) -> Result<Option<NewKeys>, Refusal> {
    let Some(trust) = &cmd.trust else { return Ok(None) };
    let vault = cmd
        .vault
        .ok_or_else(|| Refusal::BadSpec(Detail::new("a public job cannot be encrypted")))?;
    if trust.terms.discloses && cmd.spec.sync.is_step() {
        return Err(Refusal::BadSpec(Detail::new(
            "an encrypted step-synchronous job cannot disclose its inputs to the referee",
        )));
    }
    new_keys(state, (owner, vault), trust, true).map(Some)
}

fn new_keys(
    state: &State,
    (owner, vault): (AccountId, Vault),
    JobTrust { owners, keys, terms }: &JobTrust,
    has_model: bool,
) -> Result<NewKeys, Refusal> {
    let keys: Vec<_> = keys
        .iter()
        .map(|key| Ok((recipient(state, (owner, vault), owners, key)?, key.clone())))
        .collect::<Result<_, Refusal>>()?;
    if keys.iter().all(|(to, _)| *to != Recipient::Account(owner)) {
        return Err(refuse("the key of an encrypted job must be sealed to its owner"));
    }
    Ok(NewKeys { owners: owners.clone(), keys, terms: has_model.then(|| terms.clone()) })
}

/// Stores the keys of a job that has been accepted.
pub(crate) fn open(state: &mut State, job: JobId, new: Option<NewKeys>) {
    let Some(NewKeys { owners, keys, terms }) = new else { return };
    if let Some(terms) = terms {
        state.custodies.terms.insert(job, terms);
    }
    state.custodies.trusted_owners.insert(job, owners);
    store(state, job, keys);
}

fn store(state: &mut State, job: JobId, keys: Vec<(Recipient, KeyGrant)>) {
    let Some((owner, vault)) = state.vault_of(job) else { return };
    let group = state.key_group(job);
    for (recipient, key) in keys {
        match recipient {
            Recipient::Account(account) | Recipient::Member(account) => {
                state.custodies.account_keys.insert((owner, vault, account), key)
            }
            Recipient::Machine(machine) => {
                state.custodies.machine_keys.insert((group, machine), key)
            }
        };
    }
}

/// Stores further keys of a job. The refusals are, in order: the job is unknown, belongs to another account or is
/// not encrypted; a recipient is not allowed; a closed job would get a machine; the job has too many machines.
pub(crate) fn grant(
    state: &mut State,
    signer: AccountId,
    job: JobId,
    keys: Vec<KeyGrant>,
) -> Result<(), Refusal> {
    if state.owner_of(job).ok_or(Refusal::UnknownJob)? != signer {
        return Err(Refusal::NotYourJob);
    }
    let (vault, trusted) = state
        .vault_of(job)
        .zip(state.trusted_owners(job))
        .ok_or_else(|| refuse("this job is not encrypted"))?;
    let keys: Vec<_> = keys
        .into_iter()
        .map(|key| Ok((recipient(state, vault, trusted, &key)?, key)))
        .collect::<Result<_, Refusal>>()?;
    let new = keys
        .iter()
        .filter(
            |(to, _)| matches!(to, Recipient::Machine(id) if state.machine_key(job, *id).is_none()),
        )
        .count();
    if new > 0 && state.closed_ms(job).is_some() {
        return Err(Refusal::JobClosed);
    }
    let new_members = keys.iter().filter(|(to, _)| matches!(to, Recipient::Member(_))).count();
    let own_keys = state.custodies.own_keys(vault.0, vault.1).count();
    if new_members > 0 && own_keys.saturating_add(new_members) > KEYS_PER_COMMAND_MAX {
        return Err(refuse("at most 256 keys of a team can hold the key of a job"));
    }
    if holders(state, job).count().saturating_add(new) > KEY_HOLDERS_MAX {
        return Err(refuse("at most 4,096 machines can hold the key of a job"));
    }
    // A recurring job submits no further run while its last one waits for a machine.
    let last_run = state.schedule(job).and_then(|schedule| schedule.last);
    if let Some(run) = last_run.filter(|run| {
        state.closed_ms(*run).is_none()
            && holders(state, *run).count().saturating_add(new) <= KEY_HOLDERS_MAX
    }) {
        store(state, run, keys.clone());
    }
    store(state, job, keys);
    Ok(())
}

fn holders(state: &State, job: JobId) -> impl Iterator<Item = (MachineId, &KeyGrant)> {
    let job = state.key_group(job);
    state
        .custodies
        .machine_keys
        .range((job, MachineId([0; 20]))..=(job, MachineId([0xff; 20])))
        .map(|((_, machine), key)| (*machine, key))
}

/// Gives a run of a recurring job the keys of its template.
pub(crate) fn inherit(state: &mut State, template: JobId, run: JobId) {
    let keys = || {
        holders(state, template)
            .map(|(machine, key)| (Recipient::Machine(machine), key.clone()))
            .collect()
    };
    let new = state.trusted_owners(template).map(|owners| NewKeys {
        owners: owners.to_vec(),
        keys: keys(),
        terms: state.trust_terms(template).cloned(),
    });
    open(state, run, new);
}

/// Forgets the machines' keys of a program that needs no machine any more. Those of a model stay, because its checks and
/// disputes can begin after the job has closed.
pub(crate) fn release(state: &mut State, job: JobId) {
    if state.trust_terms(job).is_some() {
        return;
    }
    for machine in holders(state, job).map(|(machine, _)| machine).collect::<Vec<_>>() {
        state.custodies.machine_keys.remove(&(job, machine));
    }
}

/// Forgets the keys of a job that retires. Those that it shares with the other jobs of its vault are
/// forgotten only if it `is_last` of them. The keys of its readers stay, like their rights.
pub(crate) fn forget(state: &mut State, job: JobId, is_last: bool) {
    let shared = state.vault_of(job).filter(|_| is_last);
    for group in [job].into_iter().chain(shared.map(vault_group)) {
        let all = (group, MachineId([0; 20]))..=(group, MachineId([0xff; 20]));
        for key in state.custodies.machine_keys.range(all).map(|(key, _)| *key).collect::<Vec<_>>()
        {
            state.custodies.machine_keys.remove(&key);
        }
    }
    if let Some((owner, vault)) = shared {
        for holder in
            state.custodies.own_keys(owner, vault).map(|(key, _)| *key).collect::<Vec<_>>()
        {
            state.custodies.account_keys.remove(&holder);
        }
    }
}

/// Returns the id under which the machines' keys of the models in a vault are stored.
fn vault_group((owner, vault): (AccountId, Vault)) -> JobId {
    JobId(derive(&[b"MatrixAI/key-group/v1", &owner.0, &vault]))
}

impl State {
    fn vault_of(&self, job: JobId) -> Option<(AccountId, Vault)> {
        Some((self.owner_of(job)?, self.custodies.get(&job)?.vault))
    }

    /// Returns the id under which the machines' keys of a job are stored. A server rents each machine with a job of its
    /// own, so all jobs of a model share the keys of their vault.
    fn key_group(&self, job: JobId) -> JobId {
        self.trust_terms(job).and_then(|_| self.vault_of(job)).map_or(job, vault_group)
    }

    /// Returns the terms of an encrypted training or inference job, or `None` for any other job.
    pub fn trust_terms(&self, job: JobId) -> Option<&TrustTermsRow> {
        self.custodies.terms.get(&job)
    }

    /// Returns the vault of a job whose hashes are masked and whose artifacts are named (protocol.md §2.14).
    pub fn masked_vault(&self, job: JobId) -> Option<Vault> {
        self.trust_terms(job).and_then(|_| Some(self.custody(job)?.vault))
    }

    /// Returns the address of an artifact that the ledger knows by this hash.
    pub fn artifact_address(&self, job: JobId, hash: Hash) -> Hash {
        self.masked_vault(job).map_or(hash, |vault| named_address(&vault, &hash))
    }

    /// Returns whether a job is encrypted and its buyer has not consented to disputes.
    pub fn withholds_evidence(&self, job: JobId) -> bool {
        self.trusted_owners(job).is_some()
            && self.trust_terms(job).is_none_or(|terms| !terms.discloses)
    }

    /// Returns the number of a job's contradicted results that no referee has examined for lack of that consent.
    pub fn undisclosed_disputes(&self, job: JobId) -> usize {
        if self.withholds_evidence(job) {
            self.disputes.in_job(job).filter(|row| !row.is_about_storage()).count()
        } else {
            0
        }
    }

    /// Returns the parties that may decrypt an encrypted job, with the keys of its owner and its readers.
    pub fn trust(&self, job: JobId) -> Option<v1::Trust> {
        let owners = self.trusted_owners(job)?.iter().map(|of| of.0.into()).collect();
        let TrustTermsRow { encrypted: terms, discloses } =
            self.trust_terms(job).cloned().unwrap_or_default();
        Some(v1::Trust {
            owners,
            keys: self.account_keys(job).map(Into::into).collect(),
            terms,
            discloses,
            vault: self.custody(job)?.vault.into(),
        })
    }

    /// Returns what a machine needs for its tasks in an encrypted job.
    pub(crate) fn job_encryption(
        &self,
        job: JobId,
        machine: MachineId,
    ) -> Option<v1::JobEncryption> {
        self.trusted_owners(job)?;
        let TrustTermsRow { encrypted: terms, discloses } =
            self.trust_terms(job).cloned().unwrap_or_default();
        Some(v1::JobEncryption {
            key: self.machine_key(job, machine).map(Into::into),
            vault: self.custody(job)?.vault.into(),
            terms,
            discloses,
        })
    }

    /// Returns the owners that an encrypted job trusts, or `None` for any other job.
    pub fn trusted_owners(&self, job: JobId) -> Option<&[AccountId]> {
        self.custodies.trusted_owners.get(&job).map(Vec::as_slice)
    }

    /// Returns the key of an encrypted job for one machine.
    pub fn machine_key(&self, job: JobId, machine: MachineId) -> Option<&KeyGrant> {
        self.custodies.machine_keys.get(&(self.key_group(job), machine))
    }

    /// Returns the key of an encrypted job for its owner and for each of its readers.
    pub fn account_keys(&self, job: JobId) -> impl Iterator<Item = &KeyGrant> {
        self.vault_of(job).into_iter().flat_map(|(owner, vault)| {
            let all = (owner, vault, AccountId([0; 20]))..=(owner, vault, AccountId([0xff; 20]));
            self.custodies.account_keys.range(all).map(|(_, key)| key)
        })
    }

    /// Returns whether a job is either not encrypted, or encrypted with a key that the machine has and can use.
    pub(crate) fn can_decrypt(&self, machine: MachineId, job: JobId) -> bool {
        self.trusted_owners(job).is_none()
            || self.machine_key(job, machine).is_some()
                && self.abilities(machine).contains(Abilities::DECRYPTS)
    }
}
