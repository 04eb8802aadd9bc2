//! `audit dispute`, which runs the coordinators' referee on the same evidence and compares the findings.

use crate::{commands::CliContext, output};
use matrixai_client::{Client, Error, Result, format::count};
use matrixai_coordinator::hearings::process::{RefereeProcess, Request};
use matrixai_proto::v1::{self, dispute_case::Claim};
use matrixai_views::DisputeFindingView;
use serde_json::json;
use std::{fs, path::Path};

pub(super) async fn audit(context: &CliContext, id_prefix: &str) -> Result<()> {
    let client = context.client().await?;
    let dispute = client.dispute(id_prefix).await?;
    let signed: Vec<&v1::DisputeFinding> =
        dispute.rounds.iter().map_while(|round| round.finding.as_ref()).collect();
    if signed.is_empty()
        || matches!(
            dispute.case.as_ref().and_then(|case| case.claim.as_ref()),
            Some(Claim::Storage(_))
        )
    {
        return Err(Error::refused("the coordinators have computed no finding in this dispute")
            .named("no_finding"));
    }
    let directory =
        tempfile::tempdir().map_err(|error| Error::local("create a temporary directory", error))?;
    let mut repeated = Vec::new();
    for rounds in 1..=signed.len() {
        let heard = v1::Dispute { rounds: dispute.rounds[..rounds].to_vec(), ..dispute.clone() };
        repeated.push(judge(&client, &heard, directory.path()).await?);
    }
    let pairs = || signed.iter().copied().zip(&repeated);
    let verdict = match pairs().position(|(signed, repeated)| signed != repeated) {
        None => Ok(()),
        Some(round) => Err(Error::refused(format!(
            "the finding on round {round} differs from the coordinators' finding"
        ))
        .named("differs")),
    };
    let round = |(signed, repeated)| json!({ "signed": DisputeFindingView::from(signed), "repeated": DisputeFindingView::from(repeated) });
    let holds = verdict.is_ok();
    let value = json!({ "dispute": hex::encode(&dispute.id), "equal": holds, "rounds": pairs().map(round).collect::<Vec<_>>() });
    context.print_result(value, verdict, || {
        let row =
            |(round, (signed, repeated)): (usize, (&v1::DisputeFinding, &v1::DisputeFinding))| {
                let comparison = if signed == repeated { "equal" } else { "differs" };
                vec![
                    round.to_string(),
                    repeated.kind.clone(),
                    comparison.to_owned(),
                    repeated.text.clone(),
                ]
            };
        let rows: Vec<_> = pairs().enumerate().map(row).collect();
        let table = output::table(&["round", "finding", "comparison", "step or reason"], &rows);
        let summary = format!(
            "This computer has repeated {} with the same result.",
            count(rows.len() as u64, "finding")
        );
        if holds { format!("{}\n{summary}", table.trim_end()) } else { table }
    })
}

/// Runs the referee on a dispute's last round. Its inputs are downloaded into `directory`.
async fn judge(
    client: &Client,
    dispute: &v1::Dispute,
    directory: &Path,
) -> Result<v1::DisputeFinding> {
    let failed = |error| Error::local("run the referee", error);
    let (mut referee, mut reply) = (RefereeProcess::start(dispute).map_err(failed)?, None);
    loop {
        match referee.next(reply.take()).await.map_err(failed)? {
            Request::Finished(finding) => return Ok(finding),
            Request::Needs(_, hash) => {
                let path = directory.join(hex::encode(hash));
                if !path.exists() {
                    fs::write(&path, client.download_part(&hash).await?).map_err(failed)?;
                }
                reply = Some(path);
            }
        }
    }
}
