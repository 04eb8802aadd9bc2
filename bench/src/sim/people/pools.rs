//! Generates commands for a computing pool. Only two owners take part, so that the cluster keeps
//! enough independent parties for verification.

use super::SimulatedUsers;
use crate::sim::{bootstrap, client::Request, verified::POOL_MACHINES};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{State, money::MAI};

pub(super) const NAME: &str = "simulated";

impl SimulatedUsers {
    pub(super) fn pooling(&mut self, state: &State) -> Request {
        let number = self.rng.below(POOL_MACHINES.min(self.machines));
        let (operator, owner) = (bootstrap::key("buyer", 0), bootstrap::key("owner", number));
        let (name, machine) = (NAME.to_owned(), self.machine(number).0.to_vec());
        let price_per_hour = (u128::from(self.rng.between(1, 4)) * MAI / 2).to_string();
        let fee_bp = self.rng.below(5_500) as u32;
        let choice = if state.pool(NAME).is_some() { self.rng.below(8) } else { 0 };
        let (signer, command) = match choice {
            0 => {
                // Verified jobs need the pool to have members from the start.
                let admission = if self.has_customers { "" } else { "defined(speed.fgemm)" };
                let (admission, duration_max_s) = (admission.to_owned(), 86_400);
                let pool =
                    v1::CreatePool { name, price_per_hour, fee_bp, admission, duration_max_s };
                (operator, Kind::CreatePool(pool))
            }
            1 | 2 => {
                let update =
                    v1::UpdatePool { name, price_per_hour, fee_bp: Some(fee_bp), admission: None };
                (operator, Kind::UpdatePool(update))
            }
            3 => (*self.rng.pick(&[operator, owner]), Kind::LeavePool(v1::LeavePool { machine })),
            _ => {
                let (price_min, fee_max_bp) = ((MAI / 2).to_string(), 2_500 + fee_bp);
                (owner, Kind::JoinPool(v1::JoinPool { name, machine, price_min, fee_max_bp }))
            }
        };
        Self::plain(signer, vec![command], state.now_ms())
    }
}
