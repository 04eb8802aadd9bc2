//! Arguments of the `reserve` subcommands.

use clap::{ArgGroup, Args, Subcommand, ValueEnum, value_parser};
use matrixai_chain::Address;
use matrixai_client::{
    duration::{milliseconds, some_seconds},
    money::parse_mai,
};
use std::{convert::Infallible, fmt, path::PathBuf};

/// The URL of a chain node, which `Debug` omits because it may contain an API key.
#[derive(Clone)]
pub(crate) struct ChainUrl(pub(crate) String);

impl fmt::Debug for ChainUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChainUrl(…)")
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ReserveCommand {
    /// Show the address of a wallet file, and create the file if it does not exist.
    ///
    /// A wallet is a key on the chain. A transaction sender needs one with ether, and each guardian
    /// needs one that is kept offline. Only its owner can read the new file.
    Wallet {
        /// The wallet file.
        file: PathBuf,
    },
    /// Deploy a reserve contract for the coordinators in --cluster, before `cluster init`.
    ///
    /// The coordinators become its signers. Nothing else about the contract can be changed later.
    /// The contract is unaudited.
    Deploy(Box<DeployArgs>),
    /// Run a transaction sender until Ctrl-C.
    ///
    /// The sender sweeps pay-ins into the reserve contract, and submits the withdrawals, pauses and
    /// changes of signers that the coordinators have signed. It pays for gas in ether, and earns the
    /// contract's fees in tokens. Anybody can run one. Name all coordinators in --cluster.
    Send(SendArgs),
    /// Sweep one account's pay-in address into the reserve contract, without a transaction sender.
    Sweep {
        /// Account id; by default the account of --key.
        account: Option<String>,
        #[command(flatten)]
        payer: PayerArgs,
    },
    /// Show the reserve's solvency, its signers and each coordinator's view of the chain.
    ///
    /// With --chain-url, the command also shows the contract's latest state and its unpaid requests.
    /// With --contract as well, it shows only those, and needs no cluster.
    Status {
        /// URL of a chain node's JSON-RPC interface.
        #[arg(long, value_name = "URL", env = "MATRIXAI_CHAIN_URL", hide_env_values = true, value_parser = chain_url)]
        chain_url: Option<ChainUrl>,
        /// Address of the reserve contract.
        #[arg(long, value_name = "ADDRESS", requires = "chain_url")]
        contract: Option<Address>,
    },
    /// Pause the reserve contract with one coordinator's key, even while the cluster is down.
    ///
    /// No tokens enter or leave the contract until its guardians resume it.
    Pause(PauseArgs),
    /// Sign a guardian's action into a file, without any network.
    ///
    /// `reserve status --chain-url URL` prints the values of --contract, --chain-id and --nonce.
    /// Each action uses up one nonce, so several actions need consecutive ones.
    Approve(ApproveArgs),
    /// Send the guardians' approvals of one action to the reserve contract. No cluster is needed.
    Submit {
        /// Files that `reserve approve` has written.
        #[arg(required = true, value_name = "APPROVAL")]
        approvals: Vec<PathBuf>,
        #[command(flatten)]
        payer: PayerArgs,
    },
    /// Settle the withdrawals that the chain has and the ledger lacks, as after a restore
    /// (administrators).
    ///
    /// Once the coordinators have replayed the contract's history, the command lists those
    /// withdrawals, proposes to charge them to their accounts, and reports the gap that the operators
    /// must fund. It is safe to repeat.
    Reconcile {
        /// Wait until the replay is complete.
        #[arg(long)]
        wait: bool,
        /// Let the accounts keep their money, as is right if stolen keys have signed the
        /// withdrawals. The gap grows by that money.
        #[arg(long)]
        spare_accounts: bool,
        /// Only show the withdrawals and the gap, and propose nothing.
        #[arg(long, visible_alias = "plan")]
        dry_run: bool,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
}

/// The options of every subcommand that sends transactions.
#[derive(Debug, Args)]
pub(crate) struct PayerArgs {
    /// URL of a chain node's JSON-RPC interface. Other users of this machine can read a command
    /// line, so put a URL with an API key into the environment variable.
    #[arg(long, value_name = "URL", env = "MATRIXAI_CHAIN_URL", hide_env_values = true, value_parser = chain_url)]
    pub(crate) chain_url: ChainUrl,
    /// Wallet file whose ether pays for the gas.
    #[arg(long, value_name = "FILE", env = "MATRIXAI_WALLET")]
    pub(crate) wallet: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    pub(crate) payer: PayerArgs,
    /// Address of the ERC-20 token, which may have at most nine decimals. One token is one MAI.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) token: Address,
    /// Address of an offline key that can resume the contract, cancel payments and remove signers.
    /// Repeat for each guardian, up to 15.
    #[arg(long = "guardian", value_name = "ADDRESS", required = true)]
    pub(crate) guardians: Vec<Address>,
    /// Number of guardians that must approve an action; by default a majority.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=15))]
    pub(crate) guardian_threshold: Option<u32>,
    /// Number of dishonest coordinators to tolerate, as in `cluster init`. A payment needs 2F + 1
    /// signatures.
    #[arg(long, value_name = "F", default_value_t = 1, value_parser = value_parser!(u32).range(1..=4))]
    pub(crate) tolerate: u32,
    /// Time in which a withdrawal or a change of signers can still be stopped.
    #[arg(long = "delay", value_name = "TIME", default_value = "1d", value_parser = some_seconds)]
    pub(crate) delay_s: u64,
    /// Most that the contract pays in one UTC day.
    #[arg(long, value_name = "MAI", default_value = "10000")]
    pub(crate) daily_cap: String,
    /// Fee that a transaction sender earns for a sweep.
    #[arg(long, value_name = "MAI", default_value = "0.1")]
    pub(crate) sweep_fee: String,
    /// Smallest balance of a pay-in address that can be swept.
    #[arg(long, value_name = "MAI", default_value = "1")]
    pub(crate) sweep_min: String,
    /// Fee that transaction senders earn for a withdrawal.
    #[arg(long, value_name = "MAI", default_value = "0.2")]
    pub(crate) withdrawal_fee: String,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    #[command(flatten)]
    pub(crate) payer: PayerArgs,
    /// Highest price for a unit of gas, including the priority fee. Work waits while gas costs more.
    #[arg(long = "max-gas-price", value_name = "GWEI", default_value = "50", env = "MATRIXAI_MAX_GAS_PRICE", value_parser = gwei)]
    pub(crate) gas_price_wei_max: u128,
    /// Price of one ether. With it, a sweep or a withdrawal waits while its gas would cost more than
    /// its fee.
    #[arg(long, value_name = "MAI", env = "MATRIXAI_ETHER_PRICE")]
    pub(crate) ether_price: Option<String>,
    /// Time after which a pending transaction is replaced by one with higher fees.
    #[arg(long = "replace-after", value_name = "TIME", default_value = "1m", value_parser = some_seconds)]
    pub(crate) replace_after_s: u64,
    /// Pause between two readings of the chain and the ledger, from 20ms to 1d.
    #[arg(long = "poll-interval", value_name = "TIME", default_value = "2s", value_parser = poll_interval)]
    pub(crate) poll_interval_ms: u64,
    /// Serve /health and /metrics at this address, without TLS, e.g. 127.0.0.1:7670.
    #[arg(long, value_name = "HOST:PORT", env = "MATRIXAI_SENDER_LISTEN")]
    pub(crate) listen: Option<String>,
    /// Exit when standard input closes.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("signer").required(true))]
pub(crate) struct PauseArgs {
    /// Data directory or backup of a coordinator, which supplies its key and the contract's address.
    #[arg(long, value_name = "DIRECTORY", group = "signer")]
    pub(crate) data: Option<PathBuf>,
    /// Copy of a coordinator's node.key, instead of --data.
    #[arg(long, value_name = "FILE", group = "signer", requires = "contract")]
    pub(crate) node_key: Option<PathBuf>,
    /// Address of the reserve contract.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) contract: Option<Address>,
    #[command(flatten)]
    pub(crate) payer: PayerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum GuardianAction {
    /// End a pause.
    Resume,
    /// Void withdrawals for ever, whether or not they have been requested.
    Cancel,
    /// Drop the pending change of signers.
    CancelSigners,
    /// Remove a signer for ever, and drop the pending change of signers.
    RemoveSigner,
}

#[derive(Debug, Args)]
pub(crate) struct ApproveArgs {
    /// The action to approve.
    pub(crate) action: GuardianAction,
    /// For cancel, up to 64 full ids of withdrawals. For remove-signer, the signer's address.
    #[arg(value_name = "SUBJECT")]
    pub(crate) subjects: Vec<String>,
    /// The guardian's wallet file.
    #[arg(long, value_name = "FILE")]
    pub(crate) guardian: PathBuf,
    /// Address of the reserve contract.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) contract: Address,
    /// Id of the contract's chain.
    #[arg(long, value_name = "ID")]
    pub(crate) chain_id: u64,
    /// Number of the guardians' actions that the contract executes before this one.
    #[arg(long, value_name = "N")]
    pub(crate) nonce: u64,
    /// Time for which the approval is valid, by this machine's clock.
    #[arg(long = "valid-for", value_name = "TIME", default_value = "7d", value_parser = some_seconds)]
    pub(crate) valid_for_s: u64,
    /// New file for the approval, which holds no secret.
    #[arg(long, value_name = "FILE")]
    pub(crate) out: PathBuf,
}

/// Accepts any text, because the parser's own error would quote a URL that may contain an API key.
pub(super) fn chain_url(text: &str) -> Result<ChainUrl, Infallible> {
    Ok(ChainUrl(text.to_owned()))
}

/// Parses gwei into wei. A gwei has nine decimals, as MAI does.
fn gwei(text: &str) -> Result<u128, &'static str> {
    let wei = parse_mai(text).ok().filter(|wei| *wei > 0);
    wei.ok_or("expected a number above 0 with at most nine decimals, such as 0.5")
}

fn poll_interval(text: &str) -> Result<u64, String> {
    match milliseconds(text)? {
        interval_ms @ 20..=86_400_000 => Ok(interval_ms),
        _ => Err("the interval must be between 20ms and 1d".to_owned()),
    }
}
