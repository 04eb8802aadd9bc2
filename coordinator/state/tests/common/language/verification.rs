//! Scenario syntax for inference jobs and the checks of their answers. Answers are hashes of their
//! job and task, while commitments, openings and signatures are those that workers compute.
//!
//! ```text
//! bob: array model=inference vault=v bundle=b share=50000 at_once=4 wait=20   # or model=serving
//! m1: blocks job=j forged=2          # every second answer is false; the period is 1, 2 or 20
//! m2: verified job=j                 # reports its first check as an honest worker would
//! m2: verified job=j hashes=x        # has computed other hashes; `forged` are the prover's
//! m2: verified job=j hashes=copied finding=opened   # presents the prover's seal as the witness
//! m2: verified job=j path=none       # could not derive the audit path from the prover's records
//! bob: sample job=j by=rig1 forged=1 # `key`, `for` and `evidence` change what was signed
//! see checks j verdicts=equal,open verifiers=m2,none rejected=m1
//! ```

use super::{super::seed, Args, World, named_hash};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::{
    Hash,
    inclusion::MerkleTree,
    sha256,
    verification::{AnswerCommitment, AnswerOpening},
};
use matrixai_state::{
    Task,
    arrays::ProverStanding,
    ids::{JobId, MachineId},
};
use std::{collections::BTreeMap, ops::Range};

/// The periods with which a prover can forge answers, where 0 means never. A verifier tries them all
/// in order to find the prover's records.
const FORGERY_PERIODS: [u32; 4] = [0, 1, 2, 20];

/// Returns whether a prover that forges one answer in every `period` has forged this one.
pub fn is_forged(task: u32, period: u32) -> bool {
    period > 0 && task % period == period - 1
}

fn opening(job: JobId, task: u32, variant: &str) -> AnswerOpening {
    let hash = |of: &[u8]| sha256(&[of, &job.0, &task.to_le_bytes(), variant.as_bytes()]);
    AnswerOpening { result: hash(b"result"), witness: hash(b"witness") }
}

/// Returns the Merkle tree over a machine's answers to consecutive tasks.
fn tree(job: JobId, prover: &[u8; 20], tasks: Range<u32>, period: u32) -> MerkleTree {
    let variant = |task| if is_forged(task, period) { "forged" } else { "true" };
    MerkleTree::new(
        tasks.map(|task| opening(job, task, variant(task)).leaf(prover, task)).collect(),
    )
}

/// Returns the root of a report of an inference job, or `None` for any other job.
pub(super) fn root(
    world: &World,
    (job, signer): (JobId, &str),
    (first, count): (u32, u32),
    args: &Args<'_>,
) -> Option<Hash> {
    world.state.verification(job)?;
    // A range beyond the job's tasks is refused, so its leaves need not be hashed.
    let end = first.saturating_add(count).min(world.state.array(job)?.spec.tasks as u32);
    Some(tree(job, &world.machine(signer).0, first..end, args.number("forged", 0) as u32).root())
}

/// Returns a job's terms of verification. `terms=yes` and `terms=no` override whether it has any.
pub(super) fn terms(args: &Args<'_>) -> Option<v1::VerificationTerms> {
    let has_terms = args
        .get("terms")
        .map_or(args.get("model").is_some_and(|kind| kind != "wasm"), |has| has == "yes");
    has_terms.then(|| v1::VerificationTerms {
        share_e6: args.number("share", 1_000_000) as u32,
        at_once: args.number("at_once", 1) as u32,
        verifier_wait_s: args.number("wait", 20) as u32,
    })
}

/// Builds a command about checks of answers, or returns `None` if `name` is not one.
pub(super) fn command(world: &World, signer: &str, name: &str, args: &Args<'_>) -> Option<Kind> {
    match name {
        "sample" => Some(Kind::SampleAnswer(sample(world, args))),
        "verified" => Some(Kind::AnswerChecked(verified(world, signer, args))),
        _ => super::reruns::command(world, signer, name, args),
    }
}

pub(super) fn sample(world: &World, args: &Args<'_>) -> v1::SampleAnswer {
    let (job, by) = (world.job(args.required("job")), args.required("by"));
    let (prover, evidence) = (world.machine(by).0, named_hash("evidence"));
    let root = tree(job, &prover, 0..1, args.number("forged", 0) as u32).root();
    let count = args.number("count", 1) as u32;
    let commitment = AnswerCommitment { prover, first: 0, count, root, evidence };
    let signed = AnswerCommitment {
        evidence: args.get("evidence").map_or(evidence, named_hash),
        ..commitment
    };
    let signed_job = args.get("for").map_or(job, |name| world.job(name));
    let key = Signer::from_seed(seed(args.get("key").unwrap_or(by))).unwrap();
    let signature = key.sign_raw(&signed.statement(world.state.cluster_id(), &signed_job.0));
    v1::SampleAnswer {
        job: job.0.to_vec(),
        commitment: Some(commitment.into()),
        signature: signature[..args.number("signature_bytes", 64) as usize].to_vec(),
        memory_bytes: args.number("ram", 1 << 30),
    }
}

