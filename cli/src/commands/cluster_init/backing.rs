//! `cluster init --reserve`: reads the terms of a backed network from its reserve contract.
//!
//! Neither the contract nor the genesis can be changed later, so everything is checked before the
//! first coordinator is bootstrapped.

use crate::{args::InitArgs, output};
use matrixai_chain::{Address, BlockTag, ChainError, ChainNode, Reserve, ReserveStatus};
use matrixai_client::{
    Error, ErrorKind, Result,
    money::parse_mai,
    rpc::{channel, refused},
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use matrixai_transport::Dialer;
use matrixai_views::{chain_name, evm_address};
use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};

/// A transaction sender has half of this time to get a request into a block, and a restored
/// network waits this long.
const SIGNATURE_LIFETIME_DEFAULT_S: u64 = 3_600;
const SIGNATURE_LIFETIMES_S: RangeInclusive<u64> = 4..=7 * 86_400;
/// The default cap on the storage price, in MAI per GiB and day.
const STORAGE_PRICE_MAX_DEFAULT: &str = "0.01";
/// The longest wait for the finality of the contract's creation. Ethereum needs about 15 minutes.
const FINALITY_WAIT: Duration = Duration::from_secs(3_600);
const FINALITY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Refuses the options that a backed network cannot have.
pub(super) fn check_options(args: &InitArgs) -> Result<()> {
    if args.backing.reserve.is_none() {
        return Ok(());
    }
    let economy = &args.economy;
    let unbacked = [
        ("--test", args.test),
        ("--emission", economy.emission.is_some()),
        ("--halving-epochs", economy.halving_epochs > 0),
        ("--subsidy-bp", economy.subsidy_bp > 0),
        ("--campaign-bp", economy.campaign_bp > 0),
        ("--issuer", economy.issuer.is_some()),
    ];
    let lifetime_s = args.backing.signature_lifetime_s.unwrap_or(SIGNATURE_LIFETIME_DEFAULT_S);
    let message = if let Some((option, _)) = unbacked.iter().find(|(_, is_given)| *is_given) {
        format!(
            "--reserve cannot be combined with {option}, because only pay-ins create money in a \
             backed network"
        )
    } else if args.tolerate == 0 {
        "--reserve needs --tolerate 1 or more, because a single dishonest coordinator could \
         otherwise take the funds"
            .to_owned()
    } else if economy.dispute_s == 0 {
        "--reserve needs a --dispute period above 0, because a cheating provider could otherwise \
         withdraw its pay before anybody can challenge it"
            .to_owned()
    } else if !SIGNATURE_LIFETIMES_S.contains(&lifetime_s) {
        "--signature-lifetime must be between 4s and 7d".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::usage(message))
}

/// Returns the backing of the new network, or `None` without `--reserve`.
pub(super) async fn read(
    args: &InitArgs,
    nodes: &[v1::GenesisNode],
    dialer: &Dialer,
) -> Result<Option<v1::Backing>> {
    let options = &args.backing;
    let (Some(contract), Some(url)) = (&options.reserve, options.chain_url.clone()) else {
        return Ok(None);
    };
    let contract = contract.parse::<Address>().map_err(|error| {
        Error::usage(error.to_string()).context("--reserve").named("bad_address")
    })?;
    let price_max = options.storage_price_max.as_deref().unwrap_or(STORAGE_PRICE_MAX_DEFAULT);
    let storage_price_max = parse_mai(price_max)?.to_string();
    let mut signers = Vec::new();
    for node in nodes {
        signers.push(signer_of(&node.grpc, dialer).await?);
    }
    let (backing, status) = tokio::task::spawn_blocking(move || read_finalised(&url.0, contract))
        .await
        .map_err(|error| Error::local("read the reserve contract", error))?
        .map_err(chain_error)?;
    check_contract(&backing, status.event_count, signers, args.tolerate)?;
    output::note(&format!(
        "money: one MAI is one {} ({}) on {}",
        backing.symbol,
        evm_address(&backing.token),
        chain_name(backing.chain_id)
    ));
    let signature_lifetime_s = options.signature_lifetime_s.unwrap_or(SIGNATURE_LIFETIME_DEFAULT_S);
    Ok(Some(v1::Backing { signature_lifetime_s, storage_price_max, ..backing }))
}

/// Returns the address with which a waiting coordinator signs for the contract.
async fn signer_of(address: &str, dialer: &Dialer) -> Result<Vec<u8>> {
    let mut cluster = ClusterClient::new(channel(dialer, address)?);
    let status = cluster.get_status(v1::GetStatusRequest {}).await;
    let status = status.map_err(|status| refused(&status).context(address))?.into_inner();
    match status.founding {
        Some(founding) if !founding.reserve_signer.is_empty() => Ok(founding.reserve_signer),
        Some(_) => Err(Error::refused(format!("{address} runs a release without backed networks"))
            .named("cluster_too_old")),
        None => Err(Error::refused(format!("{address} does not wait for a new cluster"))),
    }
}

