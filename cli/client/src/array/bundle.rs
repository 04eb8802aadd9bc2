//! Uploads job bundles (a job's private command, environment and list of files), and downloads them
//! for authorised readers.

use super::{
    bundling::PendingBundle, model_jobs::refuse_model_job, prepare::PreparedArray,
    throttle::RULES_WITH_THROTTLE, verified::TEMPORARY_DIRECTORY,
};
use crate::{
    Client, Error, Result, TransferDirection, ask,
    transfer::{self, Readers, Uploader, packing},
};
use futures::future::{try_join_all, try_join3};
use matrixai_encryption::{Cipher, DataRole, Tampered};
use matrixai_proto::{envelope::Signer, v1};
use matrixai_protocol::array::{BUNDLE_BYTES_MAX, Work};
use matrixai_views::{Workspace, WorkspaceSettings};
use prost::Message as _;

/// The program kind that JSON output reports for a job with a bundle.
const COMMAND_KIND: &str = "command";
/// The number of container image layers that are uploaded concurrently.
const LAYER_CONCURRENCY: usize = 3;
/// The first version of the rules in which unreachable machines keep their tasks.
const RULES_WITH_AWAY: u32 = 5;

/// Refuses array jobs whose private data an older cluster would publish, or which it would
/// misinterpret.
pub(super) async fn check_cluster(client: &Client, arrays: &[PreparedArray]) -> Result<()> {
    let newest_option = |PreparedArray { command, .. }: &PreparedArray| {
        let throttle = (command.max_running > 0).then_some((RULES_WITH_THROTTLE, "--max-running"));
        throttle.or(command.away_s.map(|_| (RULES_WITH_AWAY, "--away")))
    };
    if let Some((rules_version, option)) = arrays.iter().filter_map(newest_option).max() {
        let status =
            ask!(client, cluster_client::ClusterClient.get_status, v1::GetStatusRequest {})?;
        if status.rules_version < rules_version {
            return Err(Error::refused(format!(
                "this cluster is too old for {option}: upgrade its coordinators, or run without the \
                 option",
            )));
        }
    }
    if arrays.iter().all(|array| array.command.custody.is_none()) {
        return Ok(());
    }
    let is_new =
        |pending: &PendingBundle| pending.bundle.container.is_some() || !pending.secrets.is_empty();
    let is_public = |array: &PreparedArray| {
        array.command.custody.as_ref().is_some_and(|custody| custody.public)
    };
    let needs_more =
        arrays.iter().any(|array| is_public(array) || array.unsent.as_ref().is_some_and(is_new));
    client.require_private_jobs(if needs_more { "" } else { transfer::OR_PUBLIC }).await
}

