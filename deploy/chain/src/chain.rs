//! The consensus client's part: building blocks, choosing the head and finalising. ethrex executes and validates every block.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use ethrex_blockchain::Blockchain;
use ethrex_blockchain::fork_choice::apply_fork_choice;
use ethrex_blockchain::payload::{BuildPayloadArgs, create_payload};
use ethrex_common::types::{
    Block, BlockHeader, ELASTICITY_MULTIPLIER, Genesis, Transaction, TxKind,
};
use ethrex_common::{Address, H256, U256};
use ethrex_crypto::NativeCrypto;
use ethrex_storage::{EngineType, Store};
use serde_json::{Map, json};

use crate::token;
use crate::wallet::Wallet;

pub(crate) const CHAIN_ID: u64 = 31337;
pub(crate) const BLOCK_GAS_LIMIT: u64 = 60_000_000;
const WALLET_ETHER: u64 = 1_000;
const WALLET_TOKENS: u64 = 1_000_000;
const OWNER_ETHER: u64 = 1_000_000_000;
const FUNDING_ETHER: u64 = 100;
const MINE_BLOCKS_MAX: u64 = 1_000;
const ADVANCE_S_MAX: u64 = 10 * 365 * 86_400;

pub(crate) struct Chain {
    pub(crate) blockchain: Arc<Blockchain>,
    pub(crate) finalises: bool,
    pub(crate) holds_transactions: bool,
    pub(crate) min_tip_wei: u64,
    finality_blocks: u64,
    head: BlockHeader,
    finalised: BlockHeader,
    /// The time by which `advance` has moved the chain's clock ahead of the wall clock.
    clock_offset_s: u64,
    /// This count goes into each block, so that a replacement differs from the block that it replaces.
    blocks_built: u64,
}

impl Chain {
    /// Creates a chain whose first block, which is final, creates the token and mints the wallets' tokens.
    pub(crate) async fn new(wallets: &[Wallet], finality_blocks: u64) -> Result<Self> {
        let mut store = Store::new("", EngineType::InMemory)?;
        store.add_initial_state(genesis(wallets)?).await?;
        let head = store.get_block_header(0)?.context("read the genesis block")?;
        let blockchain = Arc::new(Blockchain::default_with_store(store));
        blockchain.set_synced();
        let mut chain = Self {
            blockchain,
            finalises: true,
            holds_transactions: false,
            min_tip_wei: 0,
            finality_blocks: 0,
            finalised: head.clone(),
            head,
            clock_offset_s: 0,
            blocks_built: 0,
        };

        let owner = token::owner();
        let mut transactions =
            vec![owner.sign(0, TxKind::Create, U256::zero(), token::creation_code())];
        for (nonce, wallet) in (1..).zip(wallets) {
            let data = token::calldata(
                "mint(address,uint256)",
                wallet.address(),
                Some(WALLET_TOKENS * token::UNITS),
            );
            transactions.push(owner.sign(
                nonce,
                TxKind::Call(token::address()),
                U256::zero(),
                data,
            ));
        }
        chain.extend_with_successful(transactions).await.context("create the token")?;
        chain.finality_blocks = finality_blocks;
        Ok(chain)
    }

    /// Builds blocks from the mempool.
    pub(crate) async fn mine(&mut self, count: u64) -> Result<()> {
        ensure!(count <= MINE_BLOCKS_MAX, "one request can build at most {MINE_BLOCKS_MAX} blocks");
        for _ in 0..count {
            // The block builder of ethrex cannot filter by tip, so these transactions leave the mempool while it runs.
            let mut underpriced = self.blockchain.mempool.content()?;
            underpriced.retain(|transaction| transaction.gas_tip_cap() < self.min_tip_wei.into());
            underpriced.sort_by_key(Transaction::nonce);
            for transaction in &underpriced {
                self.blockchain.remove_transaction_from_pool(&transaction.hash(&NativeCrypto))?;
            }
            self.extend(self.holds_transactions.then(Vec::new)).await?;
            for transaction in underpriced {
                // The mempool may refuse a transaction that the new block has made invalid.
                let _ = self.blockchain.add_transaction_to_pool(transaction).await;
            }
        }
        Ok(())
    }

    /// Replaces the last blocks with empty ones that have the same timestamps, and returns their number.
    pub(crate) async fn reorganise(&mut self, depth: Option<u64>) -> Result<u64> {
        let unfinalised = self.head.number - self.finalised.number;
        let depth = depth.unwrap_or(unfinalised);
        ensure!(
            depth <= unfinalised,
            "only {unfinalised} blocks are not finalised; stop finality first to reorganise more"
        );
        let mut head = self.header(self.head.number - depth)?;
        for number in head.number + 1..=self.head.number {
            head = self.build(&head, self.header(number)?.timestamp, Some(Vec::new()))?.header;
        }
        self.choose(head, self.finalised.clone()).await?;
        Ok(depth)
    }

    pub(crate) async fn advance(&mut self, seconds: u64) -> Result<()> {
        ensure!(
            seconds <= ADVANCE_S_MAX,
            "the clock can advance by at most {ADVANCE_S_MAX} seconds at once"
        );
        // The head may already be ahead of the clock, and the new block must be at least `seconds` later than it.
        self.clock_offset_s =
            self.clock_offset_s.max(self.head.timestamp.saturating_sub(now_s())) + seconds;
        self.mine(1).await
    }