/// Verifies the contract, and waits until no reorganisation can move or remove its creation.
fn read_finalised(
    url: &str,
    contract: Address,
) -> Result<(v1::Backing, ReserveStatus), ChainError> {
    let reserve = Reserve::open(ChainNode::connect(url)?, contract)?;
    let (started, mut has_announced) = (Instant::now(), false);
    loop {
        // Finality is read first, so that the terms are those of the finalised creation.
        let finalised = reserve.node.block(BlockTag::Finalized)?.number;
        let backing = reserve.read_backing()?;
        if backing.first_block <= finalised {
            return Ok((backing, reserve.status(BlockTag::Latest)?));
        }
        if !std::mem::replace(&mut has_announced, true) {
            output::note("Waiting until the block that created the contract is finalised.");
        }
        while reserve.node.block(BlockTag::Finalized)?.number < backing.first_block {
            if started.elapsed() > FINALITY_WAIT {
                let block = backing.first_block;
                return Err(ChainError::Behind(format!("block {block} is still not finalised")));
            }
            std::thread::sleep(FINALITY_POLL_INTERVAL);
        }
    }
}

fn chain_error(error: ChainError) -> Error {
    let message = format!("cannot verify the reserve contract: {error}");
    match error {
        ChainError::InvalidUrl(_) => Error::usage(message),
        ChainError::Unreachable(_) | ChainError::Behind(_) => {
            Error::new(ErrorKind::Unreachable, message)
        }
        _ => Error::refused(message).named("bad_reserve"),
    }
}

/// Checks that the contract is unused, and that only a safe quorum of these coordinators controls it.
fn check_contract(
    backing: &v1::Backing,
    event_count: u64,
    mut signers: Vec<Vec<u8>>,
    tolerates: u32,
) -> Result<()> {
    signers.sort();
    let deployed = backing.signers.clone().unwrap_or_default();
    let needed = tolerates.saturating_mul(2).saturating_add(1).max(3);
    let reason = if deployed.signers != signers {
        "the contract's signers are not these coordinators".to_owned()
    } else if deployed.threshold < needed {
        format!(
            "the contract pays with {} signatures, but --tolerate {tolerates} needs {needed}",
            deployed.threshold
        )
    } else if event_count > 0 {
        "the contract has been used already, and no two networks may share one".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::refused(reason)
        .with_hint(": create a new one for them with `matrixai reserve deploy`")
        .named("bad_reserve"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(Debug, clap::Parser)]
    struct InitOnly {
        #[command(flatten)]
        init: InitArgs,
    }

    #[test]
    fn options_that_endanger_the_funds_are_refused() {
        let check = |options: &str| {
            let line = format!("init --reserve 0x1 --chain-url http://127.0.0.1 {options}");
            check_options(&InitOnly::parse_from(line.split_whitespace()).init)
        };
        check("--tolerate 1").unwrap();
        for (options, reason) in [
            ("", "needs --tolerate 1"),
            ("--tolerate 1 --test", "combined with --test"),
            ("--tolerate 1 --emission 1 --halving-epochs 9", "combined with --emission"),
            ("--tolerate 1 --issuer ab --issue-max 5", "combined with --issuer"),
            ("--tolerate 1 --dispute 0", "--dispute period above 0"),
            ("--tolerate 1 --signature-lifetime 8d", "between 4s and 7d"),
        ] {
            let error = check(options).unwrap_err();
            assert!(error.message().contains(reason), "{options}: {error}");
        }
    }

    #[test]
    fn a_contract_must_be_new_and_belong_to_the_coordinators() {
        let addresses = |bytes: &[u8]| Vec::from_iter(bytes.iter().map(|byte| vec![*byte; 20]));
        let signers = Some(v1::SignerSet { signers: addresses(&[1, 2, 3, 4]), threshold: 3 });
        let backing = v1::Backing { signers, ..Default::default() };
        check_contract(&backing, 0, addresses(&[4, 2, 3, 1]), 1).unwrap();
        for (events, members, tolerates, reason) in [
            (0, &[1, 2, 3, 5][..], 1, "not these coordinators"),
            (0, &[1, 2, 3, 4, 5], 1, "not these coordinators"),
            (0, &[1, 2, 3, 4], 2, "--tolerate 2 needs 5"),
            (1, &[1, 2, 3, 4], 1, "used already"),
        ] {
            let error =
                check_contract(&backing, events, addresses(members), tolerates).unwrap_err();
            assert!(error.message().contains(reason), "{error}");
        }
    }
}
