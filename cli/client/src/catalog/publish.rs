//! Selects, validates and uploads the contents of a new listing, and publishes it.

use super::{HostCount, contents, hosts, verdict};
use crate::{
    Client, Error, Result, Signer, TransferDirection,
    array::directory,
    inference::InferenceSource,
    training::{InputReader, language::metadata_file_names},
    transfer::{
        self, Readers, TransferProgress, Uploader,
        packing::{self, Source, UploadEntry},
    },
};
use matrixai_proto::{
    catalog::{listing_id, root_of},
    v1::{self, command::Kind},
};
use matrixai_protocol::array::{BUNDLE_BYTES_MAX, Vault};
use matrixai_state::{Refusal, catalog::ListingKind, decode};
use matrixai_views::CatalogListing;
use prost::Message as _;
use std::path::Path;

/// The files of a model's directory that are published besides its weights, configuration and
/// tokenizer. Everything else stays out, above all the proof, which holds the training data.
const MODEL_EXTRAS: [&str; 8] = [
    "model.safetensors.index.json",
    "modules.json",
    "sentence_bert_config.json",
    "config_sentence_transformers.json",
    "additional_chat_templates/tool_use.jinja",
    "chat_template.json",
    "1_Pooling/config.json",
    "LICENSE",
];

/// A listing that has been validated. Nothing has been uploaded yet.
#[derive(Debug)]
#[must_use = "the listing is published only by `submit`"]
pub struct Publication {
    terms: v1::PublishListing,
    vault: Vault,
    contents: Contents,
    hosts: Option<HostCount>,
}

#[derive(Debug)]
enum Contents {
    Files(Vec<UploadEntry>),
    /// A model that is sold by use.
    Model(Box<InferenceSource>),
}

impl Publication {
    /// Prepares a listing of the file or directory at `path`. The manifest, size and vault of
    /// `terms` are filled in, and shortened ids of its hosts are expanded. The call blocks while it
    /// loads and hashes a model.
    ///
    /// # Errors
    /// Fails if the terms are invalid, the name is in use, the hosts do not exist, or a buyer could
    /// not use the contents.
    pub async fn prepare(
        (client, signer): (&Client, &Signer),
        terms: v1::PublishListing,
        path: &Path,
        reader: &InputReader,
    ) -> Result<Self> {
        let vault = transfer::random()?;
        let mut terms = v1::PublishListing { vault: vault.into(), manifest: vec![0; 32], ..terms };
        let refused = |refusal: Refusal| Error::refused(refusal.to_string()).named(refusal.name());
        decode::command(v1::Command { kind: Some(Kind::PublishListing(terms.clone().into())) })
            .map_err(refused)?;
        let id = listing_id(&client.own_account(signer).await?, &terms.name);
        if client.listing(&id, &[]).await.is_ok() {
            return Err(refused(Refusal::ListingExists));
        }
        let training = match terms.training.is_empty() {
            true => None,
            false => Some(client.job(&terms.training).await?),
        };
        training.iter().try_for_each(verdict::check_unencrypted)?;
        let mut hosts = None;
        if terms.by_use {
            let (query, count) = hosts::resolve(client, &terms.hosts).await?;
            (terms.hosts, hosts) = (query, Some(count));
        }
        let path = reader
            .resolve(path)
            .canonicalize()
            .map_err(|error| Error::local(&format!("read {}", path.display()), error))?;
        let contents = match (ListingKind::named(&terms.kind), terms.by_use) {
            (Some(ListingKind::Model), true) => {
                contents::check_model_for_use(&path, reader)?;
                Contents::Model(
                    InferenceSource::open(&path.to_string_lossy(), None, reader)?.into(),
                )
            }
            (Some(ListingKind::Model), false) => {
                contents::check_model_for_download(&path, reader)?;
                Contents::Files(files(client, &terms.name, &path, is_model_file)?)
            }
            (kind, by_use) => {
                let is_visible = |path: &str| !path.split('/').any(|name| name.starts_with('.'));
                let files = files(client, &terms.name, &path, is_visible)?;
                contents::check_files(&path, &files)?;
                if kind == Some(ListingKind::Application) {
                    contents::check_application(&path, by_use)?;
                }
                Contents::Files(files)
            }
        };
        if let (Contents::Model(source), true) = (&contents, terms.allows_training) {
            check_trainable(&source.describe(1))?;
        }
        if let Some(job) = training {
            verdict::check_weights(&job, &path)?;
            if let Contents::Model(source) = &contents {
                verdict::check_model(&job, &source.describe(1))?;
            }
        }
        Ok(Self { terms, vault, contents, hosts })
    }

