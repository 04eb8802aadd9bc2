//! Checks a model directory's claims in order of increasing cost
//! and stops at the first false one.

use super::{
    attestation::{RecordKind, SignedRecord, TrustAnchor},
    directory::{EVIDENCE, ModelDirectory, RECEIPT, disputable, unproven},
    doubts,
    model::{HubAccess, ProvenModel},
    receipt, settlement, transcript,
};
use crate::{
    Error, Notice, Observer, Result, format::count, model::Evaluation, receipt::InHouseChecks,
};
use matrixai_proof::{
    Condition, ConditionKind,
    ConditionVerdict::{Failed, Holds, NotApplicable, TooFew},
    audit::{self, ProofAuditor, ProofError, Transcript},
};
use matrixai_proto::v1;
use matrixai_protocol::steps::Synchronisation;
use serde_json::{Value, json};
use std::path::Path;

/// How many segments of the training run the verification recomputes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplayDepth {
    /// No segment is recomputed, so the replays are trusted on the strength of their signatures.
    Nothing,
    /// The segments that the cluster sampled for replay are recomputed, or the first and the last
    /// segment of a step-synchronous job.
    Challenged,
    /// The whole training is recomputed.
    Everything,
}

/// The outcome of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckFinding {
    /// The name of the check, such as `signatures`.
    pub check: &'static str,
    /// A description of what the check confirmed, or of why it was skipped.
    pub text: String,
}

/// The findings of the checks that have run so far on a proof of training.
#[derive(Debug, Default)]
pub struct Verification {
    /// The id of the cluster that signed the record, in hex, once it has been read.
    pub cluster_id: Option<String>,
    /// The id of the job, in hex, once it has been read.
    pub job: Option<String>,
    /// The checks that passed.
    pub confirmed: Vec<CheckFinding>,
    /// The claims that were not checked.
    pub unchecked: Vec<CheckFinding>,
    /// Whether no check failed.
    pub holds: bool,
}

impl Verification {
    /// Verifies a directory without contacting a cluster. The call blocks while it recomputes
    /// segments.
    ///
    /// # Errors
    /// The findings are returned in any case. The second value is an error named `unproven` if the
    /// proof is invalid, or `no_base_model` if the base model is not on this machine.
    pub fn of(
        directory: &Path,
        anchor: &TrustAnchor,
        depth: ReplayDepth,
        observer: &dyn Observer,
    ) -> (Self, Result<()>) {
        let mut found = Self::default();
        let verdict = found.run(&ModelDirectory(directory.to_owned()), anchor, depth, observer);
        (Self { holds: verdict.is_ok(), ..found }, verdict)
    }

    /// Returns the findings as the JSON object that `matrixai proof verify` prints.
    pub fn to_json(&self) -> Value {
        let [confirmed, unchecked] = [&self.confirmed, &self.unchecked].map(|all| {
            Value::from_iter(all.iter().map(|found| (found.check, found.text.as_str())))
        });
        json!({
            "holds": self.holds, "cluster_id": self.cluster_id, "job": self.job,
            "confirmed": confirmed, "not_checked": unchecked,
        })
    }

    fn run(
        &mut self,
        directory: &ModelDirectory,
        anchor: &TrustAnchor,
        depth: ReplayDepth,
        observer: &dyn Observer,
    ) -> Result<()> {
        let claimed = receipt::read(directory)?;
        let (job, transcript) =
            self.check_ledger(&SignedRecord::read(&directory.0, RecordKind::Training)?, anchor)?;
        let evidence = directory.evidence();
        for evidence_file in audit::evidence_files(&transcript, &evidence)? {
            evidence_file.read(&evidence)?;
        }
        let mut model = ProvenModel::open(directory, &transcript, &evidence, HubAccess::CacheOnly)?;
        self.confirm("data", "the dataset and the stored checkpoints match the ledger's hashes");
        let names = model.check_files(directory)?;
        self.confirm(
            "model",
            format!("these files match the last checkpoint: {}", names.join(", ")),
        );
        let explain = |flaw| explain(flaw, &transcript, &directory.0, depth);
        let conditions = self
            .check_conditions(&transcript, model.auditor(), depth, job.in_house)
            .map_err(explain)?;
        // Receipts from earlier releases have no evaluation of the model.
        let evaluation =
            model.evaluation().filter(|_| claimed.get(Evaluation::RECEIPT_FIELD).is_some());
        // Clients of earlier releases know neither the ordered length nor the rollbacks.
        let rounds_ordered = claimed.get("ended_early").map_or(0, |_| job.rounds_ordered);
        let rollback_rounds =
            claimed.get("rollback_rounds").map_or_else(Vec::new, |_| job.rollback_rounds.clone());
        let described = matrixai_proto::v1::Job { rounds_ordered, rollback_rounds, ..job.clone() };
        let fields = receipt::check(
            &claimed,
            receipt::of(&described, &conditions, evaluation),
            &transcript.cluster_id,
        )?;
        self.confirm("receipt", "its values match the ledger's record and the conditions");
        self.check_training(&transcript, model.auditor(), depth, observer).map_err(explain)?;
        let caught = doubts::unchecked_work_of_caught_machines(&job);
        if let Some(doubt) = caught.filter(|_| depth != ReplayDepth::Everything) {
            self.skip("caught", format!("{doubt}: use --all"));
        }
        let others = directory
            .names()?
            .into_iter()
            .filter(|name| !names.contains(name) && name != RECEIPT && name != EVIDENCE);
        let others: Vec<String> = others.map(|name| name.escape_debug().to_string()).collect();
        for (kind, names) in [("fields", Vec::from_iter(fields)), ("files", others)] {
            self.unchecked.extend(
                (!names.is_empty()).then(|| CheckFinding { check: kind, text: names.join(", ") }),
            );
        }
        if anchor.cluster_id.is_none() && anchor.coordinators.is_empty() {
            self.skip(
                "cluster",
                "anybody can create a cluster: pass --cluster-id to require one you trust",
            );
        }
        Ok(())
    }

