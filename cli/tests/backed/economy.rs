//! The budgets and the daily rewards of a backed network.

use super::{failure, mai, network::Backed};
use crate::harness::minor;
use serde_json::json;

/// Runs after a paid job, and costs the buyer 2 MAI.
pub(super) fn rewards_are_funded_and_set_explicitly(backed: &Backed) {
    let economy = || backed.cluster.run(&["cluster", "economy"]);
    let (before, balance) = (economy(), backed.balance("buyer.key"));
    assert_eq!(before["daily_rewards"], json!({ "subsidy": "0", "campaigns": "0", "blocks": "0" }));
    assert!(minor(&before["treasury"]) > 0, "the treasury has not kept the fine-tune's fee");

    backed.run("buyer.key", "account fund subsidy 2 --yes");
    backed.cluster.decide(&["admin", "rewards", "--subsidy", "0.5", "--campaigns", "3"]);
    backed.cluster.decide(&["admin", "rewards", "--campaigns", "0"]);
    let after = economy();
    assert_eq!(
        after["daily_rewards"],
        json!({ "subsidy": "0.5", "campaigns": "0", "blocks": "0" })
    );
    assert_eq!((&after["subsidy"], backed.balance("buyer.key")), (&json!("2"), balance - mai("2")));

    let refused = failure(backed, "operator.key", "admin storage-price 1000000");
    assert_eq!(refused["error"]["code"], "storage_price_cap");
}
