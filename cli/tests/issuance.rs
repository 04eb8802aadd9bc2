//! An administrator issues and redeems money on a real cluster.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, person::Person};

#[test]
fn a_redemption_beyond_the_total_issued_is_refused_with_the_redeemable_amount() {
    // The genesis names the issuer, so its key must exist before the cluster does.
    let folder = tempfile::tempdir().unwrap();
    let key_file = format!("--key={}", folder.path().join("issuer.key").display());
    let created = Person::newcomer(folder.path(), "issuer").json("account key", &key_file);
    let flags = ["--issuer", created["key"].as_str().unwrap(), "--issue-max", "1000"];
    let cluster = Cluster::builder().flags(&flags).start();
    let admin = |action, amount, reference| {
        cluster.attempt(&["admin", action, amount, "--reference", reference, "--key=operator.key"])
    };
    admin("issue", "100", "invoice-1").unwrap();
    cluster.run(&["faucet", "60", &key_file]);

    let (code, message) = admin("redeem", "160", "payout-1").unwrap_err();
    let expected = "refused (redeem_cap): the total redeemed would exceed the total issued: at \
                    most 100 MAI can be redeemed now";
    assert!(code == 1 && message.contains(expected), "{code}: {message}");

    admin("redeem", "100", "payout-1").unwrap();
    assert_eq!(cluster.run(&["cluster", "economy"])["redeemed"], "100");
    cluster.assert_conserved();
}
