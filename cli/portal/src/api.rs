//! The JSON messages of the portal's HTTP API. Ids and keys are in hexadecimal.

use serde::{Deserialize, Serialize};

pub(crate) const START: &str = "/v1/sign-on/start";
pub(crate) const IDENTITY: &str = "/v1/sign-on/identity";
pub(crate) const GRANT: &str = "/v1/sign-on/grant";
/// The path that takes an encoded envelope whose payload is a [`NotifyRequest`].
pub(crate) const NOTIFY: &str = "/v1/notify";
/// The method of that envelope.
pub(crate) const NOTIFY_METHOD: &str = "portal.notify";
/// The only path on a loopback address to which a sign-on returns.
pub const LOOPBACK_PATH: &str = "/matrixai-sign-on";
/// The query parameter in which a return URL receives the sign-on's code.
pub const CODE_PARAMETER: &str = "sign_on_code";
/// The time within which a sign-on must finish, in ms.
pub const SIGN_ON_MS_MAX: u64 = 600_000;

/// The body of every response with an error status.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ErrorBody {
    pub(crate) error: String,
    pub(crate) message: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StartRequest {
    /// The URL that receives the code. Without one, the portal shows the code to the person.
    pub(crate) return_url: Option<String>,
}

/// A sign-on that has been started.
#[derive(Debug, Serialize, Deserialize)]
pub struct Started {
    /// The secret that only the program that has started the sign-on knows.
    pub id: String,
    /// The URL that the person opens in a browser.
    pub url: String,
}

/// Shows that the caller has started a sign-on, and has heard from the browser that finished it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SignOnProof {
    pub id: String,
    pub code: String,
}

/// The person who has signed on.
#[derive(Debug, Serialize, Deserialize)]
pub struct SignedOnPerson {
    pub cluster_id: String,
    pub name: String,
    /// The person's teams, of which there is at least one.
    pub teams: Vec<TeamChoice>,
    /// The teams to which the person cannot sign on, although a group matches.
    #[serde(default)]
    pub refused_teams: Vec<RefusedTeam>,
}

/// A team that refuses a person, with the name and the text of the refusal.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RefusedTeam {
    pub team: String,
    pub error: String,
    pub message: String,
}

impl RefusedTeam {
    /// Returns the refusal as an error.
    pub fn to_error(&self) -> matrixai_client::Error {
        matrixai_client::Error::refused(self.message.clone()).named(self.error.clone())
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TeamChoice {
    pub team: String,
    pub account: String,
    pub role: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GrantRequest {
    #[serde(flatten)]
    pub proof: SignOnProof,
    pub team: String,
    pub key: String,
    /// The key's consent to act for the team's account.
    pub possession: String,
}

/// A key that the ledger has accepted.
#[derive(Debug, Serialize, Deserialize)]
pub struct Granted {
    pub team: String,
    pub account: String,
    /// The person's opaque label in the ledger.
    pub member: String,
    pub role: String,
    pub expires_ms: u64,
}

/// A kind of notification that can be subscribed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Topic {
    Jobs,
    Budgets,
    Rentals,
    Machines,
    Disputes,
}

impl Topic {
    pub const ALL: [Self; 5] =
        [Self::Jobs, Self::Budgets, Self::Rentals, Self::Machines, Self::Disputes];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Jobs => "jobs",
            Self::Budgets => "budgets",
            Self::Rentals => "rentals",
            Self::Machines => "machines",
            Self::Disputes => "disputes",
        }
    }
}

/// The receiver of a subscription's notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Target {
    Webhook(String),
    Email(String),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum NotifyRequest {
    /// Subscribes to some topics, or to all that the signer's role allows if the list is empty.
    /// `balance_below` is in minor units.
    Add {
        target: Target,
        topics: Vec<Topic>,
        balance_below: Option<String>,
    },
    List,
    Remove {
        id: String,
    },
    Test {
        id: String,
    },
    Confirm {
        code: String,
    },
}

/// The subscriptions that a request has listed, added or changed.
#[derive(Debug, Serialize, Deserialize)]
pub struct NotifyReply {
    pub subscriptions: Vec<SubscriptionView>,
    /// The signing secret of a new webhook, which is never shown again.
    pub secret: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SubscriptionView {
    pub id: String,
    /// The member that has subscribed, which is empty for the account's own key.
    pub member: String,
    /// The receiver, whose URL or address is empty unless the caller has subscribed it.
    pub target: Target,
    pub topics: Vec<Topic>,
    /// The threshold of the account's balance, in decimal MAI.
    pub balance_below: Option<String>,
    pub confirmed: bool,
    /// The numbers of messages that wait, that were delivered, and that were given up.
    pub pending: u64,
    pub delivered: u64,
    pub dropped: u64,
    /// The reason why the last attempt has failed, unless it has succeeded.
    pub last_error: Option<String>,
}
