//! The `admin` subcommands that close a network, and act on other people's accounts, jobs, machines and data.

use super::{print_status, propose, submit_proposal};
use crate::{args::OversightCommand, commands::CliContext, confirm, output};
use matrixai_client::{
    Client, Error, JobState, Result, ask,
    format::{count, short_id},
    ids::IdKind,
    jobs::JobSearch,
};
use matrixai_proto::v1::{self, admin_action::Kind as Action};
use matrixai_protocol::{
    access::{ADMITTED_MAX, CANCELLED_MAX, DELETED_MAX, is_portal_url},
    ids::account_id,
};
use serde_json::{Value, json};

pub(super) async fn run(context: &CliContext, subcommand: OversightCommand) -> Result<()> {
    let client = context.client().await?;
    client.require_teams().await?;
    let actions = match subcommand {
        OversightCommand::Membership { mode } => {
            vec![Action::SetMembership(v1::SetMembership { is_required: mode == "required" })]
        }
        OversightCommand::Admit { accounts } => {
            let ids = accounts
                .iter()
                .map(|text| admitted_id(&client, text))
                .collect::<Result<Vec<_>>>()?;
            ids.chunks(ADMITTED_MAX)
                .map(|some| Action::AdmitAccounts(v1::AdmitAccounts { accounts: some.into() }))
                .collect()
        }
        OversightCommand::Suspend { account } => return suspend(context, &client, &account).await,
        OversightCommand::Resume { account } => {
            let account = context.resolve_id(IdKind::Account, &account).await?;
            vec![Action::SuspendAccount(v1::SuspendAccount { account, resumes: true })]
        }
        OversightCommand::Cancel { jobs, account } => {
            let mut ids = Vec::new();
            for job in &jobs {
                ids.push(context.resolve_id(IdKind::OpenJob, job).await?);
            }
            if let Some(account) = account {
                let search =
                    JobSearch::owned_by(&context.resolve_id(IdKind::Account, &account).await?);
                ids.extend(client.open_jobs(&search).await?.into_iter().map(|job| job.id));
            }
            ids.chunks(CANCELLED_MAX)
                .map(|some| Action::CancelJobs(v1::CancelJobs { jobs: some.into() }))
                .collect()
        }
        OversightCommand::Drain { machine, resume } => {
            let machine = context.resolve_id(IdKind::Machine, &machine).await?;
            vec![Action::DrainMachine(v1::DrainMachine { machine, resumes: resume })]
        }
        OversightCommand::Erase { account, member, volumes, yes } => {
            let account = context.resolve_id(IdKind::Account, &account).await?;
            deletions(&client, account, (member, &volumes), yes).await?
        }
        OversightCommand::Portal { url, .. } => {
            let url = url.map(|url| url.trim_end_matches('/').to_owned());
            if url.as_ref().is_some_and(|url| !is_portal_url(url)) {
                return Err(Error::usage(
                    "the portal's URL must be https://HOST[:PORT] without a path; http is allowed only on loopback",
                ));
            }
            vec![Action::SetPortal(v1::SetPortal { url: url.unwrap_or_default() })]
        }
    };
    propose_all(context, &client, actions).await
}

/// Converts a public key or an account id to the account's id.
fn admitted_id(client: &Client, text: &str) -> Result<Vec<u8>> {
    let bytes = hex::decode(text.trim()).unwrap_or_default();
    match bytes.as_slice().try_into() {
        Ok(key) => Ok(account_id(&client.cluster_id(), key).into()),
        Err(_) if bytes.len() == 20 => Ok(bytes),
        Err(_) => Err(Error::usage(format!(
            "{text:?} is neither a public key (64 hex digits) nor a full account id (40)"
        ))
        .with_hint(": the newcomer's `matrixai account key` prints the key")),
    }
}

async fn suspend(context: &CliContext, client: &Client, account: &str) -> Result<()> {
    let account = context.resolve_id(IdKind::Account, account).await?;
    propose(
        context,
        Action::SuspendAccount(v1::SuspendAccount { account: account.clone(), resumes: false }),
    )
    .await?;
    let open =
        client.open_jobs(&JobSearch::owned_by(&account)).await.map_or(0, |jobs| jobs.len() as u64);
    if open > 0 {
        output::note(&format!(
            "The account still has {}, which `matrixai admin cancel --account {}` ends.",
            count(open, "open job"),
            short_id(&account)
        ));
    }
    Ok(())
}

