//! The `dispute` subcommands, which list and explain disputes, and open a buyer's challenge.

mod open;
mod play;

use super::{CliContext, paging};
use crate::{args::DisputeCommand, output};
use matrixai_client::{Result, ask, format::short_id, ids::IdKind};
use matrixai_proto::v1;
use matrixai_views::DisputeView;
use serde_json::json;

pub(crate) async fn run(context: &CliContext, subcommand: DisputeCommand) -> Result<()> {
    match subcommand {
        DisputeCommand::Open(args) => open::run(context, args).await,
        DisputeCommand::Reopen { dispute, files, max_bond } => {
            open::reopen(context, &dispute, &files, &max_bond).await
        }
        DisputeCommand::List { job, machine, mine, cursor } => {
            list(context, job, machine, mine, paging::decode(cursor.as_deref())?).await
        }
        DisputeCommand::Show { dispute } => {
            let dispute = DisputeView::from(&context.client().await?.dispute(&dispute).await?);
            output::show(context.format, &json!(dispute), || describe(&dispute));
            Ok(())
        }
    }
}

async fn list(
    context: &CliContext,
    job: Option<String>,
    machine: Option<String>,
    mine: bool,
    cursor: Vec<u8>,
) -> Result<()> {
    let (client, mut request) =
        (context.client().await?, v1::ListDisputesRequest { cursor, ..Default::default() });
    if let Some(job) = job {
        request.job = context.resolve_id(IdKind::Job, &job).await?;
    }
    if let Some(machine) = machine {
        request.machine = context.resolve_id(IdKind::Machine, &machine).await?;
    }
    if mine {
        request.account = client.own_account(&context.signer()?).await?.to_vec();
    }
    let v1::ListDisputesReply { disputes, next_cursor, .. } =
        ask!(client, jobs_client::JobsClient.list_disputes, request)?;
    let views: Vec<DisputeView> = disputes.iter().map(Into::into).collect();
    output::show(context.format, &json!(views), || {
        if views.is_empty() {
            return "There are no disputes.".to_owned();
        }
        let party = |party: Option<&v1::DisputeParty>| match party {
            None => "-".to_owned(),
            Some(party) if party.machine.is_empty() => "the buyer".to_owned(),
            Some(party) => short_id(&party.machine),
        };
        let row = |(dispute, view): (&v1::Dispute, &DisputeView)| {
            let [defender, challenger] =
                [&dispute.defender, &dispute.challenger].map(|of| party(of.as_ref()));
            vec![
                short_id(&dispute.id),
                short_id(&dispute.job),
                view.subject.clone(),
                defender,
                challenger,
                view.status_text().to_owned(),
            ]
        };
        let rows: Vec<_> = disputes.iter().zip(&views).map(row).collect();
        output::table(&["dispute", "job", "subject", "defender", "challenger", "state"], &rows)
    });
    paging::print_next("disputes", &hex::encode(next_cursor));
    Ok(())
}

/// Renders a dispute with its explanation.
fn describe(dispute: &DisputeView) -> String {
    let DisputeView { id, job, subject, explanation, .. } = dispute;
    let (state, explanation) = (dispute.status_text(), explanation.join("\n"));
    format!("Dispute  {id}\nJob      {job}\nSubject  {subject}\nState    {state}\n\n{explanation}")
}
