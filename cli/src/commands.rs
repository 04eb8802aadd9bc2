//! The client subcommands, with one module per subject.

pub(crate) mod access;
pub(crate) mod account;
pub(crate) mod admin;
pub(crate) mod array;
pub(crate) mod artifact;
#[cfg(coordinator)]
pub(crate) mod audit;
#[cfg(coordinator)]
pub(crate) mod auditor;
#[cfg(coordinator)]
mod backup;
pub(crate) mod block;
#[cfg(coordinator)]
pub(crate) mod bootstrap;
pub(crate) mod catalog;
pub(crate) mod catalog_references;
pub(crate) mod certs;
mod checkpoint;
pub(crate) mod cluster;
#[cfg(coordinator)]
pub(crate) mod cluster_init;
pub(crate) mod context;
pub(crate) mod dispute;
pub(crate) mod drill;
pub(crate) mod dry_run;
pub(crate) mod economy;
mod enrol;
pub(crate) mod fetch;
mod fleet;
pub(crate) mod foreground;
pub(crate) mod gateway;
pub(crate) mod generate;
mod ids;
pub(crate) mod infer;
mod infer_file;
pub(crate) mod job;
mod job_access;
#[cfg(coordinator)]
mod join_tokens;
pub(crate) mod listing;
pub(crate) mod login;
pub(crate) mod machine;
pub(crate) mod manual;
pub(crate) mod market;
pub(crate) mod next;
pub(crate) mod notify;
pub(crate) mod order;
mod output_printer;
pub(crate) mod outputs;
mod paging;
pub(crate) mod plan;
pub(crate) mod pool;
pub(crate) mod port;
pub(crate) mod portal;
pub(crate) mod power;
pub(crate) mod predict;
pub(crate) mod progress;
pub(crate) mod proof;
mod records;
#[cfg(coordinator)]
mod recovery;
pub(crate) mod relay;
pub(crate) mod rent;
pub(crate) mod reserve;
pub(crate) mod retry;
mod revoke;
mod run_options;
mod saves;
pub(crate) mod serve;
pub(crate) mod serve_rented;
#[cfg(coordinator)]
pub(crate) mod snapshot;
pub(crate) mod spot_check;
pub(crate) mod ssh;
pub(crate) mod storage;
pub(crate) mod top;
pub(crate) mod train;
pub(crate) mod usage;
pub(crate) mod verify;
pub(crate) mod volume;
mod waiting;
mod workspace;

use crate::{
    error, keys,
    output::{self, Format},
};
use matrixai_client::{Client, Error, Result, rpc};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_transport::Dialer;
use prost::Message as _;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The global options that every subcommand needs: cluster, key and output format.
#[derive(Debug)]
pub(crate) struct CliContext {
    pub(crate) cluster: Vec<String>,
    pub(crate) key: PathBuf,
    pub(crate) format: Format,
    /// The consistency level of reads (`--read`).
    pub(crate) read: String,
    pub(crate) dialer: Dialer,
    /// The file to which the coordinators' signed acknowledgements of commands are appended.
    pub(crate) acknowledgements: Option<PathBuf>,
    /// The owners for whom the context encrypts jobs that name none.
    pub(crate) default_trust: Vec<String>,
    /// The project of new work, which is empty if there is none.
    pub(crate) project: String,
}

impl CliContext {
    /// Returns the owners that a new job trusts, given its `--trust`.
    pub(crate) fn trust(&self, given: &[String], is_public: bool) -> Vec<String> {
        matrixai_client::encryption::trust_or_default(given, &self.default_trust, is_public)
    }

    pub(crate) async fn client(&self) -> Result<Client> {
        let client = crate::terminal::connect(&self.cluster, self.dialer.clone())
            .await?
            .with_consistency(&self.read)?
            .with_project(&self.project)?;
        let client = client.with_acknowledgements(self.acknowledgements.clone());
        // Without a readable key, the client can still read public data.
        Ok(match keys::read(&self.key) {
            Ok(signer) => client.with_reader(&signer),
            Err(error) if error.name() == keys::WRONG_PASSWORD => return Err(error),
            Err(_) => client,
        })
    }

    pub(crate) fn signer(&self) -> Result<Signer> {
        keys::read(&self.key).map_err(|error| {
            if self.key.exists() {
                return error;
            }
            error.with_hint("; `matrixai account new` creates one, and --key selects another file")
        })
    }

    /// Submits one command for the signing account and prints its outcome.
    pub(crate) async fn submit(&self, command: Kind, success_text: &str) -> Result<()> {
        self.apply(command, success_text).await?.print(self)
    }

    /// Submits one command for the signing account, and returns its outcome without printing it.
    async fn apply(&self, command: Kind, success_text: &str) -> Result<Applied> {
        let (client, signer) = (self.client().await?, self.signer()?);
        let id = hex::encode(client.submit_one(&signer, command).await?);
        let text =
            if id.is_empty() { success_text.to_owned() } else { format!("{success_text}: {id}") };
        Ok(Applied { value: json!({ "result": "done", "id": id }), text, verdict: Ok(()) })
    }

    /// Prints a result and returns `verdict`. If that is an error, the JSON object also gets an
    /// `error` key, so that scripts receive both in one value.
    pub(crate) fn print_result(
        &self,
        mut value: Value,
        verdict: Result<()>,
        table: impl FnOnce() -> String,
    ) -> Result<()> {
        if let Err(error) = &verdict
            && value.is_object()
            && self.format == Format::Json
        {
            value["error"] = error::to_json(error);
            error::mark_in_output();
        }
        output::show(self.format, &value, table);
        verdict
    }
}

/// The outcome of submitted commands, which has not been printed yet.
struct Applied {
    value: Value,
    text: String,
    verdict: Result<()>,
}

impl Applied {
    fn print(self, context: &CliContext) -> Result<()> {
        context.print_result(self.value, self.verdict, || self.text)
    }
}

/// The message for a resent command that has expired.
const TOO_LATE: &str = "the command has expired: if it was not executed before, it never will be; \
                        `matrixai account statement` shows whether it was";

/// Resends a signed envelope and prints the outcomes of its commands, whether they were executed
/// now or earlier.
pub(crate) async fn resend(context: &CliContext, envelope: &str) -> Result<()> {
    let invalid = || {
        Error::usage(
            "this is not a valid envelope: copy all of the hexadecimal digits that were printed",
        )
    };
    let bytes = hex::decode(envelope.trim()).map_err(|_| invalid())?;
    let envelope = v1::Envelope::decode(bytes.as_slice()).map_err(|_| invalid())?;
    let outcomes = context.client().await?.submit_envelope(envelope).await?.outcomes;
    let values = outcomes
        .iter()
        .map(|of| json!({ "result": of.name, "id": hex::encode(&of.id), "detail": of.detail }));
    let line = |of: &v1::Outcome| match (of.code, of.id.is_empty()) {
        (0, true) => "done".to_owned(),
        (0, false) => format!("done: {}", hex::encode(&of.id)),
        _ if of.name == rpc::EXPIRED => TOO_LATE.to_owned(),
        _ => rpc::refusal(of).message_with_hint(),
    };
    output::show(context.format, &values.collect(), || {
        outcomes.iter().map(line).collect::<Vec<_>>().join("\n")
    });
    match outcomes.iter().find(|of| of.code != 0) {
        // The printed JSON already contains the refusal, in the entry of its command.
        Some(refused) => {
            error::mark_in_output();
            Err(rpc::refusal(refused))
        }
        None => Ok(()),
    }
}
