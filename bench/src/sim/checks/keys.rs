//! Checks that a replaced key is revoked: no later command signed with it may succeed, in any entry
//! or envelope. The checker derives the keys from the commands and does not read the state's key
//! table.

use super::{CheckResult, FirstApplication, ensure};
use crate::sim::entries::LoggedCommand;
use matrixai_proto::v1::command::Kind;
use matrixai_state::ids::{AccountId, Key};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "a replaced key is dead";

/// Tracks each account's current key and all revoked keys.
#[derive(Debug, Default)]
pub struct KeyChecker {
    present: BTreeMap<AccountId, Key>,
    revoked: BTreeSet<Key>,
}

impl KeyChecker {
    /// Checks the commands of a newly applied entry.
    ///
    /// # Errors
    /// Fails if a revoked key signed a successful command or was assigned to an account.
    pub fn applied(
        &mut self,
        first: FirstApplication<'_>,
        submitted: &[LoggedCommand],
    ) -> CheckResult {
        let index = first.seen.entry.index;
        // Skip duplicate envelopes, which only repeat an earlier outcome.
        submitted
            .iter()
            .filter(|submitted| submitted.done && submitted.index == index)
            .try_for_each(|submitted| self.done(first, submitted))
    }

    fn done(&mut self, first: FirstApplication<'_>, submitted: &LoggedCommand) -> CheckResult {
        let (index, key) = (first.seen.entry.index, submitted.key);
        ensure(NAME, !self.revoked.contains(&key), || {
            format!("at entry {index}, a revoked key signed {:?}", submitted.kind)
        })?;
        match &submitted.kind {
            Kind::CreateAccount(_) => {
                self.present.insert(AccountId::of_key(first.before.cluster_id(), &key), key);
                Ok(())
            }
            Kind::RotateKey(rotate) => {
                let account = self
                    .present
                    .iter()
                    .find(|(_, present)| **present == key)
                    .map(|(account, _)| *account);
                ensure(NAME, account.is_some(), || {
                    format!("at entry {index}, a key that belongs to no account was replaced")
                })?;
                account.map_or(Ok(()), |account| self.replace(index, account, &rotate.new_key))
            }
            Kind::RecoverAccount(recover) => {
                let account = recover
                    .account
                    .as_slice()
                    .try_into()
                    .map(AccountId)
                    .unwrap_or(AccountId([0; 20]));
                self.replace(index, account, &recover.new_key)
            }
            _ => Ok(()),
        }
    }

    fn replace(&mut self, index: u64, account: AccountId, new_key: &[u8]) -> CheckResult {
        let new_key = new_key.try_into().unwrap_or([0; 32]);
        ensure(NAME, !self.revoked.contains(&new_key), || {
            format!("at entry {index}, a revoked key was assigned to account {account}")
        })?;
        // A repeated account recovery does not change the account's key.
        if let Some(old) = self.present.insert(account, new_key).filter(|old| *old != new_key) {
            self.revoked.insert(old);
        }
        Ok(())
    }
}
