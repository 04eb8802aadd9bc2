//! The query that a job's verifiers must match. A verifier reads the job's data, so the query with
//! which the user restricts the job's machines also restricts its verifiers by default.

use crate::encryption::ModelEncryption;
use crate::{Client, Error, Notice, Result};
use serde::{Deserialize, Serialize};

/// The first rules version in which the ledger applies a job's verifier query.
const VERIFIER_RULES_VERSION: u32 = 6;

/// The user's conditions for a job's verifiers. They never include a condition that the client has
/// generated, such as a machine's id or a minimum speed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifierQuery {
    #[serde(rename = "where")]
    placement: Option<String>,
    verifiers: Option<String>,
    /// Whether both queries include the condition of `--trust`.
    #[serde(skip)]
    is_trusted: bool,
}

impl VerifierQuery {
    /// Combines the values of `--where` and `--verifiers`. A blank value counts as absent, so that
    /// an unset variable in a script cannot admit every machine.
    pub fn new(placement: Option<&str>, verifiers: Option<&str>) -> Self {
        let given = |text: Option<&str>| text.filter(|of| !of.trim().is_empty()).map(str::to_owned);
        Self { placement: given(placement), verifiers: given(verifiers), is_trusted: false }
    }

    /// Restricts both queries to the trusted owners of an encrypted job. Doing so twice changes nothing.
    #[must_use]
    pub fn among_trusted(&self, encryption: &ModelEncryption) -> Self {
        let restricted = |query: &str| encryption.restricted(query);
        Self {
            placement: Some(restricted(self.placement().unwrap_or_default())),
            verifiers: self.explicit().map(restricted),
            is_trusted: true,
        }
    }

    /// Returns the query that verifiers must match. It is empty if the user gave neither option.
    pub fn text(&self) -> &str {
        self.explicit().or(self.placement()).unwrap_or_default()
    }

    /// Returns the value of `--where`.
    pub fn placement(&self) -> Option<&str> {
        self.placement.as_deref()
    }

    /// Returns the value of `--verifiers`.
    pub fn explicit(&self) -> Option<&str> {
        self.verifiers.as_deref()
    }

    /// Returns whether the query may exclude a machine.
    pub fn is_restricted(&self) -> bool {
        !matches!(self.text().trim(), "" | "true")
    }

    /// Returns the refusal of a job for which this query leaves no verifier. It has the name
    /// `no_machines`.
    pub fn refusal(&self) -> Error {
        if self.is_trusted {
            return Error::refused("no machine could verify this job, because verifiers read its data, and no available machine of a second trusted owner matches its queries").with_hint(": --trust must name two owners other than you, each with a machine on offer").named("no_machines");
        }
        let (option, remedy) = match self.verifiers {
            Some(_) => ("--verifiers", "admit a machine of another owner with `--verifiers QUERY`"),
            None => ("--where", "name the machines that may verify it with `--verifiers QUERY`"),
        };
        Error::refused(format!(
            "no machine could verify this job, because verifiers read its data and must match \
             {option}, and no available machine of another owner has `{}`",
            self.text()
        ))
        .with_hint(format!(": {remedy}, or allow any with `--verifiers true`"))
        .named("no_machines")
    }

    /// Sends [`Notice::VerifiersUnrestricted`] if the cluster would ignore this query.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn warn_if_ignored(&self, client: &Client) -> Result<()> {
        if self.is_restricted() && client.policy().await?.rules_version < VERIFIER_RULES_VERSION {
            client.observer().notice(Notice::VerifiersUnrestricted);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_placement_query_binds_verifiers_unless_they_have_their_own() {
        for (placement, verifiers, text, is_restricted) in [
            (None, None, "", false),
            (Some("cores > 1"), None, "cores > 1", true),
            (Some("cores > 1"), Some(" "), "cores > 1", true),
            (Some("cores > 1"), Some("true"), "true", false),
            (None, Some("cores > 2"), "cores > 2", true),
        ] {
            let query = VerifierQuery::new(placement, verifiers);
            assert_eq!((query.text(), query.is_restricted()), (text, is_restricted));
            assert!(query.refusal().message_with_hint().contains("`--verifiers QUERY`"));
        }
    }
}
