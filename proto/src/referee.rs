//! The conversation between a coordinator or an auditor and its referee, which is a child process.
//!
//! Each message is one line of text. The parent first sends a `Dispute` in hexadecimal, whose last
//! round is the one to judge. The child then asks for artifacts, and the parent answers each request
//! with a path in hexadecimal, or with an empty line if no such artifact can be read. The child's last
//! message is its finding.

use crate::v1::DisputeFinding;
use matrixai_protocol::Hash;
use prost::Message as _;
use std::fmt;

/// The hidden subcommand that makes the executable a referee.
pub const REFEREE_SUBCOMMAND: &str = "judge-dispute";
/// The exit status of a referee that has failed through its host's fault, such as a damaged file.
pub const HOST_FAILURE_STATUS: u8 = 75;
/// The maximum length of a finding's text that the ledger accepts, in bytes.
pub const FINDING_TEXT_BYTES_MAX: usize = 200;

/// The party in whose name an artifact is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provenance {
    /// The ledger names the artifact as a party's evidence or result.
    Party,
    /// The job's owner names it, so it must be readable in the job's name.
    Job,
    /// The seller of one of the job's listings names it.
    Listing,
}

/// A message from the referee.
#[derive(Debug, Clone, PartialEq)]
pub enum RefereeMessage {
    /// The referee needs an artifact.
    Needs(Provenance, Hash),
    /// The referee has finished.
    Finding(DisputeFinding),
}

const PROVENANCES: [(Provenance, &str); 3] =
    [(Provenance::Party, "party"), (Provenance::Job, "job"), (Provenance::Listing, "listing")];

impl RefereeMessage {
    /// Parses a line without its ending.
    pub fn parse(line: &str) -> Option<Self> {
        let (word, digits) = line.split_once(' ')?;
        let bytes = hex::decode(digits).ok()?;
        match PROVENANCES.iter().find(|(_, name)| *name == word) {
            Some((provenance, _)) => Some(Self::Needs(*provenance, bytes.try_into().ok()?)),
            None if word == "finding" => DisputeFinding::decode(&bytes[..]).ok().map(Self::Finding),
            None => None,
        }
    }
}

impl fmt::Display for RefereeMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Needs(provenance, hash) => {
                write!(f, "{} {}", PROVENANCES[*provenance as usize].1, hex::encode(hash))
            }
            Self::Finding(finding) => write!(f, "finding {}", hex::encode(finding.encode_to_vec())),
        }
    }
}

impl DisputeFinding {
    /// Returns the finding that the defender, the challenger, both or neither are wrong.
    pub fn decided([defender, challenger]: [bool; 2], text: &str) -> Self {
        let (kind, text) = ("decided".to_owned(), text.to_owned());
        Self { kind, defender, challenger, text, ..Self::default() }
    }

    /// Returns the finding that the evidence of the marked parties is not stored.
    pub fn missing(against: [bool; 2]) -> Self {
        Self { kind: "missing".to_owned(), ..Self::decided(against, "The evidence is not stored.") }
    }

    /// Returns the finding that the referee cannot decide.
    pub fn undecided(text: &str) -> Self {
        Self { kind: "undecided".to_owned(), text: text.to_owned(), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_their_text_form_and_damaged_lines_are_refused() {
        let requests =
            PROVENANCES.map(|(provenance, _)| RefereeMessage::Needs(provenance, [0xa7; 32]));
        let finding = RefereeMessage::Finding(DisputeFinding::decided([true, false], "A reason."));
        for message in requests.into_iter().chain([finding]) {
            let line = message.to_string();
            assert_eq!(RefereeMessage::parse(&line), Some(message.clone()));
            for end in 0..line.len() {
                assert_ne!(RefereeMessage::parse(&line[..end]), Some(message.clone()));
            }
        }
        assert_eq!(RefereeMessage::parse("finding é"), None);
    }
}