    /// Runs the checks that need only the ledger's signed record of the job.
    fn check_ledger(
        &mut self,
        signed: &SignedRecord,
        anchor: &TrustAnchor,
    ) -> Result<(v1::Job, Transcript)> {
        self.cluster_id = Some(hex::encode(signed.cluster_id()));
        self.confirm("signatures", signed.check(anchor)?);
        let job: v1::Job = signed.job()?;
        if !settlement::is_accepted(&job) {
            return Err(unproven("the cluster did not accept the training"));
        }
        let transcript = transcript::of(signed)?;
        self.job = Some(hex::encode(&job.id));
        transcript::check_chain(signed)?;
        self.confirm(
            "chain",
            format!("{} leaves lead to the committed root", transcript.checkpoints.len()),
        );
        self.confirm("escrow", settlement::check_money(&job)?);
        if transcript.context.spec.sync.is_step() {
            settlement::check_step_shares(&job, &transcript)?;
            self.confirm("shares", "each machine's share fits the commitments under its key");
            settlement::check_step_verifiers(&job)?;
        } else {
            settlement::check_shares(&job, &transcript)?;
            self.confirm(
                "shares",
                "each machine's share matches the segments recorded under its key",
            );
            settlement::check_verifiers(&job, &transcript)?;
        }
        if let Some(text) = matrixai_views::undisclosed_disputes_text(&job) {
            self.skip("disputes", text);
        }
        let language = transcript.context.spec.language();
        if let Some(terms) = language.and_then(|language| language.options.buyer_rewards) {
            let text = format!(
                "they are the word of the buyer's key {}, whose signatures the replays check; \
                 nothing shows how they were computed",
                hex::encode(terms.key)
            );
            self.skip("rewards", text);
        }
        let unchecked = transcript.unchecked_segments();
        let has_verifiers = unchecked.is_empty() || unchecked.len() < transcript.replays.len();
        if job.in_house {
            let text = match InHouseChecks::of(&job) {
                InHouseChecks::Absent => "the job ran in-house, and no other machine checked it",
                InHouseChecks::Complete | InHouseChecks::Partial => {
                    "the job was checked in-house, by machines that are not independent"
                }
            };
            self.skip("verifiers", text);
        } else if has_verifiers && doubts::self_checked_segments(&job).is_none() {
            self.confirm(
                "verifiers",
                "each has a different owner than the machine that it verified",
            );
        }
        if !unchecked.is_empty() {
            let noun = if unchecked.len() == 1 { "segment" } else { "segments" };
            let numbers: Vec<String> = unchecked.iter().map(u64::to_string).collect();
            let numbers = numbers.join(", ");
            self.skip("sample", format!("no verifier in the cluster replayed {noun} {numbers}"));
        }
        Ok((job, transcript))
    }

