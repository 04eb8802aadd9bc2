//! The commands that an unregistered key may send, and what limits them. Ingress validation uses
//! this to keep out of the log any such command that would be refused. Applying the log repeats the
//! same checks with the same functions.

use crate::{
    accounts::{self, keys},
    command::Command,
    ids::Key,
    outcome::Refusal,
    state::State,
};

/// The mechanism that limits how often an unregistered key's request can be made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestBound {
    /// The state limits the request, through the money that it needs or an account's own limit.
    State,
    /// The state does not limit the request, so the caller must rate-limit it.
    Nothing,
}

impl State {
    /// Returns whether a key belongs or belonged to an account, a machine or a node.
    pub fn knows_key(&self, key: &Key) -> bool {
        self.accounts.keys().contains(key)
    }

    /// Checks that an unregistered key may sign this command as the first of an envelope.
    ///
    /// # Errors
    /// Refuses with `unknown_signer` unless the command opens or recovers an account, and otherwise
    /// with that command's own refusal.
    pub fn check_unknown_signer(
        &self,
        key: &Key,
        command: &Command,
    ) -> Result<RequestBound, Refusal> {
        if let Command::CreateAccount(cmd) = command {
            let funded = accounts::check_can_open(self, key, cmd)?;
            return Ok(if funded { RequestBound::State } else { RequestBound::Nothing });
        }
        let Command::RecoverAccount(cmd) = command else { return Err(Refusal::UnknownSigner) };
        keys::check_recovery(self, key, cmd).map(|recovery| match recovery {
            keys::Recovery::Apply => RequestBound::State,
            keys::Recovery::AlreadyApplied => RequestBound::Nothing,
        })
    }
}
