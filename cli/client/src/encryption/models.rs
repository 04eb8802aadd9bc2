//! Encrypts training and inference jobs. Their artifacts are named by masked hashes (`docs/design/protocol.md`, §2.14).

use super::{Cipher, TrustedOwner};
use crate::{Client, Error, Result, format::count};
use matrixai_encryption::{KeyPurpose, Tampered, training_subject};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::encryption::KEYS_PER_COMMAND_MAX;
use prost::Message as _;
use serde::{Deserialize, Serialize};

/// The values of `--trust` and `--disclose`. The default leaves a job unencrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustOptions {
    /// The owners whose machines may run and verify the job: `self`, full account ids or public keys.
    pub trust: Vec<String>,
    /// Whether a dispute may show the inputs of the disputed step to the coordinators.
    pub disclose: bool,
}

impl TrustOptions {
    /// Returns whether the job is to be encrypted.
    pub const fn encrypts(&self) -> bool {
        !self.trust.is_empty()
    }

    /// Returns whether two values name the same owners, in any order, and give the same consent.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let owners = |of: &Self| {
            std::collections::BTreeSet::from_iter(
                of.trust.iter().map(|owner| owner.trim().to_lowercase()),
            )
        };
        self.disclose == other.disclose && owners(self) == owners(other)
    }

    /// Returns whether the buyer trusts only its own machines.
    pub fn is_only_self(&self) -> bool {
        self.encrypts()
            && self
                .trust
                .iter()
                .all(|owner| owner.parse().is_ok_and(|owner: TrustedOwner| owner.is_self()))
    }

    /// Returns the name of a job that its buyer has not named. Names are public, so that of an encrypted job says nothing.
    pub fn default_name(&self, plain: String) -> String {
        if self.encrypts() { "job".to_owned() } else { plain }
    }

    /// Checks the options of a training, without a cluster.
    ///
    /// # Errors
    /// Fails if an owner is malformed, or if the job is public.
    pub fn check_training(&self, is_public: bool) -> Result<()> {
        self.owners()?;
        if self.encrypts() && is_public {
            return Err(Error::usage(
                "--trust cannot be combined with --public, because everybody reads a public job",
            ));
        }
        Ok(())
    }

    fn owners(&self) -> Result<Vec<TrustedOwner>> {
        if self.disclose && !self.encrypts() {
            return Err(Error::usage(
                "--disclose needs --trust, because the coordinators can read a job without it anyway",
            ));
        }
        TrustedOwner::parse_all(&self.trust)
    }
}

/// The key of a training, a batch or a server, and the owners that it trusts.
#[derive(Debug, Clone)]
pub struct ModelEncryption {
    /// The key, which the caller replaces if it continues earlier jobs.
    pub cipher: Cipher,
    owners: Vec<TrustedOwner>,
    discloses: bool,
    condition: String,
    /// The numbers of distinct owners and of their machines.
    counts: (u64, u64),
}

impl ModelEncryption {
    /// Verifies the trusted owners' machines and draws a key. Returns `None` if the options trust nobody.
    ///
    /// # Errors
    /// Fails if the options are invalid, or if no machine of these owners can run encrypted jobs.
    pub async fn of(
        client: &Client,
        signer: &Signer,
        options: &TrustOptions,
    ) -> Result<Option<Self>> {
        let owners = options.owners()?;
        if owners.is_empty() {
            return Ok(None);
        }
        let machines = client.eligible_machines(signer, &owners).await?;
        let cipher =
            Cipher::generate().map_err(|error| Error::local("generate the job's key", error))?;
        let counts = (machines.owners.len() as u64, machines.keys.len() as u64);
        Ok(Some(Self {
            cipher,
            owners,
            discloses: options.disclose,
            condition: machines.condition(),
            counts,
        }))
    }

    /// Restricts a query, which may be empty, to the trusted owners' machines. Doing so twice changes nothing.
    pub fn restricted(&self, query: &str) -> String {
        if query.ends_with(&self.condition) {
            query.to_owned()
        } else if query.trim().is_empty() {
            self.condition.clone()
        } else {
            format!("({query}) && {}", self.condition)
        }
    }

    /// Describes the job's readers, for its plan.
    pub fn readers_text(&self) -> String {
        let machines = count(self.counts.1, "machine");
        if self.owners.iter().all(TrustedOwner::is_self) {
            return format!(
                "only you: the job is encrypted for {machines} of your own, and its results are not verified"
            );
        }
        let disputes = match self.discloses {
            true => "a dispute shows the coordinators the inputs of one step",
            false => "without --disclose, you pay for contradicted work and nobody is convicted",
        };
        format!(
            "you and {}, for whose {machines} the job is encrypted; {disputes}",
            count(self.counts.0, "trusted owner")
        )
    }

    /// Describes the readers of an in-house job, for its plan.
    pub fn in_house_readers_text(&self) -> String {
        let machines = count(self.counts.1, "machine");
        match self.owners.iter().all(TrustedOwner::is_self) {
            true => format!("only you: the job is encrypted for {machines} of your own"),
            false => format!(
                "you and {}, for whose {machines} the job is encrypted",
                count(self.counts.0, "trusted owner")
            ),
        }
    }

    /// Returns whether the trusted machines have the two owners that a check needs.
    pub const fn allows_checks(&self) -> bool {
        self.counts.0 > 1
    }