    fn check_conditions(
        &mut self,
        transcript: &Transcript,
        auditor: &dyn ProofAuditor,
        depth: ReplayDepth,
        is_in_house: bool,
    ) -> std::result::Result<Vec<Condition>, ProofError> {
        let (conditions, _) = auditor.conditions()?;
        if conditions
            .iter()
            .any(|condition| condition.kind == ConditionKind::Start && condition.failed())
        {
            return Err(ProofError::Start);
        }
        let spec = &transcript.context.spec;
        let origin = match (spec.language().and_then(|language| language.base.as_ref()), spec.sync)
        {
            (Some(_), _) => "come from the base model whose hash the job specifies",
            (None, Synchronisation::Step { seeded: true }) => {
                "match the initialisation that the job's seed determines"
            }
            (None, _) => "match the initialisation seeded by the beacon",
        };
        self.confirm("start", format!("the first weights {origin}"));
        let verdicts = [Failed, Holds, TooFew, NotApplicable].into_iter().filter_map(|verdict| {
            let matching = conditions.iter().filter(|condition| condition.verdict == verdict);
            let names: Vec<&str> = matching.map(|condition| condition.kind.names().0).collect();
            (!names.is_empty()).then(|| format!("{}: {}", verdict.as_str(), names.join(" ")))
        });
        self.confirm("conditions", verdicts.collect::<Vec<_>>().join("; "));
        match transcript.check_challenge(&conditions) {
            // The recomputation that follows proves more than the missing check would have. An in-house job does not
            // claim to have been checked.
            Err(flaw @ ProofError::Unchecked(_))
                if depth == ReplayDepth::Everything || is_in_house =>
            {
                self.skip("challenge", flaw.to_string());
                return Ok(conditions);
            }
            checked => checked?,
        }
        let challenge = if spec.sync.is_step() {
            "every segment has a beacon, and every commitment has passed a check"
        } else {
            "the replayed segments are those sampled from the root and the beacon"
        };
        self.confirm("challenge", challenge);
        Ok(conditions)
    }

    /// Runs the checks of the proof of training that have to execute the model.
    fn check_training(
        &mut self,
        transcript: &Transcript,
        auditor: &mut dyn ProofAuditor,
        depth: ReplayDepth,
        observer: &dyn Observer,
    ) -> std::result::Result<(), ProofError> {
        let spec = &transcript.context.spec;
        auditor.check_metrics()?;
        match spec.language() {
            Some(_) => self.confirm(
                "losses",
                "the first and last are recomputed; excerpts match the stored weights",
            ),
            None if transcript.has_accuracy() => {
                self.confirm("accuracy", "the first and last are recomputed");
            }
            None => {
                self.skip("accuracy", "the verifiers established none, so the record claims none")
            }
        }
        let segments = transcript.replayed_segments().len() as u64;
        let (challenged, all) = (count(segments, "segment"), count(spec.segments(), "segment"));
        let (compared, others) = if spec.sync.is_step() {
            self.skip("division", "which machine computed which example rests on the signatures");
            ("weights and optimiser state", "other segments and intermediate metrics")
        } else {
            let has_all_traces = transcript.unchecked_segments().is_empty();
            let compared = if has_all_traces {
                "deltas and traces"
            } else {
                "deltas and, where recorded, traces"
            };
            (compared, "other segments, delta reductions and intermediate metrics")
        };
        if depth == ReplayDepth::Nothing {
            self.skip(
                "replays",
                format!(
                    "--quick skipped {challenged}: they are trusted on the strength of their \
                    signatures"
                ),
            );
        } else {
            observer.notice(Notice::Replaying { segments });
            audit::replay(transcript, auditor)?;
            self.confirm(
                "replays",
                format!("{challenged} recomputed locally, with identical {compared}"),
            );
        }
        if depth == ReplayDepth::Everything {
            observer.notice(Notice::Recomputing { segments: spec.segments() });
            auditor.recompute()?;
            self.confirm(
                "training",
                format!("{all} and every checkpoint recomputed locally, bit for bit"),
            );
        } else {
            self.skip("training", format!("{others}: use --all"));
        }
        Ok(())
    }

    fn confirm(&mut self, check: &'static str, found: impl Into<String>) {
        self.confirmed.push(CheckFinding { check, text: found.into() });
    }

    fn skip(&mut self, check: &'static str, reason: impl Into<String>) {
        self.unchecked.push(CheckFinding { check, text: reason.into() });
    }
}

/// Converts a flaw into an error. If a machine has committed to a wrong result that the job's owner
/// can challenge, the error says so. The ledger accepts no challenge of a step-synchronous job, or of
/// the accuracy that an MLP's verifiers have measured.
fn explain(
    flaw: ProofError,
    transcript: &Transcript,
    directory: &Path,
    depth: ReplayDepth,
) -> Error {
    let spec = &transcript.context.spec;
    let is_wrong_result = match flaw {
        ProofError::Start
        | ProofError::Excerpt(_)
        | ProofError::Delta(_)
        | ProofError::Trace(_)
        | ProofError::Checkpoint(_) => true,
        ProofError::Metrics(_) => spec.language().is_some(),
        _ => false,
    };
    if is_wrong_result && !spec.sync.is_step() {
        let options: &[&str] = if depth == ReplayDepth::Everything { &["--all"] } else { &[] };
        disputable(flaw.into(), directory, options)
    } else if matches!(flaw, ProofError::Unchecked(_)) {
        Error::from(flaw).with_hint("; --all recomputes the whole training instead")
    } else {
        flaw.into()
    }
}