/// Uploads all inputs of an array job, and sets the bundle's hash in its command.
pub(super) async fn upload(
    client: &Client,
    signer: &Signer,
    array: &mut PreparedArray,
) -> Result<()> {
    let store =
        Uploader { client, signer, readers: Readers::of_job(array.command.custody.as_ref())? };
    let cipher = &array.cipher;
    for artifact in &array.artifacts {
        store.put(artifact).await?;
    }
    let Some((pending, custody)) = array.unsent.as_ref().zip(array.command.custody.as_mut()) else {
        return Ok(());
    };
    let bar = transfer::TransferProgress::start(client, TransferDirection::Upload, pending.bytes());
    let layers = async {
        let mut all = Vec::new();
        let Some(image) = &pending.copied else { return Ok(all) };
        // Most layers are small, so their upload time is dominated by the coordinators' disks
        // instead of bandwidth.
        for some in (0..image.layers.len()).collect::<Vec<_>>().chunks(LAYER_CONCURRENCY) {
            all.extend(
                try_join_all(
                    some.iter().map(|layer| packing::layer((&store, cipher), image, *layer, &bar)),
                )
                .await?,
            );
        }
        Ok(all)
    };
    let secrets = async {
        if pending.secrets.is_empty() {
            return Ok(Vec::new());
        }
        let store = Uploader { readers: Readers::MachinesOf(transfer::vault(custody)?), ..store };
        store.put(&cipher.encrypt(DataRole::Secrets, pending.secrets.clone())).await.map(Vec::from)
    };
    let (mut files, layers, secrets) =
        try_join3(packing::files((&store, cipher), &pending.files, &bar), layers, secrets).await?;
    files.folders.extend(pending.adds_tmp.then(|| TEMPORARY_DIRECTORY.to_owned()));
    let mut bundle = v1::Bundle { files: Some(files), secrets, ..pending.bundle.clone() };
    if let Some(transfers) = &mut bundle.buckets {
        let signed_s = crate::buckets::now_s();
        let (signatures, lifetime_s) =
            client.store_signatures(signer, (custody, cipher), transfers).await?;
        transfers.expires_s = signed_s + u64::from(lifetime_s);
        transfers.signatures = signatures.into();
    }
    let image = bundle.container.as_mut().and_then(|container| container.image.as_mut());
    for (layer, parts) in image.into_iter().flat_map(|image| &mut image.layers).zip(layers) {
        layer.parts = parts;
    }
    if bundle.encoded_len() as u64 > BUNDLE_BYTES_MAX {
        let max_mib = BUNDLE_BYTES_MAX >> 20;
        let reason = format!(
            "this job's command line and file names exceed {max_mib} MiB: pack some files into an \
             archive (`tar`)"
        );
        return Err(Error::usage(reason));
    }
    custody.bundle =
        store.put(&cipher.encrypt(DataRole::Bundle, bundle.encode_to_vec())).await?.to_vec();
    Ok(())
}

/// Returns the hash of an array job's bundle, which holds the parts of the job that are not on the
/// ledger.
pub fn bundle_hash(array: &v1::Array) -> Option<&[u8]> {
    array.custody.as_ref().map(|custody| custody.bundle.as_slice()).filter(|hash| !hash.is_empty())
}

/// Whether the tasks of a job with this bundle save any files.
pub fn has_outputs(bundle: &v1::Bundle) -> bool {
    !bundle.outputs.is_empty()
        || bundle.container.as_ref().is_some_and(|container| container.keeps_all)
}

impl Client {
    /// Fetches an array job's bundle. For a job without one, an equivalent is built from the
    /// program on the ledger.
    ///
    /// # Errors
    /// Fails if the bundle is private and this key may not read it, or if the job runs a model.
    pub async fn fetch_bundle(&self, array: &v1::Array) -> Result<v1::Bundle> {
        self.decrypt_bundle(&self.array_key(array).await?.0.0, array).await
    }

    /// Works like [`Self::fetch_bundle`] with a key whose origin the caller has checked.
    ///
    /// # Errors
    /// Fails like [`Self::fetch_bundle`], and if the bundle was not encrypted with this key.
    pub async fn decrypt_bundle(&self, cipher: &Cipher, array: &v1::Array) -> Result<v1::Bundle> {
        refuse_model_job(array, "it has no command and no files")?;
        let Some(hash) = bundle_hash(array) else {
            if cipher.has_key() {
                return Err(Tampered.into());
            }
            let v1::Program { argv, env, outputs, checkpoint, .. } =
                array.program.clone().unwrap_or_default();
            return Ok(v1::Bundle { argv, env, outputs, checkpoint, ..v1::Bundle::default() });
        };
        matrixai_proto::bounded::decode(
            &self.download_decrypted(cipher, DataRole::Bundle, hash).await?,
        )
        .map_err(|error| Error::refused(format!("the job's bundle cannot be read: {error}")))
    }

