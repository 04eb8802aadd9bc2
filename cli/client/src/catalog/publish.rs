//! Selects, validates and uploads the contents of a new listing, and publishes it.

use super::verdict;
use crate::{
    Client, Error, Result, Signer, TransferDirection,
    array::directory,
    inference::InferenceSource,
    text,
    training::{
        InputReader,
        language::{metadata_file_names, source::ADAPTER_CONFIG},
    },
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
use matrixai_texts::adapter::AdapterConfig;
use matrixai_views::CatalogListing;
use matrixai_vm::{MODULE_BYTES_MAX, Module};
use prost::Message as _;
use std::path::Path;

/// The files of a model's directory that are published besides its weights, configuration and
/// tokenizer. Everything else stays out, above all the proof, which holds the training data.
const MODEL_EXTRAS: [&str; 7] = [
    "model.safetensors.index.json",
    "modules.json",
    "sentence_bert_config.json",
    "config_sentence_transformers.json",
    "additional_chat_templates/tool_use.jinja",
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
}

#[derive(Debug)]
enum Contents {
    Files(Vec<UploadEntry>),
    /// A model that is sold by use.
    Model(Box<InferenceSource>),
}

impl Publication {
    /// Prepares a listing of the file or directory at `path`. The manifest, size and vault of
    /// `terms` are filled in. The call blocks while it hashes a model.
    ///
    /// # Errors
    /// Fails if the terms are invalid, the name is in use, or the contents do not suit the terms.
    pub async fn prepare(
        (client, signer): (&Client, &Signer),
        terms: v1::PublishListing,
        path: &Path,
        reader: &InputReader,
    ) -> Result<Self> {
        let vault = transfer::random()?;
        let terms = v1::PublishListing { vault: vault.into(), manifest: vec![0; 32], ..terms };
        let refused = |refusal: Refusal| Error::refused(refusal.to_string()).named(refusal.name());
        decode::command(v1::Command { kind: Some(Kind::PublishListing(terms.clone().into())) })
            .map_err(refused)?;
        let id = listing_id(&client.own_account(signer).await?, &terms.name);
        if client.listing(&id, &[]).await.is_ok() {
            return Err(refused(Refusal::ListingExists));
        }
        let path = reader
            .resolve(path)
            .canonicalize()
            .map_err(|error| Error::local(&format!("read {}", path.display()), error))?;
        let contents = match (ListingKind::named(&terms.kind), terms.by_use) {
            (Some(ListingKind::Model), true) => Contents::Model(
                InferenceSource::open(&path.to_string_lossy(), None, reader)?.into(),
            ),
            (Some(ListingKind::Model), false) => {
                check_base_is_public(&path)?;
                Contents::Files(files(client, &terms.name, &path, is_model_file)?)
            }
            (kind, by_use) => {
                if by_use && kind == Some(ListingKind::Application) {
                    Module::new(&text::bytes_of(&path, MODULE_BYTES_MAX)?).map_err(|error| {
                        Error::usage(format!(
                            "an application that is sold by use must be a WASI module: {error}"
                        ))
                    })?;
                }
                let is_visible = |path: &str| !path.split('/').any(|name| name.starts_with('.'));
                Contents::Files(files(client, &terms.name, &path, is_visible)?)
            }
        };
        if let (Contents::Model(source), true) = (&contents, terms.allows_training) {
            check_trainable(&source.describe(1))?;
        }
        if !terms.training.is_empty() {
            let job = client.job(&terms.training).await?;
            verdict::check_weights(&job, &path)?;
            if let Contents::Model(source) = &contents {
                verdict::check_model(&job, &source.describe(1))?;
            }
        }
        Ok(Self { terms, vault, contents })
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
                let pack =
                    packing::files(&Uploader { client, signer, readers }, files, &progress).await?;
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

/// Refuses an adapter whose base model is a local path, which no buyer would have.
fn check_base_is_public(directory: &Path) -> Result<()> {
    let config = text::read(&directory.join(ADAPTER_CONFIG), text::TEXT_FILE_BYTES_MAX).ok();
    let base = config.and_then(|json| AdapterConfig::parse(&json).ok()?.base);
    if base.is_some_and(|base| base.starts_with(['/', '.'])) {
        return Err(Error::usage(
            "the adapter's base model is a local path, which buyers do not have",
        )
        .with_hint(": merge the adapter with `matrixai train --merge`, or sell it with --by-use"));
    }
    Ok(())
}
