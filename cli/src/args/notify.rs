//! Arguments of the `notify` subcommands.

use clap::{ArgGroup, Subcommand};
use matrixai_portal::api::Topic;

#[derive(Debug, Subcommand)]
pub(crate) enum NotifyCommand {
    /// Send notifications to a webhook or an e-mail address.
    ///
    /// A member with the role submit is notified of its own work, and any other key of the whole
    /// account's. A webhook's signing secret is printed only once.
    #[command(group(ArgGroup::new("receiver").required(true).args(["webhook", "email"])))]
    Add {
        /// URL that receives signed POST requests in the format of Standard Webhooks.
        #[arg(long, value_name = "URL")]
        webhook: Option<String>,
        /// E-mail address. It must be confirmed, unless single sign-on has verified it.
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        /// Kinds of notification, separated by commas: jobs, budgets, rentals, machines and
        /// disputes. The default is all of them.
        #[arg(long, value_name = "KINDS", value_delimiter = ',', value_parser = topic)]
        on: Vec<Topic>,
        /// Also warn once a day while the account's balance is below this amount.
        #[arg(long, value_name = "MAI")]
        balance_below: Option<String>,
    },
    /// Confirm an e-mail address with the code that it has received.
    Confirm {
        /// The code from the e-mail.
        code: String,
    },
    /// List subscriptions, with their waiting messages and their last errors.
    List,
    /// Send a test message, and retry waiting messages at once.
    Test {
        /// Id of the subscription, or a unique prefix of at least four digits.
        id: String,
    },
    /// Remove a subscription with its waiting messages.
    Remove {
        /// Id of the subscription, or a unique prefix of at least four digits.
        id: String,
    },
}

fn topic(text: &str) -> Result<Topic, String> {
    let known = Topic::ALL.into_iter().find(|topic| topic.as_str() == text);
    known.ok_or_else(|| format!("the kinds are {}", Topic::ALL.map(Topic::as_str).join(", ")))
}