    pub(crate) async fn fund(&mut self, receiver: Address) -> Result<()> {
        self.send_as_owner(receiver, wei(FUNDING_ETHER), Vec::new()).await
    }

    pub(crate) async fn set_blocked(&mut self, holder: Address, blocked: bool) -> Result<()> {
        self.send_as_owner(
            token::address(),
            U256::zero(),
            token::calldata("set_blocked(address,bool)", holder, Some(blocked.into())),
        )
        .await
    }

    /// Puts a transaction of the token's owner into a block of its own, so that it also works while transactions are held.
    async fn send_as_owner(&mut self, to: Address, value: U256, data: Vec<u8>) -> Result<()> {
        let owner = token::owner();
        let nonce = self
            .blockchain
            .store()
            .get_nonce_by_account_address(self.head.number, owner.address())
            .await?
            .unwrap_or(0);
        self.extend_with_successful(vec![owner.sign(nonce, TxKind::Call(to), value, data)]).await
    }

    async fn extend_with_successful(&mut self, transactions: Vec<Transaction>) -> Result<()> {
        self.extend(Some(transactions)).await?;
        let receipts = self.blockchain.store().get_receipts_for_block(&self.head.hash()).await?;
        ensure!(receipts.iter().all(|receipt| receipt.succeeded), "the transaction has reverted");
        Ok(())
    }

    /// Adds a block to the head, with the given transactions or else with those of the mempool.
    async fn extend(&mut self, transactions: Option<Vec<Transaction>>) -> Result<()> {
        let timestamp = (now_s() + self.clock_offset_s).max(self.head.timestamp + 1);
        let block = self.build(&self.head.clone(), timestamp, transactions)?;
        let finalised = match block.header.number.saturating_sub(self.finality_blocks) {
            number if !self.finalises || number <= self.finalised.number => self.finalised.clone(),
            number if number == block.header.number => block.header.clone(),
            number => self.header(number)?,
        };
        self.blockchain.remove_block_transactions_from_pool(&block)?;
        self.choose(block.header, finalised).await
    }

    /// Builds, validates and stores a block, without making it the head.
    fn build(
        &mut self,
        parent: &BlockHeader,
        timestamp: u64,
        transactions: Option<Vec<Transaction>>,
    ) -> Result<Block> {
        self.blocks_built += 1;
        let arguments = BuildPayloadArgs {
            parent: parent.hash(),
            timestamp,
            fee_recipient: Address::zero(),
            random: H256::from_low_u64_be(self.blocks_built),
            withdrawals: Some(Vec::new()),
            beacon_root: Some(H256::zero()),
            slot_number: None,
            version: 3,
            elasticity_multiplier: ELASTICITY_MULTIPLIER,
            gas_ceil: BLOCK_GAS_LIMIT,
        };
        let empty = create_payload(&arguments, self.blockchain.store(), Default::default())?;
        let built = match transactions {
            Some(transactions) => {
                self.blockchain.build_payload_with_transactions(empty, transactions)?
            }
            None => self.blockchain.build_payload(empty)?,
        };
        self.blockchain.add_block(built.payload.clone())?;
        Ok(built.payload)
    }

    async fn choose(&mut self, head: BlockHeader, finalised: BlockHeader) -> Result<()> {
        let store = self.blockchain.store();
        apply_fork_choice(store, head.hash(), finalised.hash(), finalised.hash(), None).await?;
        (self.head, self.finalised) = (head, finalised);
        Ok(())
    }

    fn header(&self, number: u64) -> Result<BlockHeader> {
        self.blockchain
            .store()
            .get_block_header(number)?
            .with_context(|| format!("read block {number}"))
    }
}

/// Returns a genesis in which every fork up to Cancun is active.
fn genesis(wallets: &[Wallet]) -> Result<Genesis> {
    let mut config = json!({
        "chainId": CHAIN_ID, "shanghaiTime": 0, "cancunTime": 0, "terminalTotalDifficulty": "0x0", "terminalTotalDifficultyPassed": true,
        "depositContractAddress": Address::zero(),
    });
    for fork in [
        "homestead",
        "eip150",
        "eip155",
        "eip158",
        "byzantium",
        "constantinople",
        "petersburg",
        "istanbul",
        "berlin",
        "london",
        "mergeNetsplit",
    ] {
        config[format!("{fork}Block")] = json!(0);
    }
    let balances = wallets
        .iter()
        .map(|wallet| (wallet.address(), WALLET_ETHER))
        .chain([(token::owner().address(), OWNER_ETHER)]);
    let alloc: Map<_, _> = balances
        .map(|(address, ether)| (format!("{address:#x}"), json!({"balance": wei(ether)})))
        .collect();
    let genesis = json!({
        "config": config, "alloc": alloc, "coinbase": Address::zero(), "difficulty": "0x0", "gasLimit": format!("{BLOCK_GAS_LIMIT:#x}"),
        "nonce": "0x0", "mixHash": H256::zero(), "timestamp": format!("{:#x}", now_s() - 1), "baseFeePerGas": "0x7",
        "blobGasUsed": "0x0", "excessBlobGas": "0x0",
    });
    serde_json::from_str(&genesis.to_string()).context("parse the genesis")
}

fn wei(ether: u64) -> U256 {
    U256::exp10(18) * ether
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970").as_secs()
}
