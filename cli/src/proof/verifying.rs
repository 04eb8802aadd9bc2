//! `proof verify`: every claim of a folder in turn, the cheap ones first, up to the first that is false.

use super::{
    attestation::{SignedRecord, TrustAnchor},
    folder::{EVIDENCE, ModelFolder, RECEIPT, unproven},
    model::{HubAccess, ProvenModel},
    receipt, settlement, transcript,
};
use crate::{
    error::Result,
    output::{self, count},
    result::evaluation,
};
use matrixai_proof::{
    Condition, ConditionKind,
    ConditionVerdict::{Failed, Holds, NotApplicable, TooFew},
    audit::{self, Examiner, Flaw, Transcript},
};
use matrixai_proto::v1;
use serde_json::{Value, json};
use std::path::Path;

/// How much is trained again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    Nothing,
    Challenged,
    Everything,
}

/// What was found, as far as the checks came.
#[derive(Debug, Default)]
pub(crate) struct Verification {
    cluster_id: Option<String>,
    job: Option<String>,
    /// Checks by name, each with what it found.
    confirmed: Vec<(&'static str, String)>,
    unchecked: Vec<(&'static str, String)>,
    holds: bool,
}

impl Verification {
    /// The findings, and the reason if the folder is refused.
    pub(crate) fn of(folder: &Path, anchor: &TrustAnchor, depth: Depth) -> (Self, Result<()>) {
        let mut found = Self::default();
        let verdict = found.run(&ModelFolder(folder.to_owned()), anchor, depth);
        (Self { holds: verdict.is_ok(), ..found }, verdict)
    }

    pub(crate) fn value(&self) -> Value {
        let [confirmed, unchecked] =
            [&self.confirmed, &self.unchecked].map(|all| Value::from_iter(all.iter().cloned()));
        json!({
            "holds": self.holds, "cluster_id": self.cluster_id, "job": self.job,
            "confirmed": confirmed, "not_checked": unchecked,
        })
    }

    pub(crate) fn text(&self) -> String {
        let ids = [("Cluster", &self.cluster_id), ("Job", &self.job)];
        let mut lines: Vec<String> =
            ids.iter().filter_map(|(name, id)| Some(format!("{name:9}{}", id.as_ref()?))).collect();
        for (title, checks) in [("\nConfirmed", &self.confirmed), ("\nNot checked", &self.unchecked)] {
            lines.extend((!checks.is_empty()).then(|| title.to_owned()));
            lines.extend(checks.iter().map(|(name, found)| format!("  {name:12}{found}")));
        }
        lines.extend(self.holds.then(|| "\nThe proof holds.".to_owned()));
        lines.join("\n")
    }

    fn run(&mut self, folder: &ModelFolder, anchor: &TrustAnchor, depth: Depth) -> Result<()> {
        let claimed = receipt::read(folder)?;
        let (job, transcript) = self.ledger(&SignedRecord::read(folder)?, anchor)?;
        let evidence = folder.evidence();
        for exhibit in audit::exhibits(&transcript, &evidence)? {
            exhibit.read(&evidence)?;
        }
        let mut model = ProvenModel::open(folder, &transcript, &evidence, HubAccess::CacheOnly)?;
        self.confirm("data", "the data set and the kept checkpoints have the ledger's hashes");
        let names = model.check_files(folder)?;
        self.confirm("model", format!("the last checkpoint, as ordered: {}", names.join(", ")));
        let conditions = self.conditions(&transcript, model.examiner())?;
        // Receipts of earlier versions have no evaluation.
        let evaluation = model.evaluation().filter(|_| claimed.get(evaluation::FIELD).is_some());
        let fields = receipt::check(claimed, receipt::of(&job, &conditions, evaluation))?;
        self.confirm("receipt", "its figures are those of the record and the conditions");
        self.training(&transcript, model.examiner(), depth)?;
        let others =
            folder.names()?.into_iter().filter(|name| !names.contains(name) && name != RECEIPT && name != EVIDENCE);
        let others: Vec<String> = others.map(|name| name.escape_debug().to_string()).collect();
        for (kind, names) in [("fields", Vec::from_iter(fields)), ("files", others)] {
            self.unchecked.extend((!names.is_empty()).then(|| (kind, names.join(", "))));
        }
        if anchor.cluster_id.is_none() && anchor.coordinators.is_empty() {
            self.leave("cluster", "anybody can found one: --cluster-id demands the one you trust");
        }
        Ok(())
    }

    /// The checks that need only the signed record.
    fn ledger(&mut self, signed: &SignedRecord, anchor: &TrustAnchor) -> Result<(v1::Job, Transcript)> {
        self.cluster_id = Some(hex::encode(signed.cluster_id()));
        self.confirm("signatures", signed.check(anchor)?);
        let job = signed.job()?;
        if !settlement::is_accepted(&job) {
            return Err(unproven("the cluster did not accept the training"));
        }
        let transcript = transcript::of(signed.cluster_id(), &job)?;
        self.job = Some(hex::encode(&job.id));
        transcript.check_chain()?;
        self.confirm("chain", format!("{} leaves lead to the committed root", transcript.checkpoints.len()));
        self.confirm("escrow", settlement::check_money(&job)?);
        settlement::check_shares(&job, &transcript)?;
        self.confirm("shares", "each machine has the segments that the chain binds to its key");
        settlement::check_verifiers(&job, &transcript)?;
        self.confirm("verifiers", "each has another owner than the machine that it replayed");
        Ok((job, transcript))
    }

    fn conditions(&mut self, transcript: &Transcript, examiner: &dyn Examiner) -> Result<Vec<Condition>> {
        let (conditions, _) = examiner.conditions()?;
        if conditions.iter().any(|condition| condition.kind == ConditionKind::Start && condition.failed()) {
            return Err(Flaw::Start.into());
        }
        let base = transcript.context.spec.language().and_then(|language| language.base.as_ref());
        let origin =
            base.map_or("are those that the beacon draws", |_| "come from the base model with the ordered hash");
        self.confirm("start", format!("the first weights {origin}"));
        let verdicts = [Failed, Holds, TooFew, NotApplicable].into_iter().filter_map(|verdict| {
            let with_it = conditions.iter().filter(|condition| condition.verdict == verdict);
            let names: Vec<&str> = with_it.map(|condition| condition.kind.names().0).collect();
            (!names.is_empty()).then(|| format!("{}: {}", verdict.as_str(), names.join(" ")))
        });
        self.confirm("conditions", verdicts.collect::<Vec<_>>().join("; "));
        transcript.check_challenge(&conditions)?;
        self.confirm("challenge", "the replayed segments are those that root and beacon draw");
        Ok(conditions)
    }

    /// The checks that run the model.
    fn training(&mut self, transcript: &Transcript, examiner: &mut dyn Examiner, depth: Depth) -> Result<()> {
        let spec = &transcript.context.spec;
        examiner.check_figures()?;
        match spec.language() {
            Some(_) => self.confirm("losses", "the first and the last; excerpts are part of the kept weights"),
            None => self.confirm("accuracy", "the first and the last, counted again"),
        }
        let (challenged, all) = (count(transcript.replays.len() as u64, "segment"), count(spec.segments(), "segment"));
        if depth == Depth::Nothing {
            self.leave("replays", format!("--quick skipped {challenged}: they rest on the signatures"));
        } else {
            output::hint(&format!("Replaying {challenged} …"));
            audit::replay(transcript, examiner)?;
            self.confirm("replays", format!("{challenged} trained again here: the same deltas and traces"));
        }
        if depth == Depth::Everything {
            output::hint(&format!("Recomputing {all} …"));
            examiner.recompute()?;
            self.confirm("training", format!("{all} and every checkpoint have the same bits here"));
        } else {
            self.leave("training", "other segments, sums of deltas and figures between the ends: --all");
        }
        Ok(())
    }

    fn confirm(&mut self, check: &'static str, found: impl Into<String>) {
        self.confirmed.push((check, found.into()));
    }

    fn leave(&mut self, check: &'static str, why: impl Into<String>) {
        self.unchecked.push((check, why.into()));
    }
}
