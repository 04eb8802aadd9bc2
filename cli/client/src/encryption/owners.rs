//! Finds the machines of the owners that a job trusts, verifies their keys, and seals keys to them and to readers.

use crate::query::all_of;
use crate::{
    ask,
    client::{Client, rpc::refusal},
    error::{Error, Result},
    format::short_id,
    observer::Notice,
    state::JobState,
};

use matrixai_encryption::{
    Cipher, KeyPurpose,
    ownership::{AccountKeys, seal_former_key},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::encryption::TRUSTED_OWNERS_MAX;
use matrixai_protocol::{
    encryption::{KEY_HOLDERS_MAX, KEYS_PER_COMMAND_MAX},
    ids::machine_id,
};
use std::{str::FromStr, time::Duration};

/// The first version of the rules with encrypted jobs.
const RULES_WITH_ENCRYPTION: u32 = 6;
/// The interval at which a waiting client looks for new machines.
const GRANT_INTERVAL: Duration = Duration::from_secs(10);

/// An account that may decrypt a job: `self`, its full id, or its public key. Names and prefixes are not accepted,
/// because a coordinator would resolve them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustedOwner(
    /// The id or the key. It is empty for the buyer itself.
    pub(crate) Vec<u8>,
);

impl TrustedOwner {
    /// Parses the owners that a job trusts.
    pub(crate) fn parse_all(texts: &[String]) -> Result<Vec<Self>> {
        if texts.len() > TRUSTED_OWNERS_MAX {
            return Err(Error::usage(format!(
                "a job can trust at most {TRUSTED_OWNERS_MAX} owners"
            )));
        }
        texts.iter().map(|text| text.parse()).collect()
    }

    /// Returns whether this is the buyer's own account.
    pub const fn is_self(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromStr for TrustedOwner {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let text = text.trim();
        if text == "none" {
            return Err(Error::usage(
                "`none` means no encryption, so it cannot be combined with owners",
            ));
        }
        let named = if text == "self" {
            Some(Vec::new())
        } else {
            hex::decode(text).ok().filter(|bytes| matches!(bytes.len(), 20 | 32))
        };
        named.map(Self).ok_or_else(|| {
            Error::usage(format!("{text:?} is neither `self`, an account's full id (40 hex digits) nor its public key (64)"))
                .with_hint(": ask the owner for the output of `matrixai account show`, because a coordinator could resolve a prefix to its own account")
        })
    }
}

/// Returns the owners that a job trusts: those given, or else the default unless the job is public. `none` names nobody.
pub fn trust_or_default(given: &[String], default: &[String], is_public: bool) -> Vec<String> {
    match given {
        [only] if only == "none" => Vec::new(),
        [] if !is_public => default.to_vec(),
        given => given.to_vec(),
    }
}

/// The accounts that a job trusts, and the public keys of their verified machines, with those that are online first.
#[derive(Debug, Default)]
pub(crate) struct TrustedMachines {
    pub(crate) owners: Vec<Vec<u8>>,
    pub(crate) keys: Vec<Vec<u8>>,
    /// The verified key of the team whose member submits the job. The team can read all its members' jobs.
    team_key: Option<Vec<u8>>,
}

impl TrustedMachines {
    /// Returns the query that selects these machines.
    pub(crate) fn condition(&self) -> String {
        let owners =
            Vec::from_iter(self.owners.iter().map(|id| format!("\"{}\"", hex::encode(id))))
                .join(", ");
        all_of(&[format!("owner in [{owners}]"), "encryption == \"yes\"".to_owned()])
    }
}

impl Client {
    /// Lists the machines that could run a new job of these owners, and fails if there is none.
    pub(crate) async fn eligible_machines(
        &self,
        signer: &Signer,
        owners: &[TrustedOwner],
    ) -> Result<TrustedMachines> {
        self.require_encryption().await?;
        let machines = self.trusted_machines(signer, owners, &[]).await?;
        if machines.keys.is_empty() {
            return Err(Error::refused("the trusted owners have no machine that can run encrypted jobs").named("no_machines").with_hint(
": they must enrol a machine with a current worker. If it was enrolled before the cluster had encryption, its owner must also run `matrixai machine confirm`"));
        }
        Ok(machines)
    }

    /// Seals a new job's key to its owner and to as many machines as one command holds. The others get it once the job has an id.
    pub(crate) fn trust_for(
        &self,
        cipher: &Cipher,
        signer: &Signer,
        mut machines: TrustedMachines,
    ) -> v1::Trust {
        machines
            .keys
            .splice(..0, [signer.public_key().into()].into_iter().chain(machines.team_key));
        machines.keys.truncate(KEYS_PER_COMMAND_MAX);
        v1::Trust {
            owners: machines.owners,
            keys: self.seal_job_key(cipher, signer, &machines.keys),
            ..Default::default()
        }
    }

