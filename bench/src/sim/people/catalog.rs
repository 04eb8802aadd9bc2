//! Generates commands that publish, buy and withdraw listings of the catalog.

use super::{BUYERS, SimulatedUsers};
use crate::sim::{bootstrap, client::Request};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::State;

impl SimulatedUsers {
    pub(super) fn trading_listings(&mut self, state: &State) -> Request {
        let (signer, number) = (bootstrap::key("buyer", self.rng.below(BUYERS)), self.rng.below(2));
        let name = format!("data-{number}");
        let command = match state.catalog_entries().nth(number as usize) {
            Some(_) if self.rng.one_in(3) => Kind::WithdrawListing(v1::WithdrawListing { name }),
            Some(row) => Kind::BuyListing(v1::BuyListing { listing: row.id.0.into() }),
            None => Kind::PublishListing(Box::new(v1::PublishListing {
                name,
                kind: "data".to_owned(),
                licence: "MIT".to_owned(),
                price: self.amount(),
                manifest: vec![1; 32],
                vault: vec![number as u8; 16],
                ..Default::default()
            })),
        };
        Self::plain(signer, vec![command], state.now_ms())
    }
}
