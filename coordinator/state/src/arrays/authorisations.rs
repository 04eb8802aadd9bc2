//! Keeps the signed envelopes that submitted or extended each open array job, those that name an account's
//! keys, and the newest one that names each machine's owner. With them, neither a worker that runs only its
//! owner's programs nor the buyer of an encrypted job has to believe any coordinator.

use crate::ids::MachineId;
use crate::{
    budgets,
    context::Context,
    ids::{AccountId, Hash, JobId},
    invariants::ensure,
    job_rows::RetiredRows,
    outcome::Outcome,
    rows::arrays::ArrayRow,
    state::State,
};
use matrixai_proto::v1;
use matrixai_protocol::sha256;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The size in bytes above which an envelope is not kept for an account or a machine, which would be forever.
const PERMANENT_BYTES_MAX: usize = 16 << 10;

/// The id of a job, an account or a machine. A delegated key has the id that its own account would have.
type Subject = [u8; 20];

/// Returns the hashes of a subject's envelopes, each with whether it is the job's submission.
fn of(state: &State, subject: Subject) -> impl Iterator<Item = (Hash, bool)> {
    let uses = state.arrays.envelope_uses.range((subject, [0; 32])..=(subject, [0xff; 32]));
    uses.map(|((_, hash), is_submission)| (*hash, *is_submission))
}

fn add_use(state: &mut State, subject: Subject, hash: Hash, is_submission: bool) {
    if !state.arrays.envelope_uses.contains(&(subject, hash)) {
        state.arrays.envelope_uses.insert((subject, hash), is_submission);
        if let Some((uses, _)) = state.arrays.envelopes.get_mut(&hash) {
            *uses = uses.saturating_add(1);
        }
    }
}

/// Keeps an envelope for the subjects that its successful commands have named in the context.
pub(crate) fn keep(state: &mut State, ctx: &mut Context, envelope: &[u8], outcomes: &[Outcome]) {
    let mut subjects = std::mem::take(&mut ctx.authorised);
    // A later command may have reverted a linked one, or may have closed its job.
    subjects.retain(|(position, subject, _)| {
        let job = state.arrays.rows.get(&JobId(*subject));
        job.map_or(envelope.len() <= PERMANENT_BYTES_MAX, |row| !row.state.closed())
            && !matches!(outcomes.get(*position as usize), None | Some(Outcome::Refused(_)))
    });
    if subjects.is_empty() {
        return;
    }
    for (_, subject, _) in &subjects {
        if state.machines.get(&MachineId(*subject)).is_some() {
            release(state, *subject);
            state.records.forget_envelope(MachineId(*subject));
        }
    }
    let hash = sha256(&[envelope]);
    if !state.arrays.envelopes.contains(&hash) {
        state.arrays.envelopes.insert(hash, (0, envelope.into()));
        if let Some(account) = state.account_of_key(&ctx.key) {
            budgets::charge(state, ctx.now_ms, account, envelope.len() as u64);
        }
    }
    // A delegated key's signature proves nothing without the envelopes that have delegated it.
    let delegation =
        state.delegated_key(&ctx.key).map(|_| AccountId::of_key(&state.cluster_id, &ctx.key));
    for (_, subject, is_submission) in subjects {
        add_use(state, subject, hash, is_submission);
        delegation.into_iter().for_each(|key| inherit(state, key.0, subject));
    }
}

/// Lets the envelopes of one subject authorise another, such as those of a recurring job one of its runs.
pub(super) fn inherit(state: &mut State, from: Subject, to: Subject) {
    for (hash, is_submission) in of(state, from).collect::<Vec<_>>() {
        add_use(state, to, hash, is_submission);
    }
}

/// Forgets the envelopes that only this subject has needed.
pub(crate) fn release(state: &mut State, subject: Subject) {
    for (hash, _) in of(state, subject).collect::<Vec<_>>() {
        state.arrays.envelope_uses.remove(&(subject, hash));
        match state.arrays.envelopes.get_mut(&hash) {
            Some((uses, _)) if *uses > 1 => *uses = uses.saturating_sub(1),
            _ => {
                let Some((_, envelope)) = state.arrays.envelopes.remove(&hash) else { continue };
                if let Some(account) = signer(state, &envelope) {
                    budgets::release(state, account, envelope.len() as u64);
                }
            }
        }
    }
}