    /// Checks that the cluster stores sealed keys. An older coordinator would ignore them.
    pub(crate) async fn require_encryption(&self) -> Result<()> {
        if self.policy().await?.rules_version >= RULES_WITH_ENCRYPTION {
            return Ok(());
        }
        Err(Error::refused("nothing was sent, because this cluster runs an earlier version without encryption: upgrade all its coordinators").named("cluster_too_old"))
    }

    async fn ownership(&self, request: v1::GetOwnershipRequest) -> Result<v1::GetOwnershipReply> {
        ask!(self, witness_client::WitnessClient.get_ownership, request)
    }

    pub(crate) async fn key_changes(&self, account: &[u8]) -> Result<Vec<Vec<u8>>> {
        Ok(self
            .ownership(v1::GetOwnershipRequest { account: account.into(), ..Default::default() })
            .await?
            .key_changes)
    }

    pub(crate) async fn account_keys(&self, anchor: &[u8], account: &[u8]) -> Result<AccountKeys> {
        Ok(AccountKeys::verify(
            &self.cluster_id(),
            anchor,
            account,
            &self.key_changes(account).await?,
        ))
    }

    /// Returns an owner's account id, and the keys that provably are its own.
    async fn verify_owner(
        &self,
        signer: &Signer,
        owner: &TrustedOwner,
    ) -> Result<(Vec<u8>, AccountKeys)> {
        if !owner.is_self() {
            let account = self.account(&owner.0).await?.id;
            let keys = self.account_keys(&owner.0, &account).await?;
            return Ok((account, keys));
        }
        if let Some(team) = self.team_of(signer).await? {
            let keys = self.account_keys(&team.id, &team.id).await?;
            return Ok((team.id, keys));
        }
        let (account, cluster, own_key) =
            (self.own_account(signer).await?, self.cluster_id(), signer.public_key());
        let changes = self.key_changes(&account).await?;
        // A coordinator has named the account, so its id counts only if the signed changes lead to this key.
        let by_id = Some(AccountKeys::verify(&cluster, &account, &account, &changes))
            .filter(|keys| keys.contains(&own_key));
        let mut keys =
            by_id.unwrap_or_else(|| AccountKeys::verify(&cluster, &own_key, &account, &changes));
        keys.extend(
            matrixai_encryption::ownership::former_keys(&cluster, signer, &changes)
                .iter()
                .map(Signer::public_key),
        );
        Ok((account, keys))
    }

    /// Lists the machines that these owners have signed, except those that hold the key of `job`, which may be empty.
    pub(crate) async fn trusted_machines(
        &self,
        signer: &Signer,
        owners: &[TrustedOwner],
        job: &[u8],
    ) -> Result<TrustedMachines> {
        let (mut accounts, mut machines) = (Vec::new(), Vec::new());
        for owner in owners {
            let (account, keys) = self.verify_owner(signer, owner).await?;
            if accounts.contains(&account) {
                continue;
            }
            let mut request = v1::GetOwnershipRequest {
                account: account.clone(),
                with_machines: true,
                after: Vec::new(),
                job: job.into(),
            };
            loop {
                let page = self.ownership(request.clone()).await?.machines;
                let last = page
                    .last()
                    .map(|machine| machine_id(&self.cluster_id(), &machine.key).to_vec());
                let Some(last) =
                    last.filter(|last| *last > request.after && machines.len() < KEY_HOLDERS_MAX)
                else {
                    break;
                };
                for machine in page.into_iter().filter(|machine| !machine.holds_key) {
                    if keys.owns(&machine) {
                        machines.push(machine);
                    } else {
                        self.observer().notice(Notice::MachineUnsigned {
                            machine: short_id(&machine_id(&self.cluster_id(), &machine.key)),
                            owner: short_id(&account),
                        });
                    }
                }
                request.after = last;
            }
            accounts.push(account);
        }
        machines.sort_by_key(|machine| !machine.online);
        Ok(TrustedMachines {
            owners: accounts,
            team_key: self.team_key(signer).await?,
            keys: machines.into_iter().take(KEY_HOLDERS_MAX).map(|machine| machine.key).collect(),
        })
    }

    /// Returns the current key of the account for which a delegated key acts.
    async fn team_key(&self, signer: &Signer) -> Result<Option<Vec<u8>>> {
        let Some(team) = self.team_of(signer).await? else { return Ok(None) };
        if !self.account_keys(&team.id, &team.id).await?.contains(&team.key) {
            return Err(Error::refused(
                "the coordinators name a key for your team that it has not signed",
            )
            .named("tampered"));
        }
        Ok(Some(team.key))
    }