    /// Fills in a job's command line from its bundle for display, if the reader may access the
    /// bundle. A workspace has no command line, and is returned unchanged.
    pub async fn with_bundle_fields(&self, mut job: v1::Job) -> v1::Job {
        let may_be_workspace = Workspace::of(&job).is_some();
        let has_command = |of: &v1::Array| bundle_hash(of).is_some() && of.verification.is_none();
        let Some(array) = job.array.as_mut().filter(|array| has_command(array)) else {
            return job;
        };
        let bundle = self.fetch_bundle(array).await;
        let has_command = bundle.as_ref().is_ok_and(|of| WorkspaceSettings::of(of).is_none());
        let program = array.program.as_mut().filter(|_| has_command || !may_be_workspace);
        let Some(program) = program else { return job };
        if program.kind != Work::Wasm.kind() {
            COMMAND_KIND.clone_into(&mut program.kind);
        }
        if let Ok(v1::Bundle { argv, env, outputs, checkpoint, .. }) = bundle {
            (program.argv, program.env, program.outputs, program.checkpoint) =
                (argv, env, outputs, checkpoint);
        }
        job
    }

    /// Checks that `account` may rerun a job's tasks.
    ///
    /// # Errors
    /// Fails with the name `not_your_job` for another account's job whose inputs machines could not
    /// get, because only a vault's owner can use the vault.
    pub async fn check_repeatable(&self, job: &v1::Job, account: &[u8]) -> Result<()> {
        let Some(array) = job.array.as_ref().filter(|_| job.owner != account) else {
            return Ok(());
        };
        if job.private || !self.fetch_bundle(array).await?.secrets.is_empty() {
            let reason = "this job is private or has secrets: only its owner can rerun its tasks";
            return Err(Error::refused(reason).named("not_your_job"));
        }
        Ok(())
    }
}

/// Fills in the ids of a new job's volumes.
pub(super) async fn resolve_volumes(
    client: &Client,
    signer: &Signer,
    array: &mut PreparedArray,
) -> Result<()> {
    let mounts = array.unsent.iter_mut().flat_map(|pending| &mut pending.bundle.volumes);
    for (mount, used) in mounts.zip(&mut array.command.volumes) {
        let volume = client.volume(signer, &mount.name).await?;
        match (array.cipher.has_key(), volume.key.is_some()) {
            (true, false) => {
                return Err(Error::usage(format!(
                    "the volume {} is not encrypted, so a job with --trust cannot mount it",
                    mount.name
                ))
                .with_hint(": `matrixai volume create --encrypted` makes one that it can"));
            }
            (false, true) => {
                return Err(Error::usage(format!(
                    "the volume {} is encrypted, so only a job with --trust can mount it",
                    mount.name
                )));
            }
            _ => {
                (mount.key, mount.volume) =
                    (client.volume_cipher(&volume).await?.secret().into(), volume.id)
            }
        }
        used.volume.clone_from(&mount.volume);
    }
    Ok(())
}

/// Refuses a job that takes the files of another whose machines store them in a bucket instead.
pub(super) async fn check_sources(client: &Client, arrays: &[PreparedArray]) -> Result<()> {
    let check = |bundle: &v1::Bundle| match bundle
        .buckets
        .as_ref()
        .and_then(|of| of.output.as_ref()?.prefix.as_ref())
    {
        Some(prefix) => Err(Error::usage(format!(
            "the outputs of a job in --files-of go to s3://{}/{}",
            prefix.bucket, prefix.key
        ))
        .with_hint(": once that job has completed, pass this URL as an input")),
        None => Ok(()),
    };
    for command in arrays.iter().map(|array| &array.command) {
        let siblings = command
            .files_of_commands
            .iter()
            .filter_map(|place| arrays.get(*place as usize)?.unsent.as_ref());
        siblings.map(|pending| &pending.bundle).try_for_each(check)?;
        for id in &command.files_of {
            // The submission reports a job that is unknown or unreadable.
            if let Some(array) = client.job(id).await.ok().and_then(|job| job.array)
                && let Ok(bundle) = client.fetch_bundle(&array).await
            {
                check(&bundle)?;
            }
        }
    }
    Ok(())
}
