//! The `reserve` subcommands, with which the operators and the guardians of a backed network use its chain.
//!
//! Requests to the chain node block. A subcommand does nothing else meanwhile, so it makes them directly.

mod deploy;
mod guardians;
mod reconcile;
mod send;
mod status;
mod wallet;

use super::CliContext;
use crate::{
    args::{PauseArgs, PayerArgs, ReserveCommand},
    keys, output,
};
use matrixai_chain::{BlockTag, Call, ChainKey, Domain, Message, Reserve};
use matrixai_client::{Error, Result, ids::IdKind};
use matrixai_proto::{bounded, envelope, v1};
use matrixai_sender::chain_error;
use matrixai_views::{halt_text, tokens_as_mai};
use serde_json::json;
use std::path::Path;
use wallet::{Payer, create_file, read_file, read_wallet};

/// The time for which the signature of a pause is valid.
const PAUSE_LIFETIME_S: u64 = 3_600;
const GENESIS_BYTES_MAX: u64 = 1 << 20;

pub(crate) async fn run(context: &CliContext, subcommand: ReserveCommand) -> Result<()> {
    match subcommand {
        ReserveCommand::Wallet { file } => wallet(context, &file),
        ReserveCommand::Deploy(args) => deploy::run(context, &args).await,
        ReserveCommand::Send(args) => send::run(context, args).await,
        ReserveCommand::Sweep { account, payer } => sweep(context, account, &payer).await,
        ReserveCommand::Status { chain_url, contract } => {
            status::run(context, chain_url, contract).await
        }
        ReserveCommand::Pause(args) => pause(context, &args),
        ReserveCommand::Approve(args) => guardians::approve(context, &args),
        ReserveCommand::Submit { approvals, payer } => {
            guardians::submit(context, &approvals, &payer)
        }
        ReserveCommand::Reconcile { wait, spare_accounts, dry_run, yes } => {
            reconcile::run(context, reconcile::Options { wait, spare_accounts, dry_run, yes }).await
        }
    }
}

fn wallet(context: &CliContext, file: &Path) -> Result<()> {
    let is_new = !file.exists();
    if is_new {
        let failed = |error: &dyn std::fmt::Display| Error::local("generate a key", error);
        let bytes = envelope::random().map_err(|error| failed(&error))?;
        let key = ChainKey::from_bytes(&bytes).map_err(|error| failed(&error))?;
        create_file(file, &key.to_file_text(), 0o600)?;
        output::note(&format!(
            "The new wallet is in {}. Keep a copy of the file, and keep both secret.",
            file.display()
        ));
    }
    let address = read_wallet(file)?.address().to_string();
    output::show(context.format, &json!({ "address": address, "created": is_new }), || address);
    Ok(())
}

async fn sweep(context: &CliContext, account: Option<String>, payer: &PayerArgs) -> Result<()> {
    let (payer, client) = (Payer::open(payer)?, context.client().await?);
    let backing = client.require_backing().await?;
    let account = match account {
        Some(account) => context.resolve_id(IdKind::Account, &account).await?,
        None => client.own_account(&context.signer()?).await?,
    };
    let account: [u8; 20] = account
        .try_into()
        .map_err(|_| Error::usage("an account's id has 40 hexadecimal digits"))?;
    let halts = client.reserve().await?.halts;
    if let Some(halt) = halts.iter().find(|halt| *halt == "no_tolerance") {
        return Err(Error::refused(halt_text(halt)).named("reserve_halted"));
    }
    let reserve = Reserve::new(payer.node.clone(), &backing).map_err(chain_error)?;
    reserve.verify(&backing).map_err(chain_error)?;
    let address = reserve.pay_in_address(&account);
    let tokens = payer.node.token_balance(reserve.token, address, BlockTag::Latest);
    let (tokens, mai) = (tokens.map_err(chain_error)?, |tokens| tokens_as_mai(&backing, tokens));
    if tokens < backing.sweep_min_tokens {
        return Err(Error::refused(format!(
            "the pay-in address {address} holds {} {}, and a sweep needs {}",
            mai(tokens),
            backing.symbol,
            mai(backing.sweep_min_tokens)
        ))
        .named("nothing_to_sweep"));
    }
    let receipt = payer.transact(Some(reserve.contract), Call::Sweep { account }.encode())?;
    let (account, amount) =
        (hex::encode(account), mai(tokens.saturating_sub(backing.sweep_fee_tokens)));
    let value = json!({
        "account": account, "amount": amount, "fee": mai(backing.sweep_fee_tokens),
        "block": receipt.block, "gas_used": receipt.gas_used,
    });
    output::show(context.format, &value, || {
        format!(
            "Block {} has the sweep. The account {account} gets {amount} MAI when that block is finalised.",
            receipt.block
        )
    });
    Ok(())
}

fn pause(context: &CliContext, args: &PauseArgs) -> Result<()> {
    let payer = Payer::open(&args.payer)?;
    let in_data = |name: &str| args.data.clone().unwrap_or_default().join(name);
    let node_key = args.node_key.clone().unwrap_or_else(|| in_data("node.key"));
    let signer = ChainKey::from_node_seed(keys::read(&node_key)?.seed());
    let reserve = match args.contract {
        Some(contract) => Reserve::open(payer.node.clone(), contract),
        None => {
            let backing = backing_of(&in_data("genesis"))?;
            let reserve = Reserve::new(payer.node.clone(), &backing);
            reserve.and_then(|reserve| reserve.verify(&backing).map(|()| reserve))
        }
    };
    let reserve = reserve.map_err(chain_error)?;
    let Reserve { node, contract, .. } = &reserve;
    let read = || {
        let head = node.block(BlockTag::Latest)?;
        Ok((node.chain_id()?, head, reserve.status(BlockTag::Number(head.number))?))
    };
    let (chain_id, head, status) = read().map_err(chain_error)?;
    let mut value = json!({ "result": "already_paused", "contract": contract.to_string() });
    let mut text = format!("The reserve contract {contract} is already paused.");
    if !status.paused {
        if !status.signers.addresses.contains(&signer.address()) {
            let reason = format!("{} is not a signer of the contract", signer.address());
            return Err(Error::refused(reason)
                .with_hint(
                    ": use the key of a coordinator that `matrixai reserve status` lists as one",
                )
                .named("not_signer"));
        }
        let signature = Domain { chain_id, contract: *contract }.sign(
            &signer,
            &Message::Pause { nonce: status.pause_nonce },
            head.time_s.saturating_add(PAUSE_LIFETIME_S),
        );
        let block = payer.transact(Some(*contract), Call::Pause { signature }.encode())?.block;
        (value["result"], value["block"]) = ("paused".into(), block.into());
        text = format!(
            "The reserve contract {contract} is paused from block {block}. Only its guardians can resume it."
        );
    }
    output::show(context.format, &value, || text);
    Ok(())
}

fn backing_of(genesis: &Path) -> Result<v1::Backing> {
    let hint = "; name the contract with --contract";
    let bytes = read_file(genesis, GENESIS_BYTES_MAX).map_err(|error| error.with_hint(hint))?;
    let backing = bounded::decode::<v1::Genesis>(&bytes).ok().and_then(|genesis| genesis.backing);
    backing.ok_or_else(|| {
        let reason = format!("{} is not the genesis of a backed network", genesis.display());
        Error::refused(reason).with_hint(hint).named("not_backed")
    })
}
