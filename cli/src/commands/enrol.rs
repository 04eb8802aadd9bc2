//! `machine enrol`: signs the owner's confirmation for a machine with a pending enrolment request.

use super::CliContext;
use crate::{confirm, output};
use indicatif::HumanBytes;
use matrixai_client::{Client, Error, Result, ask};
use matrixai_proto::v1::{self, command::Kind};
use std::time::{Duration, Instant};

/// How long to wait for the enrolment request. After a worker or its coordinator starts, the
/// request arrives within a second or two.
const REQUEST_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Enrols the machine that waits under `invitation`. `machine` is a prefix of its id.
pub(super) async fn run(
    context: &CliContext,
    invitation: &str,
    machine: Option<&str>,
    yes: bool,
) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let owner = client.own_account(&signer).await?;
    let invitation = hex::decode(invitation)
        .map_err(|error| Error::usage(format!("the invitation is invalid: {error}")))?;
    let request = v1::ListKnocksRequest { owner, invitation };
    let (started, prefix) = (Instant::now(), machine.unwrap_or_default().to_ascii_lowercase());
    let mut waiting = loop {
        let requests =
            ask!(client, sharing_client::SharingClient.list_knocks, request.clone())?.machines;
        let all = requests.into_iter().filter_map(|pending| pending.enrolment);
        let found: Vec<_> =
            all.filter(|enrolment| machine_id(&client, enrolment).starts_with(&prefix)).collect();
        if !found.is_empty() || started.elapsed() > REQUEST_WAIT {
            break found;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let shown: Vec<String> = waiting.iter().map(|enrolment| describe(&client, enrolment)).collect();
    if waiting.len() > 1 {
        let reason = format!(
            "several machines are waiting for enrolment; select yours with --machine:\n{}",
            shown.join("\n")
        );
        return Err(Error::usage(reason).named("several_machines"));
    }
    let Some(enrolment) = waiting.pop() else {
        let reason = format!(
            "no such machine is waiting with this invitation: it is enrolled already, or its \
             worker does not run with `--owner-account {}`",
            hex::encode(&request.owner)
        );
        return Err(Error::refused(reason).named("not_found"));
    };
    confirm::announce(
        &format!(
            "This machine becomes yours. Check that its worker prints the same id.\n{}",
            shown.concat()
        ),
        yes,
    )?;
    context.submit(Kind::EnrolMachine(enrolment), "enrolled").await
}

/// Implements `machine confirm`. A prefix is refused, because a coordinator could resolve it to a machine of its own.
pub(super) async fn confirm_ownership(context: &CliContext, machine: &str) -> Result<()> {
    let invalid = || {
        Error::usage(format!(
            "{machine:?} is not a machine's full id: copy the 40 hex digits that its worker prints"
        ))
    };
    let machine = hex::decode(machine).ok().filter(|id| id.len() == 20).ok_or_else(invalid)?;
    context.submit(Kind::ConfirmMachine(v1::ConfirmMachine { machine }), "confirmed").await
}

/// Derives the machine id from the key that is being signed for, instead of trusting the
/// coordinator's claim.
fn machine_id(client: &Client, enrolment: &v1::EnrolMachine) -> String {
    hex::encode(matrixai_protocol::ids::machine_id(&client.cluster_id(), &enrolment.machine_key))
}

fn describe(client: &Client, enrolment: &v1::EnrolMachine) -> String {
    let v1::Inventory { cores, cpu_model, ram_bytes, gpus, os, .. } =
        enrolment.inventory.clone().unwrap_or_default();
    let gpus: String = gpus.iter().map(|gpu| format!(", {}", gpu.model)).collect();
    output::one_line(&format!(
        "  {}: {cores} × {cpu_model}{gpus}, {}, {os}",
        machine_id(client, enrolment),
        HumanBytes(ram_bytes)
    ))
}