    /// Seals a job's key to these public keys. An invalid one could never have signed anything, and is left out.
    pub(crate) fn seal_job_key(
        &self,
        cipher: &Cipher,
        signer: &Signer,
        recipients: &[Vec<u8>],
    ) -> Vec<v1::SealedKey> {
        recipients
            .iter()
            .filter_map(|key| cipher.seal_key(KeyPurpose::Job(&self.cluster_id()), signer, key))
            .collect()
    }

    /// Gives the key of an open encrypted job to the machines that its trusted owners have added since it was submitted.
    /// Returns their number.
    ///
    /// # Errors
    /// Fails if the job is not encrypted, has ended or belongs to another account.
    pub async fn grant_key(&self, signer: &Signer, id: &[u8]) -> Result<usize> {
        let (cipher, job) = (self.own_job_cipher(id).await?, self.job(id).await?);
        let trust = job
            .encryption()
            .filter(|_| cipher.has_key())
            .ok_or_else(|| Error::usage("this job is not encrypted, so it has no key"))?;
        if JobState::of(&job).is_over() {
            return Err(Error::refused("this job has ended")
                .with_hint(": `matrixai job retry` gives the key to all current machines")
                .named("job_closed"));
        }
        // The ledger's list of owners is only a coordinator's word, whereas the bundle and the terms are authenticated.
        let trusted = match &job.array {
            Some(array) if trust.terms.is_empty() => {
                self.decrypt_bundle(&cipher, array).await?.trusted
            }
            _ => Self::trust_terms(&cipher, &job)?.trusted,
        };
        let owners = Vec::from_iter(trusted.into_iter().map(TrustedOwner));
        let machines = self.trusted_machines(signer, &owners, id).await?.keys;
        for some in machines.chunks(KEYS_PER_COMMAND_MAX) {
            self.submit_one(
                signer,
                Kind::GrantKeys(v1::GrantKeys {
                    job: id.into(),
                    keys: self.seal_job_key(&cipher, signer, some),
                }),
            )
            .await?;
        }
        Ok(machines.len())
    }

    /// Calls [`Self::grant_key`] periodically until the job has ended. It returns at once unless the job is an encrypted
    /// one of the signer's. A failure is left for the next round.
    pub async fn keep_granting_key(&self, signer: &Signer, id: &[u8]) {
        let mut is_open = self.own_job_cipher(id).await.is_ok_and(|cipher| cipher.has_key());
        while is_open {
            tokio::time::sleep(GRANT_INTERVAL).await;
            is_open = self
                .grant_key(signer, id)
                .await
                .err()
                .is_none_or(|error| error.name() != "job_closed");
        }
    }

    /// Lets another account read an encrypted job and its retries.
    ///
    /// # Errors
    /// Fails if the job belongs to another account, or if the reader's current key cannot be verified.
    pub async fn share_encrypted_job(
        &self,
        signer: &Signer,
        id: &[u8],
        reader: &TrustedOwner,
    ) -> Result<()> {
        let (cipher, (account, keys)) =
            (self.own_job_cipher(id).await?, self.verify_owner(signer, reader).await?);
        let key = self.account(&account).await?.key;
        if !keys.contains(&key) {
            return Err(Error::refused(
                "the coordinators name a key for this account that it has not signed",
            )
            .with_hint(": ask the reader for its public key, and give that instead of its id")
            .named("tampered"));
        }
        let share = Kind::ShareJob(v1::ShareJob { job: id.into(), account, ends: false });
        let grant = Kind::GrantKeys(v1::GrantKeys {
            job: id.into(),
            keys: self.seal_job_key(&cipher, signer, &[key]),
        });
        let outcomes = self.submit_linked(signer, vec![share, grant]).await?;
        outcomes
            .iter()
            .find(|of| of.code != 0 && of.name != crate::client::rpc::LINKED_REFUSED)
            .map_or(Ok(()), |refused| Err(refusal(refused)))
    }

    /// Returns `RotateKey.former_key`, with which the next key can still decrypt the account's jobs and volumes. It is
    /// `None` on a cluster that has no encryption. The next key also inherits this computer's record of the encrypted volumes.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn seal_former_key(
        &self,
        former: &Signer,
        next: &Signer,
    ) -> Result<Option<v1::SealedKey>> {
        let is_needed = self.policy().await?.rules_version >= RULES_WITH_ENCRYPTION;
        super::pins::Pin::copy_volumes(
            &self.cluster_id(),
            &former.public_key(),
            &next.public_key(),
        );
        Ok(seal_former_key(&self.cluster_id(), former, next).filter(|_| is_needed))
    }
}