    /// Returns the numbers of hosts and of their owners, if the listing is sold by use.
    pub const fn hosts(&self) -> Option<HostCount> {
        self.hosts
    }

    /// Returns the number of bytes to upload.
    pub fn bytes(&self) -> u64 {
        match &self.contents {
            Contents::Files(files) => files.iter().map(|file| file.bytes).sum(),
            Contents::Model(source) => source.upload_bytes(),
        }
    }

    /// Uploads the contents and the manifest, and publishes the listing.
    ///
    /// # Errors
    /// Fails if an upload fails or the ledger refuses the listing.
    pub async fn submit(self, client: &Client, signer: &Signer) -> Result<CatalogListing> {
        let (readers, mut bytes) = (Readers::Vault(self.vault), self.bytes());
        let mut manifest = v1::ListingManifest::default();
        match &self.contents {
            Contents::Files(files) => {
                let progress = TransferProgress::start(client, TransferDirection::Upload, bytes);
                let pack = packing::files(
                    (&Uploader { client, signer, readers }, &Default::default()),
                    files,
                    &progress,
                )
                .await?;
                bytes = pack.files.iter().map(|file| file.bytes).sum();
                manifest.files = Some(pack);
                if manifest.valid_files().is_none()
                    || manifest.encoded_len() as u64 > BUNDLE_BYTES_MAX
                {
                    return Err(Error::usage(
                        "there are too many files, or one has an invalid name: publish an archive",
                    ));
                }
            }
            Contents::Model(source) => {
                source.upload((client, signer), readers, &[]).await?;
                // Buyers apply the tokenizer and the chat template themselves.
                client.upload(signer, source.texts(), Readers::Everybody).await?;
                manifest.model = Some(source.describe(1));
            }
        }
        let manifest =
            client.upload(signer, &manifest.encode_to_vec(), Readers::Everybody).await?.into();
        let terms = v1::PublishListing { manifest, bytes, ..self.terms };
        client
            .listing(&client.submit_one(signer, Kind::PublishListing(terms.into())).await?, &[])
            .await
    }
}

/// Lists a file, or the wanted files in a directory, under the listing's name. A single file keeps
/// its extension, by which commands recognise its format.
fn files(
    client: &Client,
    name: &str,
    path: &Path,
    is_wanted: fn(&str) -> bool,
) -> Result<Vec<UploadEntry>> {
    let extension =
        path.extension().filter(|_| !path.is_dir()).map(|of| format!(".{}", of.display()));
    let root = format!("{name}{}", extension.filter(|of| !name.ends_with(of)).unwrap_or_default());
    let mut files = directory::input(path, Path::new(""), client.observer().as_ref())?;
    files.retain(|file| {
        file.source != Source::Folder
            && file.path.split_once('/').is_none_or(|(_, inner)| is_wanted(inner))
    });
    for file in &mut files {
        if !file.is_file() {
            return Err(Error::usage(format!(
                "{} is a symbolic link: replace it with a copy",
                file.path
            )));
        }
        file.path = file.path.replacen(root_of(&file.path), &root, 1);
    }
    if files.is_empty() {
        return Err(Error::usage(format!("{} has no files to publish", path.display())));
    }
    Ok(files)
}

fn is_model_file(path: &str) -> bool {
    let has_weights =
        !path.contains('/') && [".safetensors", ".gguf"].iter().any(|of| path.ends_with(of));
    has_weights || metadata_file_names().chain(MODEL_EXTRAS).any(|name| name == path)
}

/// Refuses a model on which hosts could not train a buyer's adapter.
fn check_trainable(model: &v1::InferenceModel) -> Result<()> {
    let mut files = model.weights.iter().flat_map(|base| &base.files);
    let reason = if model.decoder.is_none() {
        "an embedding model cannot be trained"
    } else if model.adapter.is_some() && files.any(|file| file.name.ends_with(".gguf")) {
        "hosts must merge this adapter before they train on it, which a GGUF base does not permit"
    } else {
        return Ok(());
    };
    Err(Error::usage(reason).with_hint(": publish it without --allow-training"))
}
