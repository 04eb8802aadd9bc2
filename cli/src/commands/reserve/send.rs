//! `reserve send`, which runs a transaction sender.

use super::wallet::Payer;
use crate::{args::SendArgs, commands::CliContext, output, stdin};
use matrixai_chain::Units;
use matrixai_client::{Error, Result, money::parse_mai};
use matrixai_platform::signals::{Hangup, StopSignals};
use matrixai_sender::{Service, Settings, SpendingLimits};
use matrixai_views::{chain_name, evm_address};
use serde_json::json;
use std::{sync::Arc, time::Duration};

pub(super) async fn run(context: &CliContext, args: SendArgs) -> Result<()> {
    if args.exit_with_parent {
        stdin::exit_when_stdin_closes();
    }
    let Payer { node, key } = Payer::open(&args.payer)?;
    let ether_price = args.ether_price.as_deref().map(parse_mai).transpose()?;
    let client = context.client().await?;
    let backing = client.require_backing().await?;
    let in_tokens = |price| {
        let tokens = Units::of(&backing).and_then(|units| units.to_tokens(price));
        tokens.filter(|tokens| *tokens > 0).ok_or_else(|| {
            Error::usage("--ether-price must be above 0, with no more decimals than the token")
        })
    };
    let limits = SpendingLimits {
        gas_price_wei_max: args.gas_price_wei_max,
        ether_price_tokens: ether_price.map(in_tokens).transpose()?,
        replace_after_s: args.replace_after_s,
    };
    let (sender, contract) = (key.address().to_string(), evm_address(&backing.contract));
    let chain = chain_name(backing.chain_id);
    let poll_interval = Duration::from_millis(args.poll_interval_ms);
    let settings = Settings { node, key, limits, poll_interval, listen: args.listen };
    let log = Arc::new(|text: &str| output::note(&output::one_line(text)));
    let service = Service::start(client, backing, settings, log).await?;
    // The signals are caught before the first line is printed, so that a script may send them at once.
    let mut signals =
        StopSignals::listen(Hangup::Leave).map_err(|error| Error::local("catch signals", error))?;
    let address = service.address.map(|address| address.to_string());
    let value = json!({ "sender": sender, "contract": contract, "address": address });
    output::show(context.format, &value, || {
        let served = address.map(|at| format!("\nIt serves /health and /metrics at {at}."));
        format!(
            "The sender {sender} works for the reserve contract {contract} on {chain}.{}",
            served.unwrap_or_default()
        )
    });
    let stop = async {
        signals.recv().await;
    };
    service.run(stop).await
}