fn verified(world: &World, signer: &str, args: &Args<'_>) -> v1::AnswerChecked {
    let (job, verifier) = (world.job(args.required("job")), world.machine(signer));
    let wanted = args.get("check").map(|number| number.parse::<u32>().unwrap());
    let assigned = world.state.assignments(verifier).into_iter().find_map(|owed| match owed.task {
        Task::CheckAnswer { job: of, check, attempt, commitment, task, decides, .. }
            if of == job && wanted.is_none_or(|wanted| wanted == check) =>
        {
            Some((check, attempt, commitment, task, decides))
        }
        _ => None,
    });
    let none =
        AnswerCommitment { prover: [0; 20], first: 0, count: 1, root: [0; 32], evidence: [0; 32] };
    let (check, attempt, commitment, task, decides) =
        assigned.unwrap_or((wanted.unwrap_or(0), 1, none, 0, false));
    let AnswerCommitment { prover, first, count, root, .. } = commitment;
    let mut trees = FORGERY_PERIODS.iter().map(|of| tree(job, &prover, first..first + count, *of));
    let path = match (args.get("path"), trees.find(|tree| tree.root() == root)) {
        (Some("long"), _) => vec![[0; 32]; 17],
        (None, Some(tree)) => tree.path((task - first) as usize),
        _ => Vec::new(),
    };
    let opening = match args.get("hashes").unwrap_or("true") {
        "copied" => {
            let public = opening(job, task, "true");
            AnswerOpening { witness: public.seal(&prover), ..public }
        }
        variant => opening(job, task, variant),
    };
    let reveals = decides || commitment.is_opened_by(task, &opening, &path);
    let finding = args.get("finding").unwrap_or(if reveals { "opened" } else { "differs" });
    let mut report = v1::AnswerChecked {
        job: job.0.to_vec(),
        check,
        attempt: args.number("attempt", attempt.into()) as u32,
        finding: finding.to_owned(),
        cpu_us: 1_000,
        ..Default::default()
    };
    if finding == "opened" {
        (report.result, report.witness) = (opening.result.into(), opening.witness.into());
        report.path = path.into_iter().map(Vec::from).collect();
    } else if finding == "differs" {
        report.dissent = opening.leaf(&verifier.0, task).into();
    }
    report
}

/// Returns the fields of a job's checks that `see` can check.
pub(super) fn fields(world: &World, name: &str, place: &str) -> BTreeMap<&'static str, String> {
    let (state, job) = (&world.state, world.job(name));
    let row = state.verification(job).unwrap_or_else(|| panic!("{place}: no inference job"));
    let name_of = |id: MachineId| {
        let mut names =
            ["m", "rig"].into_iter().flat_map(|of| (0..10).map(move |n| format!("{of}{n}")));
        names.find(|name| world.machine(name) == id).unwrap()
    };
    let list = |items: Vec<String>| if items.is_empty() { "none".into() } else { items.join(",") };
    let with = |wanted| {
        let machines = state.provers(job).filter(|(_, standing)| *standing == wanted);
        list(machines.map(|(machine, _)| name_of(machine)).collect())
    };
    let checks = || state.answer_checks(job);
    let verdicts = checks().map(|of| of.verdict.map_or("open", |of| of.as_str()).to_owned());
    let verifiers = checks().map(|of| of.verifier.map_or_else(|| "none".to_owned(), name_of));
    let readable = |signer| {
        let may_read = state.readable_by(signer);
        let members = state.array_members(job).map(|(machine, _)| machine);
        let stored =
            members.filter(|of| state.upload_scope(job, *of).is_some_and(|of| may_read(&of)));
        stored.map(name_of).collect::<Vec<_>>()
    };
    let mut released = readable(matrixai_state::Signer::Account(state.owner_of(job).unwrap()));
    released.sort();
    let machines = state.machines().map(|of| matrixai_state::Signer::Machine(of.id, of.owner));
    BTreeMap::from([
        ("read_by_buyer", list(released)),
        ("read_by_machines", list(machines.flat_map(readable).collect())),
        ("unsampled", state.unsampled_reports(job).to_string()),
        ("checks", row.checks.to_string()),
        ("open", row.open.to_string()),
        ("equal", row.equal.to_string()),
        ("unchecked", row.unchecked.to_string()),
        ("waiting", state.waiting_checks(job).count().to_string()),
        ("cpu_us", row.cpu_us.to_string()),
        ("verdicts", list(verdicts.collect())),
        ("verifiers", list(verifiers.collect())),
        ("rejected", with(ProverStanding::Rejected)),
        ("disputed", with(ProverStanding::Disputed)),
    ])
}
