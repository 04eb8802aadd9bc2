//! Implements `access revoke`, and reports or cancels the work that the revoked members leave behind.

use crate::{commands::CliContext, output};
use matrixai_client::{
    Client, Result, Signer,
    format::{count, short_id},
    rpc::refusal,
};
use matrixai_proto::v1::{self, command::Kind};
use serde_json::json;

/// The most commands in one envelope.
const COMMANDS_MAX: usize = 1_000;
/// The most jobs that the text names.
const SHOWN_MAX: usize = 10;

pub(super) async fn run(
    context: &CliContext,
    revoke: v1::RevokeAccess,
    cancels: bool,
) -> Result<()> {
    let (client, signer) =
        (context.client().await?.with_consistency("linearizable")?, context.signer()?);
    client.require_teams().await?;
    let account = client.own_account(&signer).await?;
    let mut names = vec![revoke.name.clone()];
    if !revoke.keeps_members {
        add_descendants(&mut names, client.members(&account).await?);
    }
    let earlier = client.member_work(&account, &names).await?;
    match client.submit_one(&signer, Kind::RevokeAccess(revoke)).await {
        // The work of a member that was revoked earlier can still be cancelled.
        Err(error)
            if cancels && error.name() == "unknown_member" && earlier != Default::default() => {}
        outcome => drop(outcome?),
    }
    // A member that has revoked itself can no longer read a closed network.
    let work = client.member_work(&account, &names).await.unwrap_or(earlier);
    let verdict = if cancels { cancel(&client, &signer, work.clone()).await } else { Ok(()) };
    let ids = |ids: &[Vec<u8>]| Vec::from_iter(ids.iter().map(hex::encode));
    let is_cancelled = cancels && verdict.is_ok();
    let value = json!({
        "revoked": names, "cancelled": is_cancelled, "jobs": ids(&work.jobs), "recurring_jobs": ids(&work.recurring_jobs),
        "orders": ids(&work.orders), "agreements": ids(&work.agreements),
    });
    context.print_result(value, verdict, || describe(&names, &work, is_cancelled))
}

/// Appends the members that those in `names` have added, directly or through others.
fn add_descendants(names: &mut Vec<String>, mut members: Vec<v1::Member>) {
    let mut next = 0;
    while let Some(sponsor) = names.get(next).cloned() {
        names.extend(
            members.extract_if(.., |member| member.sponsor == sponsor).map(|member| member.name),
        );
        next += 1;
    }
}

async fn cancel(client: &Client, signer: &Signer, work: v1::ListMemberWorkReply) -> Result<()> {
    let jobs = work
        .recurring_jobs
        .into_iter()
        .chain(work.jobs)
        .map(|job| Kind::CancelJob(v1::CancelJob { job }));
    let orders = work.orders.into_iter().map(|order| Kind::CancelOrder(v1::CancelOrder { order }));
    let rentals = work
        .agreements
        .into_iter()
        .map(|agreement| Kind::EndAgreement(v1::EndAgreement { agreement }));
    let mut first_refusal = None;
    for commands in Vec::from_iter(jobs.chain(orders).chain(rentals)).chunks(COMMANDS_MAX) {
        let outcomes = client.submit(signer, commands.to_vec()).await?;
        // Work that has just ended by itself needs no cancellation.
        let has_ended = |name: &str| name.ends_with("_closed") || name == "unknown_order";
        first_refusal =
            first_refusal.or(outcomes.into_iter().find(|of| of.code != 0 && !has_ended(&of.name)));
    }
    first_refusal.map_or(Ok(()), |outcome| Err(refusal(&outcome)))
}

fn describe(names: &[String], work: &v1::ListMemberWorkReply, is_cancelled: bool) -> String {
    let mut text = format!("revoked {}\n", output::one_line(&names.join(", ")));
    let lists = [
        (&work.jobs, "job"),
        (&work.recurring_jobs, "recurring job"),
        (&work.orders, "order"),
        (&work.agreements, "rental"),
    ];
    for (ids, kind) in lists.into_iter().filter(|(ids, _)| !ids.is_empty()) {
        let fate = match kind {
            _ if is_cancelled => "cancelled",
            "recurring job" => "no further runs",
            _ => "still open",
        };
        let shown = Vec::from_iter(ids.iter().take(SHOWN_MAX).map(|id| short_id(id))).join(" ");
        let more = if ids.len() > SHOWN_MAX { " …" } else { "" };
        text += &format!("{fate}: {} ({shown}{more})\n", count(ids.len() as u64, kind));
    }
    if *work == Default::default() {
        text += "No job, order or rental is left open.";
    } else if !is_cancelled {
        let name = matrixai_platform::console::quote(&names[0]);
        let each = if names.len() > 1 { ", and likewise for each other name" } else { "" };
        text += &format!("To end them, run `matrixai access revoke {name} --cancel-jobs`{each}.");
    }
    text
}
