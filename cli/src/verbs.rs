//! The verbs of the public RPCs, one file a subject.

pub(crate) mod account;
pub(crate) mod admin;
pub(crate) mod again;
pub(crate) mod array;
pub(crate) mod artifact;
pub(crate) mod audit;
pub(crate) mod auditor;
pub(crate) mod block;
mod budget;
mod bundle;
pub(crate) mod certs;
mod checkpoint;
pub(crate) mod cluster;
pub(crate) mod drill;
mod dry_run;
pub(crate) mod economy;
mod enrol;
pub(crate) mod fetch;
pub(crate) mod foreground;
pub(crate) mod founding;
pub(crate) mod generate;
pub(crate) mod ids;
pub(crate) mod job;
pub(crate) mod listing;
pub(crate) mod lists;
pub(crate) mod machine;
pub(crate) mod manual;
pub(crate) mod market;
pub(crate) mod next;
pub(crate) mod order;
pub(crate) mod outputs;
mod patience;
pub(crate) mod plan;
pub(crate) mod power;
pub(crate) mod predict;
pub(crate) mod progress;
pub(crate) mod proof;
mod records;
pub(crate) mod retry;
mod revoke;
pub(crate) mod snapshot;
pub(crate) mod top;
pub(crate) mod train;
pub(crate) mod verify;
mod written;

use crate::{
    client::{Client, ask},
    error::{CliError, Result},
    keys,
    output::{self, Format},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_transport::Dialer;
use prost::Message as _;
use serde_json::{Value, json};
use std::path::PathBuf;

/// What every verb works with.
#[derive(Debug)]
pub(crate) struct Desk {
    pub(crate) cluster: Vec<String>,
    pub(crate) key: PathBuf,
    pub(crate) format: Format,
    /// How new what is read has to be.
    pub(crate) read: String,
    pub(crate) dialer: Dialer,
    /// The file that signed outcomes are added to.
    pub(crate) acknowledgements: Option<PathBuf>,
}

impl Desk {
    pub(crate) async fn client(&self) -> Result<Client> {
        let client = Client::connect(&self.cluster, self.dialer.clone()).await?.reading(&self.read)?;
        let client = client.keeping_acknowledgements(self.acknowledgements.clone());
        // Without a key one reads what is public.
        Ok(match keys::read(&self.key) {
            Ok(signer) => client.reading_as(&signer),
            Err(error) if error.name == keys::WRONG_PASSWORD => return Err(error),
            Err(_) => client,
        })
    }

    pub(crate) fn signer(&self) -> Result<Signer> {
        keys::read(&self.key).map_err(|mut error| {
            if !self.key.exists() {
                error.message.push_str("; `matrixai account new` makes one, and --key names another");
            }
            error
        })
    }

    /// Submits one command of the signing account and says what became of it.
    pub(crate) async fn submit(&self, command: Kind, done: &str) -> Result<()> {
        let (client, signer) = (self.client().await?, self.signer()?);
        let id = client.submit_one(&signer, command).await?;
        let id = hex::encode(id);
        output::show(self.format, &json!({ "result": "done", "id": id }), || match id.as_str() {
            "" => done.to_owned(),
            id => format!("{done}: {id}"),
        });
        Ok(())
    }

    /// Prints what came of something. Where that is no success, scripts get both in one value: the object has an `error`, too.
    pub(crate) fn conclude(&self, mut value: Value, verdict: Result<()>, table: impl FnOnce() -> String) -> Result<()> {
        let verdict = verdict.map_err(|mut error| {
            if value.is_object() && self.format == Format::Json {
                value["error"] = error.value();
                error.shown = true;
            }
            error
        });
        output::show(self.format, &value, table);
        verdict
    }
}

/// What is known of a command whose time is over.
const TOO_LATE: &str =
    "its time is over: if it was not done before, it never will be; `matrixai account statement` shows which";

/// Sends a signed envelope again and says what became of its commands, now or before.
pub(crate) async fn resend(desk: &Desk, envelope: &str) -> Result<()> {
    let wrong = || CliError::usage("this is no envelope: copy all of the hexadecimal digits that were printed");
    let bytes = hex::decode(envelope.trim()).map_err(|_| wrong())?;
    let envelope = v1::Envelope::decode(bytes.as_slice()).map_err(|_| wrong())?;
    let outcomes = desk.client().await?.submit_envelope(envelope).await?.outcomes;
    let values = outcomes.iter().map(|of| json!({ "result": of.name, "id": hex::encode(&of.id), "detail": of.detail }));
    let line = |of: &v1::Outcome| match (of.code, of.id.is_empty()) {
        (0, true) => "done".to_owned(),
        (0, false) => format!("done: {}", hex::encode(&of.id)),
        _ if of.name == crate::client::EXPIRED => TOO_LATE.to_owned(),
        _ => crate::client::refusal(of).message,
    };
    output::show(desk.format, &values.collect(), || outcomes.iter().map(line).collect::<Vec<_>>().join("\n"));
    match outcomes.iter().find(|of| of.code != 0) {
        // The value has it already, at the place of its command.
        Some(refused) => Err(CliError { shown: true, ..crate::client::refusal(refused) }),
        None => Ok(()),
    }
}

/// The account that a key signs for: the one that it opened, unless it replaced another account's key.
pub(crate) async fn own_account(client: &Client, signer: &Signer) -> Result<Vec<u8>> {
    let key = signer.public_key().to_vec();
    let request = v1::GetAccountRequest { account: key };
    match ask!(client, accounts_client::AccountsClient.get_account, request.clone()) {
        Ok(account) => Ok(account.id),
        // Nobody has opened it yet; it may have been paid already.
        Err(_) => Ok(first_account(&client.cluster_id(), &signer.public_key())),
    }
}

/// The id of the account that a key opens: SHA-256("MatrixAI/account/v1" || cluster id || key), first 20 bytes.
fn first_account(cluster_id: &[u8; 32], key: &[u8; 32]) -> Vec<u8> {
    let hash = matrixai_protocol::sha256(&[b"MatrixAI/account/v1", cluster_id, key]);
    hash.get(..20).unwrap_or_default().to_vec()
}
