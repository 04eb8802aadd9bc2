//! `reserve deploy`, which creates a reserve contract for coordinators that wait for a cluster.

use super::wallet::Payer;
use crate::{args::DeployArgs, commands::CliContext, confirm, output};
use matrixai_chain::{Address, BlockTag, Parameters, Signers, Units};
use matrixai_client::{
    Error, Result,
    duration::format_exact,
    money::{mai, parse_mai},
    rpc::{channel, refused},
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use matrixai_protocol::{
    quorum::voters_min,
    reserve::{DELAY_S_MAX, threshold},
};
use matrixai_sender::chain_error;
use matrixai_views::chain_name;
use serde_json::json;

/// The contract's limits on its signers and its guardians.
const KEYS_MAX: usize = 15;

pub(super) async fn run(context: &CliContext, args: &DeployArgs) -> Result<()> {
    let (payer, token) = (Payer::open(&args.payer)?, args.token);
    let mut signers = Vec::new();
    for address in &context.cluster {
        signers.push(signer_of(context, address).await?);
    }
    let chain_id = payer.node.chain_id().map_err(chain_error)?;
    let chain = chain_name(chain_id);
    if payer.node.code(token, BlockTag::Latest).map_err(chain_error)?.is_empty() {
        return Err(Error::usage(format!("--token {token} is not a contract on {chain}")));
    }
    let not_a_token = |error| chain_error(error).context(format_args!("--token {token}"));
    let decimals = payer.node.token_decimals(token).map_err(not_a_token)?;
    let symbol = output::one_line(&payer.node.token_symbol(token).map_err(not_a_token)?);
    let units = Units::new(decimals).ok_or_else(|| {
        Error::usage(format!("{symbol} has {decimals} decimals: choose a token with at most 9"))
    })?;
    let parameters = parameters(args, signers, units)?;

    let Parameters { signers, guardians, delay_s, .. } = &parameters;
    let [daily_cap, sweep_fee, sweep_min, withdrawal_fee] = [
        parameters.daily_cap_tokens,
        parameters.sweep_fee_tokens,
        parameters.sweep_min_tokens,
        parameters.withdrawal_fee_tokens,
    ]
    .map(|tokens| mai(units.to_minor(tokens)));
    let names = |keys: &Signers| Vec::from_iter(keys.addresses.iter().map(Address::to_string));
    let list = |keys: &Signers| format!("{} of\n  {}", keys.threshold, names(keys).join("\n  "));
    let consequences = format!(
        "The reserve contract is unaudited, and only its signers can be changed later.\n\
         token: {symbol} ({token}) on {chain}\nsigners: {}\nguardians: {}\n\
         delay: {}\ndaily cap: {daily_cap} MAI\n\
         sweeps: at least {sweep_min} MAI, for a fee of {sweep_fee}\n\
         withdrawal fee: {withdrawal_fee} MAI",
        list(signers),
        list(guardians),
        format_exact(*delay_s),
    );
    confirm::announce(&consequences, args.yes)?;
    let receipt = payer.transact(None, parameters.deployment_data())?;
    let missing = || Error::refused("the chain node's receipt does not name the new contract");
    let contract = receipt.contract.ok_or_else(missing)?;
    let value = json!({
        "contract": contract.to_string(), "chain_id": chain_id, "first_block": receipt.block,
        "token": token.to_string(), "symbol": symbol, "gas_used": receipt.gas_used,
        "signers": names(signers), "threshold": signers.threshold,
        "guardians": names(guardians), "guardian_threshold": guardians.threshold,
        "delay_s": delay_s, "daily_cap": daily_cap, "sweep_fee": sweep_fee,
        "sweep_min": sweep_min, "withdrawal_fee": withdrawal_fee,
    });
    output::show(context.format, &value, || {
        format!(
            "The reserve contract is {contract}.\nFound the network by adding `--tolerate {} \
             --reserve {contract} --chain-url URL` to `matrixai cluster init`.",
            args.tolerate
        )
    });
    Ok(())
}

/// Returns the address with which a waiting coordinator signs for the contract.
async fn signer_of(context: &CliContext, address: &str) -> Result<Address> {
    let mut cluster = ClusterClient::new(channel(&context.dialer, address)?);
    let status = cluster.get_status(v1::GetStatusRequest {}).await;
    let founding =
        status.map_err(|status| refused(&status).context(address))?.into_inner().founding;
    let founding = founding.ok_or_else(|| {
        Error::refused(format!(
            "{address} does not wait for a new cluster, and an existing network cannot become backed"
        ))
    })?;
    Address::from_slice(&founding.reserve_signer).ok_or_else(|| {
        Error::refused(format!("{address} runs a release without backed networks"))
            .named("cluster_too_old")
    })
}

/// Applies the contract's own checks, so that an error can name the option.
fn parameters(args: &DeployArgs, signers: Vec<Address>, units: Units) -> Result<Parameters> {
    let tokens = |option: &str, text: &str| {
        units.to_tokens(parse_mai(text).map_err(|error| error.context(option))?).ok_or_else(|| {
            let unit = mai(units.minor_per_token_unit());
            Error::usage(format!("{option} must be a multiple of {unit}, and less than 2^64 of it"))
        })
    };
    let sorted = |mut addresses: Vec<Address>, threshold| {
        addresses.sort();
        Signers { addresses, threshold }
    };
    let majority = args.guardians.len() as u32 / 2 + 1;
    let parameters = Parameters {
        token: args.token,
        signers: sorted(signers, threshold(args.tolerate)),
        guardians: sorted(args.guardians.clone(), args.guardian_threshold.unwrap_or(majority)),
        delay_s: args.delay_s,
        daily_cap_tokens: tokens("--daily-cap", &args.daily_cap)?,
        sweep_fee_tokens: tokens("--sweep-fee", &args.sweep_fee)?,
        sweep_min_tokens: tokens("--sweep-min", &args.sweep_min)?,
        withdrawal_fee_tokens: tokens("--withdrawal-fee", &args.withdrawal_fee)?,
    };
    let (signers, guardians) = (&parameters.signers.addresses, &parameters.guardians.addresses);
    let are_distinct = |keys: &[Address]| keys.is_sorted_by(|a, b| a < b);
    let needed = voters_min(args.tolerate);
    let too_few = format!(
        "--tolerate {} needs {needed} to {KEYS_MAX} coordinators: name all of them with --cluster",
        args.tolerate
    );
    let checks = [
        ((needed..=KEYS_MAX).contains(&signers.len()), too_few.as_str()),
        (are_distinct(signers), "--cluster names one coordinator twice"),
        (guardians.len() <= KEYS_MAX, "--guardian may be given at most 15 times"),
        (are_distinct(guardians), "--guardian names one address twice"),
        (!guardians.contains(&Address::ZERO), "--guardian must not be the zero address"),
        (
            guardians.iter().all(|guardian| !signers.contains(guardian)),
            "--guardian must not be a coordinator's address: create an offline wallet instead",
        ),
        (
            parameters.guardians.threshold as usize <= guardians.len(),
            "--guardian-threshold exceeds the number of guardians",
        ),
        (args.delay_s <= DELAY_S_MAX, "--delay must be at most 365d"),
        (
            parameters.sweep_fee_tokens < parameters.sweep_min_tokens,
            "--sweep-min must exceed --sweep-fee",
        ),
        (
            (1..parameters.daily_cap_tokens).contains(&parameters.withdrawal_fee_tokens),
            "--withdrawal-fee must be above 0 and below --daily-cap",
        ),
    ];
    match checks.into_iter().find(|(holds, _)| !holds) {
        Some((_, reason)) => Err(Error::usage(reason)),
        None => Ok(parameters),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(Debug, clap::Parser)]
    struct DeployOnly {
        #[command(flatten)]
        args: DeployArgs,
    }

    /// `@N` in the options stands for the address whose bytes are all N.
    fn check(signers: &[u8], options: &str) -> Result<Parameters> {
        let line = format!("deploy --chain-url u --wallet w --token @99 --guardian @20 {options}");
        let words = line.split_whitespace().map(|word| match word.strip_prefix('@') {
            Some(byte) => Address([byte.parse().unwrap(); 20]).to_string(),
            None => word.to_owned(),
        });
        let signers = signers.iter().map(|byte| Address([*byte; 20])).collect();
        parameters(&DeployOnly::parse_from(words).args, signers, Units::new(6).unwrap())
    }

    #[test]
    fn the_thresholds_follow_the_tolerance_and_the_number_of_guardians() {
        let made =
            check(&[7, 6, 5, 4, 3, 2, 1], "--tolerate 2 --guardian @9 --guardian @30").unwrap();
        assert_eq!((made.signers.threshold, made.guardians.threshold), (5, 2));
        assert_eq!((made.delay_s, made.daily_cap_tokens), (86_400, 10_000_000_000));
    }

    #[test]
    fn values_that_the_contract_refuses_name_their_option() {
        for (signers, options, reason) in [
            (&[1, 2, 3][..], "", "--tolerate 1 needs 4"),
            (&[1, 2, 3, 4], "--tolerate 2", "--tolerate 2 needs 7"),
            (&[1, 2, 3, 3], "", "one coordinator twice"),
            (&[1, 2, 3, 4], "--guardian @20", "one address twice"),
            (&[1, 2, 3, 4], "--guardian @0", "zero address"),
            (&[1, 2, 3, 4], "--guardian @4", "a coordinator's address"),
            (&[1, 2, 3, 4], "--guardian-threshold 2", "exceeds the number"),
            (&[1, 2, 3, 4], "--delay 366d", "at most 365d"),
            (&[1, 2, 3, 4], "--sweep-fee 1", "--sweep-min must exceed"),
            (&[1, 2, 3, 4], "--withdrawal-fee 0", "above 0"),
            (&[1, 2, 3, 4], "--daily-cap 0.2", "below --daily-cap"),
            (&[1, 2, 3, 4], "--sweep-fee 0.0000001", "multiple of 0.000001"),
        ] {
            let error = check(signers, options).unwrap_err();
            assert!(error.message().contains(reason), "{options}: {error}");
        }
    }
}
