//! Opens the keys of jobs and volumes with the reader's key, and checks who has sealed them.

use super::{known::OpenedKey, pins::Pin};
use crate::{
    client::Client,
    error::{Error, Result},
};
use matrixai_encryption::{Cipher, KeyPurpose, Tampered, open_secret, ownership::former_keys};
use matrixai_proto::{envelope::Signer, v1};

impl Client {
    /// Returns the key of a job for reading it. The key of a job that is not encrypted is empty.
    ///
    /// # Errors
    /// Fails with the name `no_job_key` if the key was not sealed to the reader, and with `tampered` if the job's owner
    /// has not sealed it.
    pub async fn job_cipher(&self, id: &[u8]) -> Result<Cipher> {
        Ok(self.job_key(id).await?.0)
    }

    /// Returns the key of a job for sending anything to it. Unlike [`Self::job_cipher`], it accepts only a key that the
    /// reader has sealed itself, because whoever has chosen a key can read what it encrypts.
    ///
    /// # Errors
    /// Fails like [`Self::job_cipher`], and with the name `not_your_job` for another account's encrypted job.
    pub async fn own_job_cipher(&self, id: &[u8]) -> Result<Cipher> {
        let (cipher, is_own) = self.job_key(id).await?;
        is_own.then_some(cipher).ok_or_else(|| {
            Error::refused("this job is encrypted: only its owner can change it, connect to it, share it or use it in another job")
                .named("not_your_job")
        })
    }

    async fn job_key(&self, id: &[u8]) -> Result<OpenedKey> {
        if let Some(known) = self.ciphers().get(id) {
            return Ok(known);
        }
        let job = self.job(id).await?;
        let (opened, sender) = self.trusted_key(job.encryption()).await?;
        if !opened.1
            && !self.account_keys(&job.owner, &job.owner).await?.contains(&sender)
            && !self.has_delegated(&job.owner, &sender).await?
        {
            return Err(Error::refused(
                "the job's key was not sealed by a key that provably belongs to its owner",
            )
            .named("tampered"));
        }
        self.remember_key(id, opened.clone());
        Ok(opened)
    }

    pub(crate) fn remember_key(&self, id: &[u8], opened: OpenedKey) {
        if let Some(vault) = opened.0.vault() {
            Pin::of_job(&self.cluster_id(), id).set(&vault);
        }
        self.ciphers().insert(id, opened);
    }

    /// Opens the key of an array job, and returns it with the public key of its sender.
    pub(crate) async fn array_key(&self, array: &v1::Array) -> Result<(OpenedKey, Vec<u8>)> {
        self.trusted_key(array.trust.as_ref()).await
    }

    async fn trusted_key(&self, trust: Option<&v1::Trust>) -> Result<(OpenedKey, Vec<u8>)> {
        let Some(trust) = trust else { return Ok(((Cipher::default(), true), Vec::new())) };
        let (opened, sender) =
            self.open_key("job", &trust.keys, KeyPurpose::Job(&self.cluster_id())).await?;
        let is_named = opened.0.vault().is_some_and(|vault| trust.vault == vault);
        if is_named { Ok((opened, sender)) } else { Err(Tampered.into()) }
    }

    /// Returns the key of one of the reader's volumes, which is empty unless the volume is encrypted.
    pub(crate) async fn volume_cipher(&self, volume: &v1::Volume) -> Result<Cipher> {
        let Some(sealed) = &volume.key else { return Ok(Cipher::default()) };
        let ((cipher, is_own), _) = self
            .open_key(
                "volume",
                std::slice::from_ref(sealed),
                KeyPurpose::Volume(&self.cluster_id(), &volume.name),
            )
            .await?;
        if is_own { Ok(cipher) } else { Err(Tampered.into()) }
    }

    pub(super) async fn open_key(
        &self,
        what: &str,
        sealed: &[v1::SealedKey],
        purpose: KeyPurpose<'_>,
    ) -> Result<(OpenedKey, Vec<u8>)> {
        let missing = |hint| {
            Error::refused(format!("this {what} is encrypted, and your key cannot decrypt it"))
                .with_hint(hint)
                .named("no_job_key")
        };
        let reader =
            self.reader().ok_or_else(|| missing("; no key was read, so give yours with --key"))?;
        let is_current = sealed.iter().any(|of| of.recipient == reader.public_key());
        let former = if is_current { Vec::new() } else { self.former_keys(reader).await? };
        let own = || std::iter::once(reader).chain(&former);
        let found = own().find_map(|key| {
            Some((key, sealed.iter().find(|of| of.recipient == key.public_key())?))
        });
        let (key, sealed) = found.ok_or_else(|| missing(if what == "job" { ": only the key that has submitted it and the account's own key can, another account needs `matrixai job share`, and a recovered account has lost the keys from before its recovery" } else { ": only the key that has created it can, and a recovered account has lost the keys from before its recovery" }))?;
        let is_own = own().any(|key| sealed.sender == key.public_key());
        Ok(((Cipher::new(open_secret(sealed, purpose, key)?), is_own), sealed.sender.clone()))
    }

    /// Returns the keys that a key has replaced by rotations.
    pub(super) async fn former_keys(&self, current: &Signer) -> Result<Vec<Signer>> {
        let changes = self.key_changes(&self.own_account(current).await?).await?;
        Ok(former_keys(&self.cluster_id(), current, &changes))
    }
}
