//! Bundles on their way to the cluster, and back to whoever may read them.

use crate::{
    arrayfile::{Array, Unsent},
    client::{Client, ask},
    error::{CliError, Result},
    transfer::{self, Readers, Store, packing},
};
use futures::future::{try_join_all, try_join3};
use matrixai_proto::{envelope::Signer, v1};
use matrixai_protocol::array::BUNDLE_BYTES_MAX;
use prost::Message as _;

/// What a bundle's tasks do, as scripts know it.
const WORK: &str = "command";
/// Layers that are sent side by side.
const LAYERS_AT_ONCE: usize = 3;
/// The first version of the rules in which unreachable machines keep their tasks.
const RULES_WITH_AWAY: u32 = 5;

/// Refuses arrays that a cluster of an earlier version would publish or misread.
pub(super) async fn check_cluster(client: &Client, arrays: &[Array]) -> Result<()> {
    if arrays.iter().any(|array| array.command.away_s.is_some()) {
        let status = ask!(client, cluster_client::ClusterClient.get_status, v1::GetStatusRequest {})?;
        if status.rules_version < RULES_WITH_AWAY {
            return Err(CliError::refused(
                "this cluster is too old for --away: upgrade its coordinators, or run without the option",
            ));
        }
    }
    if arrays.iter().all(|array| array.command.custody.is_none()) {
        return Ok(());
    }
    let is_new = |unsent: &Unsent| unsent.bundle.container.is_some() || !unsent.secrets.is_empty();
    let is_public = |array: &Array| array.command.custody.as_ref().is_some_and(|custody| custody.public);
    let needs_more = arrays.iter().any(|array| is_public(array) || array.unsent.as_ref().is_some_and(is_new));
    client.check_keeps_private(if needs_more { "" } else { transfer::OR_PUBLIC }).await
}

/// Stores all that an array is given, and names its bundle in its command.
pub(super) async fn send(client: &Client, signer: &Signer, array: &mut Array) -> Result<()> {
    let store = Store { client, signer, readers: Readers::of_job(array.command.custody.as_ref())? };
    for artifact in &array.artifacts {
        store.put(artifact).await?;
    }
    let Some((unsent, custody)) = array.unsent.as_ref().zip(array.command.custody.as_mut()) else { return Ok(()) };
    let bar = transfer::bar("sending", unsent.bytes());
    let layers = async {
        let mut all = Vec::new();
        let Some(image) = &unsent.copied else { return Ok(all) };
        // Most layers are small, and wait for the coordinators' disks more than for the line.
        for some in (0..image.layers.len()).collect::<Vec<_>>().chunks(LAYERS_AT_ONCE) {
            all.extend(try_join_all(some.iter().map(|layer| packing::layer(&store, image, *layer, &bar))).await?);
        }
        Ok(all)
    };
    let secrets = async {
        if unsent.secrets.is_empty() {
            return Ok(Vec::new());
        }
        let store = Store { readers: Readers::MachinesOf(transfer::vault(custody)?), ..store };
        store.put(&unsent.secrets).await.map(Vec::from)
    };
    let (files, layers, secrets) = try_join3(packing::files(&store, &unsent.files, &bar), layers, secrets).await?;
    let mut bundle = v1::Bundle { files: Some(files), secrets, ..unsent.bundle.clone() };
    let image = bundle.container.as_mut().and_then(|container| container.image.as_mut());
    for (layer, parts) in image.into_iter().flat_map(|image| &mut image.layers).zip(layers) {
        layer.parts = parts;
    }
    if bundle.encoded_len() as u64 > BUNDLE_BYTES_MAX {
        let most = BUNDLE_BYTES_MAX >> 20;
        let why =
            format!("this job's command line and the names of its files have more than {most} MiB: pack some (`tar`)");
        return Err(CliError::usage(why));
    }
    custody.bundle = store.put(&bundle.encode_to_vec()).await?.to_vec();
    Ok(())
}

/// An array's bundle; of one without, what the ledger has in its place.
///
/// # Errors
/// When it is private, and not for this key.
pub(super) async fn of(client: &Client, array: &v1::Array) -> Result<v1::Bundle> {
    let Some(hash) = hash_of(array) else {
        let v1::Program { argv, env, outputs, checkpoint, .. } = array.program.clone().unwrap_or_default();
        return Ok(v1::Bundle { argv, env, outputs, checkpoint, ..v1::Bundle::default() });
    };
    matrixai_proto::bounded::decode(&transfer::get(client, hash).await?)
        .map_err(|error| CliError::refused(format!("the job's bundle cannot be read: {error}")))
}

pub(super) fn hash_of(array: &v1::Array) -> Option<&[u8]> {
    array.custody.as_ref().map(|custody| custody.bundle.as_slice()).filter(|hash| !hash.is_empty())
}

/// A job to be shown: with the command line of its bundle for whoever may read that, for others without.
pub(super) async fn opened(client: &Client, mut job: v1::Job) -> v1::Job {
    let Some(array) = job.array.as_mut().filter(|array| hash_of(array).is_some()) else { return job };
    let bundle = of(client, array).await;
    let Some(program) = &mut array.program else { return job };
    WORK.clone_into(&mut program.kind);
    if let Ok(v1::Bundle { argv, env, outputs, checkpoint, .. }) = bundle {
        (program.argv, program.env, program.outputs, program.checkpoint) = (argv, env, outputs, checkpoint);
    }
    job
}

/// Refuses to run tasks of another account's job again where machines would not get what it was given: a vault is its owner's.
pub(super) async fn check_repeatable(client: &Client, job: &v1::Job, account: &[u8]) -> Result<()> {
    let Some(array) = job.array.as_ref().filter(|_| job.owner != account) else { return Ok(()) };
    if job.private || !of(client, array).await?.secrets.is_empty() {
        let why = "this job is private or has secrets: only its owner runs its tasks again";
        return Err(CliError::refused(why).named("not_your_job"));
    }
    Ok(())
}
