//! Scenario syntax for the catalog. A listing is named with `as`, or as `OWNER/NAME`.
//!
//! ```text
//! alice: publish name=a kind=data price=1MAI      # is sold for download
//! alice: publish hosts=m1,m2 applications=x,y     # is sold by use; `where` gives any other query
//! bob: buy listing=alice/a
//! alice: unlist name=a
//! bob: array model=inference vault=v bundle=b listings=x tokens=1000
//! bob: allow job=j meter=first tokens=100         # raises a serving job's allowance
//! bob: allow job=j tokens=100 delivered=40        # also states the tokens that have arrived
//! m1: blocks job=j tokens=10
//! see listing x bob=none m1=host alice=any        # who can read the contents, and in whose name
//! ```

use super::{Args, World, arrays::vault, key, named_hash};
use matrixai_proto::{
    catalog::listing_id,
    v1::{self, command::Kind},
};
use matrixai_state::{
    custody::{AccessScope, Contents},
    ids::{JobId, ListingId},
};

/// Builds a command about listings, or returns `None` if `verb` is not one.
pub(super) fn command(world: &World, verb: &str, args: &Args<'_>) -> Option<Kind> {
    let name = args.get("name").unwrap_or("a").to_owned();
    Some(match verb {
        "publish" => {
            let hosts = args.get("hosts").map(|all| {
                let ids: Vec<_> = all.split(',').map(|of| world.machine(of).to_string()).collect();
                format!("machine in {ids:?}")
            });
            let hosts = hosts.or(args.get("where").map(str::to_owned));
            Kind::PublishListing(Box::new(v1::PublishListing {
                kind: args.get("kind").unwrap_or("data").to_owned(),
                by_use: hosts.is_some(),
                description: "d".repeat(args.number("description_bytes", 1) as usize),
                licence: args.get("licence").unwrap_or("MIT").replace("ESC", "\x1b"),
                price: args.money("price", "1MAI"),
                manifest: named_hash(&name).into(),
                bytes: 1,
                vault: vault(&name),
                hosts: hosts.unwrap_or_default(),
                applications: args
                    .get("applications")
                    .map(|all| ids(world, all))
                    .unwrap_or_default(),
                training: args
                    .get("training")
                    .map(|job| world.named(job).into())
                    .unwrap_or_default(),
                allows_training: args.number("trainable", 0) == 1,
                name,
            }))
        }
        "allow" => Kind::ReserveTokens(v1::ReserveTokens {
            job: world.named(args.required("job")).into(),
            meter: vault(args.get("meter").unwrap_or("first")),
            allowance: args.number("tokens", 0),
            delivered: args.get("delivered").map(|tokens| tokens.parse().unwrap()),
        }),
        "unlist" => Kind::WithdrawListing(v1::WithdrawListing { name }),
        "buy" => {
            Kind::BuyListing(v1::BuyListing { listing: id(world, args.required("listing")).into() })
        }
        _ => return None,
    })
}

pub(super) fn used(world: &World, args: &Args<'_>) -> Option<v1::ListingUse> {
    Some(v1::ListingUse {
        listings: ids(world, args.get("listings")?),
        tokens_max: args.number("tokens", 0),
    })
}

/// Returns `any` if a signer can read a listing without naming it, `host` if it can do so only in
/// the listing's name, and otherwise `none`.
pub(super) fn access(world: &World, name: &str, who: &str) -> String {
    let state = &world.state;
    let row = state.catalog_entry(ListingId(id(world, name))).unwrap();
    let scope = AccessScope { owner: row.owner, vault: row.terms.vault, contents: Contents::Given };
    let reads = |job| state.readable_for(state.key_role(&key(who)).unwrap(), job)(&scope);
    match (state.newest_job_ids().map(Some).chain([None]).any(reads), reads(Some(JobId(row.id.0))))
    {
        (true, _) => "any",
        (false, true) => "host",
        (false, false) => "none",
    }
    .to_owned()
}

fn id(world: &World, name: &str) -> [u8; 20] {
    name.split_once('/').map_or_else(
        || world.named(name),
        |(owner, name)| listing_id(&world.account(owner).0, name),
    )
}

fn ids(world: &World, names: &str) -> Vec<Vec<u8>> {
    names.split(',').map(|name| id(world, name).into()).collect()
}
