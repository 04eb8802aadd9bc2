//! Wallets, the transactions that they pay for, and the small files of the `reserve` subcommands.

use crate::{args::PayerArgs, output};
use matrixai_chain::{Address, BlockTag, ChainKey, ChainNode, Receipt};
use matrixai_client::{Error, Result};
use matrixai_platform::fs::{open, permission_bits};
use matrixai_sender::chain_error;
use std::{
    fs,
    io::{self, Read as _, Write as _},
    path::Path,
    time::Duration,
};

/// The time for which a subcommand waits until a block includes its transaction.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(600);

/// A chain node, and the key that pays for transactions.
pub(super) struct Payer {
    pub(super) node: ChainNode,
    pub(super) key: ChainKey,
}

impl Payer {
    pub(super) fn open(args: &PayerArgs) -> Result<Self> {
        let node = ChainNode::connect(&args.chain_url.0).map_err(chain_error)?;
        Ok(Self { node, key: read_wallet(&args.wallet)? })
    }

    /// Sends a transaction, and waits until a block includes it.
    pub(super) fn transact(&self, to: Option<Address>, data: Vec<u8>) -> Result<Receipt> {
        let address = self.key.address();
        if self.node.ether_balance(address, BlockTag::Latest).map_err(chain_error)? == 0 {
            let reason = format!("the wallet {address} has no ether to pay for gas");
            return Err(Error::refused(reason).with_hint(": send it some").named("no_ether"));
        }
        output::hint("Waiting until a block includes the transaction.");
        self.node.transact(&self.key, to, data, RECEIPT_TIMEOUT).map_err(chain_error)
    }
}

pub(super) fn read_wallet(file: &Path) -> Result<ChainKey> {
    let metadata = fs::metadata(file).ok();
    // Reading a pipe or a device may never end.
    if metadata.as_ref().is_some_and(|metadata| !metadata.is_file()) {
        return Err(Error::usage(format!("{} is not a wallet file", file.display())));
    }
    let key = ChainKey::read(file).map_err(|error| Error::usage(error.to_string()))?;
    if metadata.as_ref().and_then(permission_bits).is_some_and(|bits| bits & 0o077 != 0) {
        // This is no error, because a guardian's removable drive may have no permissions.
        output::note(&format!(
            "warning: other users can read the wallet {}: run chmod 600 on it",
            file.display()
        ));
    }
    Ok(key)
}

/// Reads the first `limit` bytes of a file.
pub(super) fn read_file(path: &Path, limit: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    read.map_err(|error| Error::local(&format!("read {}", path.display()), error))?;
    Ok(bytes)
}

/// Writes a new file. An existing one is never replaced, because it may hold a key.
pub(super) fn create_file(path: &Path, text: &str, mode: u32) -> Result<()> {
    let write = || -> io::Result<()> {
        let mut file = open(fs::OpenOptions::new().write(true).create_new(true), path, mode)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        matrixai_files::sync_parent(path)
    };
    write().map_err(|error| Error::local(&format!("create {}", path.display()), error))
}
