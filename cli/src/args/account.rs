//! Arguments of the `account` subcommands.

use clap::{Args, Subcommand};
use matrixai_client::duration::seconds;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// Create a key file (--key) and open an account for it.
    New {
        /// Public key (hex) that can recover the account if its key is lost. Store that key's file
        /// in a separate place.
        #[arg(long)]
        recovery_key: Option<String>,
    },
    /// Replace the account's signing key. The current key (--key) is revoked immediately and
    /// permanently.
    Rotate {
        /// File of the new key, created if it does not exist.
        next: PathBuf,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Give an existing account its first recovery key. Only that key can replace itself later.
    RecoveryKey {
        /// Public key (hex), as printed by `account key`. Store that key's file in a separate place.
        public_key: String,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Replace a lost signing key, using the account's recovery key (--key).
    Recover {
        /// Id of the account to recover.
        account: String,
        /// File of the new signing key, created if it does not exist.
        next: PathBuf,
        /// Public key (hex) of a new recovery key; by default the recovery key is unchanged.
        #[arg(long)]
        recovery_key: Option<String>,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Send your machines' earnings to another account, such as one whose key is kept offline.
    Payout {
        /// Id of the account that receives the earnings; omit it to receive them yourself again.
        to: Option<String>,
    },
    /// Print the public key of the key file, creating the file if needed. Needs no cluster.
    Key,
    /// Write a password-encrypted backup of the key (--key).
    ///
    /// The format is the one that the web interface uses, and --key accepts it too. The password is
    /// read from MATRIXAI_PASSWORD or prompted for.
    Backup {
        /// Backup file to create; it must not exist.
        file: PathBuf,
    },
    /// Show an account's balance and reserved funds (holds).
    Show {
        /// Account id; by default the account of --key.
        account: Option<String>,
    },
    /// Show the address at which an account receives tokens (backed networks only).
    ///
    /// Send the network's token on its chain to this address, from any wallet or exchange. The
    /// address never changes. Any other token, and tokens on any other chain, are lost. The command
    /// creates the key file and opens its account if necessary.
    PayIn {
        /// Account id; by default the account of --key.
        account: Option<String>,
        /// Wait until the next pay-in has been credited.
        #[arg(long)]
        wait: bool,
        /// Do not draw the QR code, which otherwise appears on a terminal.
        #[arg(long)]
        no_qr: bool,
    },
    /// Withdraw money as tokens to an address on the chain (backed networks only).
    ///
    /// The money leaves the account at once, and the reserve contract pays it after its delay. A
    /// withdrawal cannot be cancelled. You need no ether.
    Withdraw(WithdrawArgs),
    /// List an account's withdrawals that have not been paid yet (backed networks only).
    ///
    /// `account statement` lists the earlier ones.
    Withdrawals {
        /// Account id; by default the account of --key.
        account: Option<String>,
    },
    /// Withdraw your balance whenever it reaches a threshold (backed networks only).
    AutoWithdraw(AutoWithdrawArgs),
    /// Transfer money to another account.
    Transfer {
        /// Id of the receiving account.
        to: String,
        /// Amount to transfer, in MAI, e.g. 2.5.
        amount: String,
        /// Note that appears in the statements of both accounts.
        #[arg(long, default_value = "")]
        memo: String,
        /// Open the receiving account if it does not exist.
        #[arg(long)]
        open: bool,
    },
    /// Permanently destroy money from your account.
    Burn {
        /// Amount to destroy, in MAI.
        amount: String,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Give money from your account to one of the network's budgets.
    ///
    /// You cannot take the money back. The budgets pay rewards, and the administrators can grant their
    /// money to any account.
    Fund {
        /// Budget that receives the money.
        #[arg(value_parser = ["treasury", "subsidy", "campaigns"])]
        budget: String,
        /// Amount to give, in MAI.
        amount: String,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Pay many accounts atomically: either all payments succeed or none does.
    Pay {
        /// File with one payment per line: account id, amount in MAI and an optional memo,
        /// separated by commas. Empty lines and lines that begin with # are skipped.
        file: PathBuf,
        /// Open receiving accounts that do not exist.
        #[arg(long)]
        open: bool,
    },
    /// Reserve money for another account (a hold): the first phase of a two-phase transfer.
    Hold {
        /// Id of the receiving account. Only the receiver can post or void the hold before it
        /// expires.
        to: String,
        /// Amount to reserve, in MAI.
        amount: String,
        /// Time until the hold expires and is refunded, e.g. 12h; at most 30d.
        #[arg(long = "for", alias = "duration-s", value_name = "TIME", default_value = "1d", value_parser = seconds)]
        duration_s: u64,
        /// Note that appears in the statements of both accounts.
        #[arg(long, default_value = "")]
        memo: String,
    },
    /// Collect money that another account has reserved for you. Any remainder is refunded
    /// immediately.
    Post {
        /// Id of the hold.
        hold: String,
        /// Amount to collect, in MAI; by default the whole hold.
        amount: Option<String>,
    },
    /// Decline a hold that another account placed for you, which refunds it.
    Void {
        /// Id of the hold.
        hold: String,
    },
    /// List the open holds placed by or for an account.
    Holds {
        /// Account id; by default the account of --key.
        account: Option<String>,
    },
    /// List an account's transactions and their causes, newest first.
    ///
    /// Transactions are numbered across the whole ledger, so one account's numbers have gaps.
    Statement(StatementArgs),
    /// List all accounts, and check that their balances add up to the money minted.
    List,
}

#[derive(Debug, Args)]
pub(crate) struct WithdrawArgs {
    /// Amount that leaves the account, in MAI and including the fee, or `all`.
    pub(crate) amount: String,
    /// Address that receives the tokens, with its checksum (mixed case).
    pub(crate) address: String,
    /// Accept an address without a checksum, in which a typing error goes unnoticed.
    #[arg(long)]
    pub(crate) allow_no_checksum: bool,
    /// Only show the fee and the waiting time, and withdraw nothing.
    #[arg(long, visible_alias = "plan", conflicts_with = "wait")]
    pub(crate) dry_run: bool,
    /// Wait until the payment is final on the chain.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AutoWithdrawArgs {
    /// Address that receives the tokens, with its checksum (mixed case).
    #[arg(required_unless_present = "off")]
    pub(crate) address: Option<String>,
    /// Smallest amount that is withdrawn, in MAI. Each withdrawal costs the fee.
    #[arg(long, value_name = "MAI", required_unless_present = "off")]
    pub(crate) threshold: Option<String>,
    /// Amount that stays in the account, in MAI, e.g. for deposits and your own jobs.
    #[arg(long, value_name = "MAI", default_value = "0")]
    pub(crate) keep: String,
    /// Accept an address without a checksum, in which a typing error goes unnoticed.
    #[arg(long)]
    pub(crate) allow_no_checksum: bool,
    /// End the automatic withdrawals.
    #[arg(long, conflicts_with_all = ["address", "threshold", "keep"])]
    pub(crate) off: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StatementArgs {
    /// Account id; by default the account of --key.
    pub(crate) account: Option<String>,
    /// Number of most recent transactions to show.
    #[arg(long, default_value_t = 50)]
    pub(crate) limit: u32,
    /// Show all transactions.
    #[arg(long, conflicts_with = "limit")]
    pub(crate) all: bool,
    /// Print the statement as CSV (RFC 4180).
    #[arg(long)]
    pub(crate) csv: bool,
    /// Print only the total for each cause, summed over the selected transactions.
    #[arg(long)]
    pub(crate) totals: bool,
}
