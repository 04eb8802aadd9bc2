//! Arguments of the `pool` subcommands.

use clap::{ArgGroup, Subcommand};
use matrixai_client::duration::seconds;
use matrixai_protocol::money;

#[derive(Debug, Subcommand)]
pub(crate) enum PoolCommand {
    /// Create a pool that you operate.
    ///
    /// The pool and its name are permanent, and your account can never join another pool.
    Create {
        /// Name of the pool: up to 32 lowercase letters, digits and hyphens, starting with a letter.
        name: String,
        /// Price of each machine, in MAI per hour, e.g. 0.5.
        #[arg(long)]
        price: String,
        /// Your share of the machines' income, in percent, from 0 to 50.
        #[arg(long, value_name = "PERCENT", default_value = "0", value_parser = basis_points)]
        fee: u32,
        /// Query that a machine must match to join, e.g. 'speed.fgemm > 40e9'. By default any
        /// machine may join.
        #[arg(long, value_name = "QUERY")]
        admit: Option<String>,
        /// Longest rental that an order may request, e.g. 12h or 7d.
        #[arg(long = "max", value_name = "TIME", default_value = "1d", value_parser = seconds)]
        max_s: u64,
    },
    /// Change the price, fee or admission query of your pool.
    ///
    /// Running rentals and jobs keep their price and fee. The new terms must be within every
    /// member's limits, which `pool show` lists.
    #[command(group(ArgGroup::new("new").required(true).multiple(true)))]
    Update {
        /// Name of the pool.
        name: String,
        /// New price of each machine, in MAI per hour.
        #[arg(long, group = "new")]
        price: Option<String>,
        /// New fee, in percent, from 0 to 50.
        #[arg(long, group = "new", value_name = "PERCENT", value_parser = basis_points)]
        fee: Option<u32>,
        /// New query for machines that join later. 'false' admits none.
        #[arg(long, group = "new", value_name = "QUERY")]
        admit: Option<String>,
    },
    /// Add one of your machines to a pool, or change its limits.
    ///
    /// The pool's offer replaces the machine's own offers. In verification, all of your machines
    /// count as the pool's until a day after the last one has left.
    Join {
        /// Name of the pool.
        name: String,
        machine: String,
        /// Lowest price that the operator may set, in MAI per hour; by default the current price.
        #[arg(long, value_name = "PRICE")]
        min_price: Option<String>,
        /// Highest fee that the operator may set, in percent; by default the current fee.
        #[arg(long, value_name = "PERCENT", value_parser = basis_points)]
        max_fee: Option<u32>,
    },
    /// Remove a machine from its pool, as its owner or as the pool's operator.
    ///
    /// A running rental continues on the terms with which it began.
    Leave { machine: String },
    /// List the pools with their prices, capacities and reliabilities.
    List,
    /// Show a pool's terms, and each member's limits and income.
    Show {
        /// Name of the pool.
        name: String,
    },
}

/// Parses a percentage such as `2.5` or `2.5%` into basis points, without rounding.
fn basis_points(text: &str) -> Result<u32, String> {
    const UNITS_PER_BP: u128 = money::UNIT / 100;
    money::parse(text.strip_suffix('%').unwrap_or(text))
        .filter(|units| units.is_multiple_of(UNITS_PER_BP))
        .and_then(|units| u32::try_from(units / UNITS_PER_BP).ok())
        .ok_or_else(|| "expected a percentage from 0 to 50 with at most two decimals".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_are_never_rounded() {
        let parsed = ["0", "0.01", "2.5%", "50"].map(basis_points);
        assert_eq!(parsed, [Ok(0), Ok(1), Ok(250), Ok(5_000)]);
        for text in ["0.005", "-1", "five", "99999999999"] {
            assert!(basis_points(text).is_err(), "{text}");
        }
    }
}
