//! The roles of an account's keys. The ledger enforces them, and the pages use them only to replace the buttons
//! that it would refuse with an explanation.

use crate::{components::note, html::Html};
use matrixai_proto::v1;

/// The rights of a key in its account. Each role includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Read,
    Submit,
    Admin,
    /// The account's own key.
    Owner,
}

impl Role {
    /// Returns the role of a member, or that of the account's own key if there is no member.
    pub(crate) fn of(member: Option<&v1::Member>) -> Self {
        match member.map(name) {
            None => Self::Owner,
            Some("admin") => Self::Admin,
            Some("submit") => Self::Submit,
            Some(_) => Self::Read,
        }
    }

    /// Renders the note that this role is needed for `purpose`, which is a verb phrase.
    pub(crate) fn needed_to(self, purpose: &str) -> Html {
        let holder = match self {
            Self::Read => "a member of the account",
            Self::Submit => "a member with the role submit or admin",
            Self::Admin => "a member with the role admin",
            Self::Owner => "the account's own key",
        };
        note(&format!("Only {holder} can {purpose}."))
    }
}

/// Returns the name of a member's role.
pub(crate) fn name(member: &v1::Member) -> &str {
    member.terms.as_ref().map_or("", |terms| &terms.role)
}

/// Returns whether a key of a job's account may stop the job. `member` is `None` for the account's own key.
pub(crate) fn manages(member: Option<&v1::Member>, job: &v1::Job) -> bool {
    match Role::of(member) {
        Role::Read => false,
        Role::Submit => member.is_some_and(|member| member.name == job.member),
        Role::Admin | Role::Owner => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_submitter_manages_only_its_own_jobs() {
        let jobs = ["ann", "bob", ""].map(|of| v1::Job { member: of.into(), ..Default::default() });
        let managed_by = |role: &str| {
            let terms = Some(v1::MemberTerms { role: role.into(), ..Default::default() });
            let ann = v1::Member { name: "ann".into(), terms, ..Default::default() };
            jobs.each_ref().map(|job| manages(Some(&ann), job))
        };
        assert_eq!(managed_by("read"), [false; 3]);
        assert_eq!(managed_by("submit"), [true, false, false]);
        assert_eq!(managed_by("admin"), [true; 3]);
        assert_eq!(managed_by("a later release's role"), [false; 3]);
        assert!(jobs.iter().all(|job| manages(None, job)));
    }
}
