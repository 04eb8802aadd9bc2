//! `machine enrol`: the owner's signature for a machine whose worker waits for it.

use super::{Desk, own_account};
use crate::{
    client::{Client, ask},
    error::{CliError, Result},
    output, question,
};
use indicatif::HumanBytes;
use matrixai_proto::v1::{self, command::Kind};
use std::time::{Duration, Instant};

/// How long a machine is waited for: a worker that has just started, or whose coordinator has, knocks within a second or two.
const KNOCK_WAIT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// `machine`: the first digits of its id.
pub(super) async fn run(desk: &Desk, invitation: &str, machine: Option<&str>, yes: bool) -> Result<()> {
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let owner = own_account(&client, &signer).await?;
    let invitation = hex::decode(invitation).map_err(|error| CliError::usage(format!("the invitation: {error}")))?;
    let request = v1::ListKnocksRequest { owner, invitation };
    let (begun, wanted) = (Instant::now(), machine.unwrap_or_default().to_ascii_lowercase());
    let mut waiting = loop {
        let knocks = ask!(client, sharing_client::SharingClient.list_knocks, request.clone())?.machines;
        let all = knocks.into_iter().filter_map(|knock| knock.enrolment);
        let found: Vec<_> = all.filter(|enrolment| id(&client, enrolment).starts_with(&wanted)).collect();
        if !found.is_empty() || begun.elapsed() > KNOCK_WAIT {
            break found;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let shown: Vec<String> = waiting.iter().map(|enrolment| described(&client, enrolment)).collect();
    if waiting.len() > 1 {
        let why = format!("several machines wait; name yours with --machine:\n{}", shown.join("\n"));
        return Err(CliError::usage(why).named("several_machines"));
    }
    let Some(enrolment) = waiting.pop() else {
        let why = format!(
            "no such machine waits under this invitation: it is enrolled already, or its worker does not run with `--owner-account {}`",
            hex::encode(&request.owner)
        );
        return Err(CliError::refused(why).named("not_found"));
    };
    question::announce(
        &format!("This machine becomes yours; its worker prints the same id.\n{}", shown.concat()),
        yes,
    )?;
    desk.submit(Kind::EnrolMachine(enrolment), "enrolled").await
}

/// Of the key that is signed for, whatever the coordinator calls it.
fn id(client: &Client, enrolment: &v1::EnrolMachine) -> String {
    hex::encode(
        &matrixai_protocol::sha256(&[b"MatrixAI/machine/v1", &client.cluster_id(), &enrolment.machine_key])[..20],
    )
}

fn described(client: &Client, enrolment: &v1::EnrolMachine) -> String {
    let v1::Inventory { cores, cpu_model, ram_bytes, gpus, os, .. } = enrolment.inventory.clone().unwrap_or_default();
    let gpus: String = gpus.iter().map(|gpu| format!(", {}", gpu.model)).collect();
    output::one_line(&format!(
        "  {}: {cores} × {cpu_model}{gpus}, {}, {os}",
        id(client, enrolment),
        HumanBytes(ram_bytes)
    ))
}