/// Returns the actions that delete the selected data, or all of an account's if nothing is selected.
async fn deletions(
    client: &Client,
    account: Vec<u8>,
    (member, names): (Option<String>, &[String]),
    yes: bool,
) -> Result<Vec<Action>> {
    if let Some(name) = &member {
        matrixai_client::access::check_label("a member's name", name)?;
    }
    let is_everything = member.is_none() && names.is_empty();
    let search =
        JobSearch { member: member.clone().unwrap_or_default(), ..JobSearch::owned_by(&account) };
    let jobs = if is_everything || member.is_some() {
        client.search_jobs(&search).await?.jobs
    } else {
        Vec::new()
    };
    let open = Vec::from_iter(
        jobs.iter().filter(|job| !JobState::of(job).is_over()).map(|job| job.id.clone()),
    );
    if !open.is_empty() {
        return Err(Error::refused(format!(
            "nothing was deleted, because work is still open: {}",
            name_all(&open, "job")
        ))
        .with_hint(": `matrixai admin cancel` ends it")
        .named("job_open"));
    }
    let request = v1::ListVolumesRequest { account: account.clone() };
    let mut volumes =
        ask!(client, storage_client::StorageClient.list_volumes, request.clone())?.volumes;
    if let Some(name) = names.iter().find(|name| volumes.iter().all(|volume| volume.name != **name))
    {
        return Err(
            Error::refused(format!("the account has no volume {name:?}")).named("not_found")
        );
    }
    volumes.retain(|volume| is_everything || names.contains(&volume.name));
    let (jobs, volumes) = (
        Vec::from_iter(jobs.into_iter().map(|of| of.id)),
        Vec::from_iter(volumes.into_iter().map(|of| of.id)),
    );
    if jobs.is_empty() && volumes.is_empty() {
        return Err(Error::refused("no job or volume of the account matches")
            .with_hint(": names must match exactly")
            .named("not_found"));
    }
    let counts = format!(
        "{} and {}",
        count(jobs.len() as u64, "job"),
        count(volumes.len() as u64, "volume")
    );
    confirm::announce(
        &format!(
            "This permanently deletes the data of {counts} of account {}.",
            short_id(&account)
        ),
        yes,
    )?;
    let part = |ids: &[Vec<u8>], number: usize| {
        ids.chunks(DELETED_MAX).nth(number).unwrap_or_default().to_vec()
    };
    let action = |number| {
        Action::DeleteData(v1::DeleteData {
            jobs: part(&jobs, number),
            volumes: part(&volumes, number),
        })
    };
    Ok((0..jobs.len().max(volumes.len()).div_ceil(DELETED_MAX)).map(action).collect())
}

/// Proposes actions in order, and prints the status of each. The last line of JSON is that of the last one.
async fn propose_all(context: &CliContext, client: &Client, actions: Vec<Action>) -> Result<()> {
    let signer = context.signer()?;
    if actions.is_empty() {
        output::show(context.format, &json!({ "result": "nothing" }), || {
            "Nothing matches, so nothing was changed.".to_owned()
        });
    }
    for action in actions {
        print_status(context, client, &submit_proposal(client, &signer, action).await?).await?;
    }
    Ok(())
}

/// Counts objects, and lists their ids so that an administrator can review them.
pub(super) fn name_all(ids: &[Vec<u8>], kind: &str) -> String {
    let listed = Vec::from_iter(ids.iter().map(|id| short_id(id))).join(" ");
    count(ids.len() as u64, kind) + &if ids.is_empty() { listed } else { format!(" ({listed})") }
}

/// Adds these settings to the JSON of `admin list`.
pub(super) fn add_fields(value: &mut Value, policy: &v1::GetPolicyReply) {
    value["requires_membership"] = policy.requires_membership.into();
    value["suspended"] = policy.suspended.iter().map(hex::encode).collect();
    value["drained"] = policy.drained.iter().map(hex::encode).collect();
    value["portal"] = policy.portal.clone().into();
}

/// Returns the lines of `admin list` for the settings that differ from those of a new cluster.
pub(super) fn lines(policy: &v1::GetPolicyReply) -> String {
    let lines = [
        policy.requires_membership.then(|| "membership: required".to_owned()),
        (!policy.portal.is_empty()).then(|| format!("portal: {}", policy.portal)),
        (!policy.suspended.is_empty())
            .then(|| format!("suspended: {}", name_all(&policy.suspended, "account"))),
        (!policy.drained.is_empty())
            .then(|| format!("drained: {}", name_all(&policy.drained, "machine"))),
    ];
    lines.into_iter().flatten().fold(String::new(), |text, line| text + &line + "\n")
}
