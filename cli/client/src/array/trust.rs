//! The steps that make an array job encrypted: checking its options, and sealing its key when it is planned.

use super::{
    prepare::PreparedArray,
    spec::{ArraySpec, Network},
};
use crate::{
    client::Client,
    encryption::TrustedOwner,
    error::{Error, Result},
};
use matrixai_encryption::Cipher;
use matrixai_proto::envelope::Signer;

/// Returns the owners that a job trusts and its new key, which are both empty without `trust`. Refuses the options that
/// would show data to anybody else.
pub(super) fn of(spec: &ArraySpec) -> Result<(Vec<TrustedOwner>, Cipher)> {
    if spec.trust.is_empty() {
        return Ok(Default::default());
    }
    let owners = TrustedOwner::parse_all(&spec.trust)?;
    let conflicts = [
        (spec.public, "--public", "everybody reads a public job"),
        (
            spec.tolerance.is_some(),
            "--tolerance",
            "the coordinators cannot compare encrypted numbers",
        ),
        (
            spec.inputs.iter().any(crate::catalog::is_reference),
            "a listing that is sold by use",
            "only its seller's machines may read it",
        ),
        (
            spec.network == Some(Network::Host),
            "--network host",
            "a coordinator tells the tasks which hosts to connect to",
        ),
    ];
    if let Some((_, option, reason)) = conflicts.into_iter().find(|(is_given, ..)| *is_given) {
        return Err(Error::usage(format!(
            "--trust cannot be combined with {option}, because {reason}"
        )));
    }
    if !spec.runs_program() {
        return Err(Error::usage("--trust needs a program: put it after --"));
    }

    if spec.rent.is_some() && owners.iter().all(TrustedOwner::is_self) {
        return Err(Error::usage(
            "with `--trust self` only your own machines run the job, so nothing can be rented",
        )
        .with_hint(": leave out the budget, or name an owner to rent from"));
    }
    Ok((owners, Cipher::generate().map_err(|error| Error::local("generate the job's key", error))?))
}

/// Seals an encrypted job's key to its owner and to the trusted machines, and limits its queries to their owners.
pub(super) async fn seal(
    client: &Client,
    signer: &Signer,
    array: &mut PreparedArray,
) -> Result<()> {
    if !array.cipher.has_key() {
        return Ok(());
    }
    let machines = client.eligible_machines(signer, &array.trusted).await?;
    array.key_holders = machines.keys.len();
    array.restrict(&machines.condition());
    array.command.trust = Some(client.trust_for(&array.cipher, signer, machines));
    Ok(())
}

/// Gives each new job the keys of the jobs whose outputs it receives, which must be encrypted exactly if it is.
pub(super) async fn add_source_keys(client: &Client, arrays: &mut [PreparedArray]) -> Result<()> {
    let siblings = Vec::from_iter(arrays.iter().map(|array| array.cipher.clone()));
    for PreparedArray { command, unsent, cipher, .. } in arrays {
        let Some(pending) = unsent else { continue };
        let places = command.files_of_commands.iter().chain(&command.each_of_command);
        let mut keys =
            Vec::from_iter(places.filter_map(|place| siblings.get(*place as usize).cloned()));
        for id in command.files_of.iter().chain([&command.each_of]).filter(|id| !id.is_empty()) {
            match client.own_job_cipher(id).await {
                // The submission reports a job that is unknown.
                Err(error) if error.name() == "not_found" => {}
                key => keys.push(key?),
            }
        }
        if keys.iter().any(|key| key.has_key() != cipher.has_key()) {
            return Err(Error::usage(format!(
                "{}: a job and the jobs whose outputs it receives must all have --trust, or none of them",
                command.name
            )));
        }
        pending.bundle.source_keys =
            keys.iter().filter(|key| key.has_key()).map(|key| key.secret().into()).collect();
    }
    Ok(())
}