/// Moves the envelope of a retiring machine into `out`, and returns whether it has one.
pub(crate) fn take(state: &mut State, machine: MachineId, out: &mut RetiredRows) -> bool {
    let hash = of(state, machine.0).next().map(|(hash, _)| hash);
    let row = hash.and_then(|hash| Some((hash, state.arrays.envelopes.get(&hash)?.clone())));
    out.one("kept_envelopes", row);
    release(state, machine.0);
    hash.is_some()
}

/// Keeps the envelope from a machine's record again, and charges its signer unless another subject has it.
pub(crate) fn restore(
    state: &mut State,
    now_ms: u64,
    machine: MachineId,
    (hash, envelope): (Hash, Arc<[u8]>),
) {
    if !state.arrays.envelopes.contains(&hash) {
        if let Some(account) = signer(state, &envelope) {
            budgets::charge(state, now_ms, account, envelope.len() as u64);
        }
        state.arrays.envelopes.insert(hash, (0, envelope));
    }
    add_use(state, machine.0, hash, false);
}

/// The field of an envelope that names its signer. Decoding only this field copies no payload.
#[derive(prost::Message)]
struct EnvelopeKey {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

/// Returns the account that has signed an envelope, and whose budget pays for keeping it.
fn signer(state: &State, envelope: &[u8]) -> Option<AccountId> {
    state.account_of_key(EnvelopeKey::decode(envelope).ok()?.key.as_slice().try_into().ok()?)
}

impl State {
    /// Returns the signer and the size in bytes of each kept envelope. Those that have changed an
    /// account's keys are included only `with_key_changes`.
    pub(crate) fn kept_envelopes(&self, with_key_changes: bool) -> Vec<(AccountId, u64)> {
        let is_left_out = |subject| !with_key_changes && self.account(AccountId(subject)).is_some();
        let uses = self.arrays.envelope_uses.iter().map(|(key, _)| *key);
        let left_out: BTreeSet<Hash> =
            uses.filter(|(subject, _)| is_left_out(*subject)).map(|(_, hash)| hash).collect();
        let kept = self.arrays.envelopes.iter().filter(|(hash, _)| !left_out.contains(*hash));
        kept.filter_map(|(_, (_, bytes))| Some((signer(self, bytes)?, bytes.len() as u64)))
            .collect()
    }

    /// Returns the encoded envelopes that submitted and extended an open job, or that changed an account's key.
    pub fn authorisations(&self, subject: [u8; 20]) -> impl Iterator<Item = &[u8]> {
        of(self, subject).filter_map(|(hash, _)| Some(&*self.arrays.envelopes.get(&hash)?.1))
    }

    /// Returns an account's open array jobs.
    pub fn open_arrays_of(&self, owner: AccountId) -> impl Iterator<Item = &ArrayRow> {
        let listed = self.jobs.listed(owner, (u64::MAX, JobId([0xff; 20])));
        listed.filter_map(|(_, job)| self.arrays.get(&job)).filter(|row| !row.state.closed())
    }

    /// Returns the commands for an account's open jobs whose envelopes an earlier release has not kept.
    pub fn jobs_without_envelopes(&self, owner: AccountId) -> Vec<v1::SubmitArray> {
        let is_unsigned =
            |row: &&ArrayRow| of(self, row.id.0).all(|(_, is_submission)| !is_submission);
        self.open_arrays_of(owner)
            .filter(is_unsigned)
            .map(|row| self.resubmit_command(row))
            .collect()
    }
}

/// Checks that every envelope counts its uses, and that no closed job has one.
pub(super) fn check(state: &State) -> Result<(), String> {
    let mut counted: BTreeMap<Hash, u32> = BTreeMap::new();
    for ((subject, hash), _) in state.arrays.envelope_uses.iter() {
        let job = JobId(*subject);
        ensure(state.arrays.rows.get(&job).is_none_or(|row| !row.state.closed()), || {
            format!("closed job {job} keeps an envelope")
        })?;
        let uses = counted.entry(*hash).or_default();
        *uses = uses.saturating_add(1);
    }
    let stored = state.arrays.envelopes.iter().map(|(hash, (uses, _))| (*hash, *uses));
    ensure(stored.eq(counted), || "the kept envelopes miscount their uses".to_owned())
}
