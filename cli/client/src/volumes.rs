//! Volumes: named directories that outlive jobs, and that `run` and `rent` mount.

pub(crate) mod manifest;
mod mount;
mod put;

pub use mount::VolumeMount;
pub use put::{PutOptions, VolumeUpdate};

use crate::encryption::pins::Pin;
use crate::{
    Client, Error, JobState, Result,
    array::{FetchedOutputs, fetch_save},
    ask,
    format::short_id,
};
use matrixai_encryption::{Cipher, KeyPurpose};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::checkpoint::is_inside;
use std::{path::Path, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Normalises a path in a volume. The root is the empty path.
fn inner_path(path: &str) -> Result<String> {
    let normal = path
        .split(std::path::is_separator)
        .filter(|part| !matches!(*part, "" | "."))
        .collect::<Vec<_>>()
        .join("/");
    let is_valid = normal.is_empty() || is_inside(normal.as_bytes());
    is_valid
        .then_some(normal)
        .ok_or_else(|| Error::usage(format!("{path:?} is not a path inside a volume")))
}

impl Client {
    /// Returns the signer's volumes, in order of name.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or too old.
    pub async fn volumes(&self, signer: &Signer) -> Result<Vec<v1::Volume>> {
        let request = v1::ListVolumesRequest { account: self.own_account(signer).await? };
        Ok(ask!(self, storage_client::StorageClient.list_volumes, request.clone())?.volumes)
    }

    /// Returns a volume. If a job that has ended is still saving it, this waits for that save.
    ///
    /// # Errors
    /// Fails with the name `unknown_volume` if the signer has no volume of this name.
    pub async fn volume(&self, signer: &Signer, name: &str) -> Result<v1::Volume> {
        loop {
            let unknown = || {
                Error::refused(format!("there is no volume {name:?}")).named("unknown_volume").with_hint(": `matrixai volume list` shows the volumes, and `matrixai volume create` makes one")
            };
            let volume = self
                .volumes(signer)
                .await?
                .into_iter()
                .find(|volume| volume.name == name)
                .ok_or_else(unknown)?;
            let pin = self.volume_pin(signer, name);
            let sealed = volume.key.as_ref().map(|key| key.ciphertext.as_slice());
            pin.check("volume", sealed)?;
            if let Some(sealed) = sealed {
                pin.set(sealed);
            }
            match volume.writers.first().or(volume.readers.first()) {
                Some(job) if !JobState::of(&self.job(job).await?).is_open() => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                Some(_) | None => return Ok(volume),
            }
        }
    }

    /// Creates an empty volume, and returns its id.
    ///
    /// # Errors
    /// Fails if the name is invalid or taken.
    pub async fn create_volume(&self, signer: &Signer, name: &str) -> Result<Vec<u8>> {
        let id = self
            .submit_one(
                signer,
                Kind::CreateVolume(v1::CreateVolume { name: name.to_owned(), key: None }),
            )
            .await?;
        self.volume_pin(signer, name).clear();
        Ok(id)
    }

    /// Creates an empty volume that the coordinators cannot read, and that only encrypted jobs can mount.
    ///
    /// # Errors
    /// Fails like [`Self::create_volume`].
    pub async fn create_encrypted_volume(&self, signer: &Signer, name: &str) -> Result<Vec<u8>> {
        self.require_encryption().await?;
        let cipher =
            Cipher::generate().map_err(|error| Error::local("generate the volume's key", error))?;
        let sealed = cipher.seal_key(
            KeyPurpose::Volume(&self.cluster_id(), name),
            signer,
            &signer.public_key(),
        );
        let sealed = sealed
            .ok_or_else(|| Error::local("seal the volume's key", "the account's key is invalid"))?;
        let key = Some(sealed.clone());
        let id = self
            .submit_one(signer, Kind::CreateVolume(v1::CreateVolume { name: name.to_owned(), key }))
            .await?;
        let pin = self.volume_pin(signer, name);
        pin.clear();
        pin.set(&sealed.ciphertext);
        Ok(id)
    }

    fn volume_pin(&self, signer: &Signer, name: &str) -> Pin {
        Pin::of_volume(&self.cluster_id(), &signer.public_key(), name)
    }

    /// Deletes a volume with all its files.
    ///
    /// # Errors
    /// Fails if a job uses the volume.
    pub async fn delete_volume(&self, signer: &Signer, volume: &v1::Volume) -> Result<()> {
        self.submit_one(signer, Kind::DeleteVolume(v1::DeleteVolume { volume: volume.id.clone() }))
            .await
            .map(drop)
    }

    /// Returns the files, directories and links of a volume.
    ///
    /// # Errors
    /// Fails if the manifest cannot be downloaded or is invalid.
    pub async fn volume_contents(&self, volume: &v1::Volume) -> Result<v1::Checkpoint> {
        if volume.manifest.is_empty() {
            return Ok(v1::Checkpoint::default());
        }
        self.decrypt_manifest(
            &self.volume_cipher(volume).await?,
            &v1::CheckpointFigures { manifest: volume.manifest.clone(), ..Default::default() },
        )
        .await
    }

    /// Downloads what a volume has at or below `path` into `directory`, where the entries keep their
    /// paths. An interrupted download resumes, and so does one during which a job saves the volume.
    ///
    /// # Errors
    /// Fails if the volume has no such path, or if a download or a write fails.
    pub async fn get_volume(
        &self,
        signer: &Signer,
        name: &str,
        path: &str,
        directory: &Path,
    ) -> Result<FetchedOutputs> {
        let (path, volume) = (inner_path(path)?, self.volume(signer, name).await?);
        let newest = async || {
            let contents = self.volume_contents(&self.volume(signer, name).await?).await?;
            let exists = path.is_empty()
                || manifest::paths(&contents).any(|of| manifest::is_within(of, path.as_bytes()));
            exists
                .then_some(contents)
                .ok_or_else(|| Error::refused(format!("the volume {name} has nothing at {path:?}")))
        };
        fetch_save(
            (self, &self.volume_cipher(&volume).await?),
            (&short_id(&volume.id), newest),
            path.as_bytes(),
            (directory, ""),
        )
        .await
    }
}