    /// Masks the hashes in a training's spec, seals the key, and submits the job.
    pub(crate) async fn submit_training(
        &self,
        client: &Client,
        signer: &Signer,
        mut job: v1::SubmitTraining,
    ) -> Result<Vec<u8>> {
        let mut spec = self.cipher.mask().applied(job.spec.take().unwrap_or_default());
        // The other weight files have standard names, but the buyer has chosen those of GGUF files.
        let uploaded =
            spec.language.iter_mut().flat_map(|of| &mut of.base).filter(|base| base.hub.is_none());
        for (index, file) in uploaded
            .flat_map(|base| &mut base.files)
            .enumerate()
            .filter(|(_, file)| file.name.to_lowercase().ends_with(".gguf"))
        {
            file.name = format!("model-{index}.gguf");
        }
        let (subject, spec) = (training_subject(&spec), Some(spec));
        self.submit(client, signer, &subject, |trust| {
            Kind::SubmitTraining(v1::SubmitTraining { spec, trust, ..job })
        })
        .await
    }

    /// Masks the bundle's hash in an inference or serving job, seals the key, and submits the job.
    ///
    /// # Errors
    /// Fails if the cluster refuses the job or is unreachable.
    pub async fn submit_array(
        &self,
        client: &Client,
        signer: &Signer,
        mut job: v1::SubmitArray,
    ) -> Result<Vec<u8>> {
        let custody = job.custody.get_or_insert_default();
        custody.bundle = self.cipher.mask().applied(std::mem::take(&mut custody.bundle));
        let subject = custody.bundle.clone();
        self.submit(client, signer, &subject, |trust| {
            Kind::SubmitArray(Box::new(v1::SubmitArray { trust, ..job }))
        })
        .await
    }

    async fn submit(
        &self,
        client: &Client,
        signer: &Signer,
        subject: &[u8],
        command: impl FnOnce(Option<v1::Trust>) -> Kind,
    ) -> Result<Vec<u8>> {
        let machines = client.eligible_machines(signer, &self.owners).await?;
        let has_more = machines.keys.len() >= KEYS_PER_COMMAND_MAX;
        let terms = v1::TrustTerms {
            trusted: self.owners.iter().map(|owner| owner.0.clone()).collect(),
            discloses: self.discloses,
        };
        let trust = v1::Trust {
            terms: self.cipher.encrypt_terms(subject, &terms),
            discloses: self.discloses,
            ..client.trust_for(&self.cipher, signer, machines)
        };
        let id = client.submit_one(signer, command(Some(trust))).await?;
        self.pin(client, &id);
        if has_more {
            // The job exists and has machines, so a failure here must not look like a failed submission.
            client.grant_key(signer, &id).await.ok();
        }
        Ok(id)
    }

    /// Records that a job has this key, so that no coordinator can describe it as plain.
    pub fn pin(&self, client: &Client, job: &[u8]) {
        client.remember_key(job, (self.cipher.clone(), true));
    }

    /// Returns the key in a form that only the signer's account can open, and that a directory may therefore contain.
    pub fn sealed_key(&self, client: &Client, signer: &Signer) -> Vec<u8> {
        client
            .seal_job_key(&self.cipher, signer, &[signer.public_key().into()])
            .pop()
            .unwrap_or_default()
            .encode_to_vec()
    }

    /// Replaces the key with one that [`Self::sealed_key`] has returned.
    ///
    /// # Errors
    /// Fails unless the client's reader has sealed that key to itself.
    pub async fn restore_key(&mut self, client: &Client, sealed: &[u8]) -> Result<()> {
        let sealed = v1::SealedKey::decode(sealed).map_err(|_| Tampered)?;
        let ((cipher, is_own), _) =
            client.open_key("batch", &[sealed], KeyPurpose::Job(&client.cluster_id())).await?;
        is_own.then(|| self.cipher = cipher).ok_or(Tampered.into())
    }
}

impl Client {
    /// Returns a client that reads the artifacts of a training or inference job by the hashes of their plaintexts, and
    /// the job's description with those hashes. Neither changes unless the job is encrypted.
    ///
    /// # Errors
    /// Fails like [`Self::job_cipher`].
    pub async fn open_model_job(&self, job: &v1::Job) -> Result<(Self, v1::Job)> {
        let has_names = job.encryption().is_some()
            && job.array.as_ref().is_none_or(|array| matrixai_views::ModelJob::of(array).is_some());
        let cipher = if has_names { self.job_cipher(&job.id).await? } else { Cipher::default() };
        Ok((self.with_names(cipher.clone()), cipher.mask().removed(job.clone())))
    }

    /// Returns the terms of an encrypted training or inference job, which unlike the rest of its description are authentic.
    pub(super) fn trust_terms(cipher: &Cipher, job: &v1::Job) -> Result<v1::TrustTerms> {
        let subject = match &job.array {
            Some(array) => array.custody.clone().unwrap_or_default().bundle,
            None => training_subject(&job.spec.clone().unwrap_or_default()),
        };
        Ok(cipher.decrypt_terms(&subject, job.encryption().map_or(&[], |trust| &trust.terms))?)
    }

    /// Returns the client with which the buyer reads and stores the inputs of a dispute about a job.
    ///
    /// # Errors
    /// Fails with the name `cannot_dispute` if the job is encrypted and its buyer has not consented to disputes.
    pub async fn for_dispute(&self, job: &[u8]) -> Result<Self> {
        let (cipher, job) = (self.own_job_cipher(job).await?, self.job(job).await?);
        if cipher.has_key() && !Self::trust_terms(&cipher, &job).is_ok_and(|terms| terms.discloses)
        {
            return Err(Error::refused("a result is wrong, but no referee may examine it, because the job is encrypted and was submitted without --disclose").named("cannot_dispute"));
        }
        Ok(self.with_names(cipher))
    }
}
