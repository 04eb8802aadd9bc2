//! The block policy: whether blocks are enabled, how long they are, and their share of the
//! emission.

use crate::{
    economy::WHOLE_BP,
    genesis::Genesis,
    ids::AccountId,
    ledger,
    money::Money,
    rewards::daily,
    rows::blocks::{BlockPolicy, BlockRow, ChainRow, Cut},
    state::State,
};

/// The default length of a block, in ms. Fetching a large state over a slow connection takes nearly
/// this long.
const DEFAULT_BLOCK_MS: u64 = 600_000;
const DAY_MS: u64 = 86_400_000;

impl State {
    /// Returns the block policy set by the genesis or the administrators.
    pub fn block_policy(&self) -> BlockPolicy {
        self.blocks.chain().map(|chain| chain.policy).unwrap_or_default()
    }

    /// Returns whether the cluster produces new blocks, which are ranges of log entries that
    /// elected machines check and sign.
    pub fn has_blocks(&self) -> bool {
        self.block_policy().block_bp > 0
    }

    /// Returns the number of epochs that a block covers, unless the previous block is still
    /// undecided by then.
    pub fn block_epochs(&self) -> u64 {
        match self.block_policy().epochs {
            0 => DEFAULT_BLOCK_MS.div_ceil(epoch_ms(&self.genesis)),
            epochs => epochs.into(),
        }
    }

    /// Returns the nominal time that one block of log entries covers, in ms.
    pub fn block_ms(&self) -> u64 {
        self.block_epochs().saturating_mul(epoch_ms(&self.genesis))
    }

    /// Returns the total block rewards per day at the current emission rate. In a backed network they
    /// are the amount that the administrators have set.
    pub fn daily_block_rewards(&self) -> Money {
        if self.is_backed() {
            return if self.has_blocks() { self.daily_rewards().blocks } else { Money::ZERO };
        }
        let each = share_of(self, self.closed_epochs().saturating_add(1)).units();
        let daily = each.saturating_mul(DAY_MS.into()).checked_div(epoch_ms(&self.genesis).into());
        daily.and_then(Money::minor).unwrap_or(Money::MAX)
    }

    /// Returns the part of the treasury's balance that is promised to machines as block rewards.
    pub fn owed_for_blocks(&self) -> Money {
        self.blocks.chain().map_or(Money::ZERO, |chain| chain.promised)
    }

    /// Returns the retained blocks, oldest first.
    pub fn blocks(&self) -> impl DoubleEndedIterator<Item = &BlockRow> {
        self.blocks.rows.iter().map(|(_, row)| row)
    }

    /// Returns the block with this number, if it is still retained.
    pub fn block(&self, number: u64) -> Option<&BlockRow> {
        self.blocks.rows.get(&number)
    }

    /// Returns the block that has not been decided yet, if any.
    pub fn open_block(&self) -> Option<&BlockRow> {
        self.blocks.rows.last().map(|(_, row)| row).filter(|row| row.stage.is_open())
    }
}

fn epoch_ms(genesis: &Genesis) -> u64 {
    genesis.beat_ms.saturating_mul(genesis.epoch_beats.into()).max(1)
}

/// Returns the blocks' share of an epoch's emission. It is rounded down, so it never exceeds what
/// the treasury received. A backed network has the accrued reward instead, as far as the treasury has
/// not promised its money already.
pub(super) fn share_of(state: &State, epoch: u64) -> Money {
    if state.is_backed() {
        let free =
            ledger::balance(state, AccountId::TREASURY).saturating_sub(state.owed_for_blocks());
        return daily::accrued(state, state.daily_rewards().blocks).at_most(free);
    }
    let block_bp = state.block_policy().block_bp;
    state.genesis.economy.emission_of(epoch).part(block_bp.into(), WHOLE_BP.into())
}

/// Puts a policy into effect, which must satisfy [`Genesis::allows_blocks`]. Blocks start after the
/// current log entry, and a block that is already open is decided in any case.
pub(crate) fn set(state: &mut State, policy: BlockPolicy) {
    let fresh = || ChainRow { parent: state.cluster_id, ..ChainRow::default() };
    let Some(mut chain) =
        state.blocks.chain().cloned().or_else(|| (policy.block_bp > 0).then(fresh))
    else {
        return;
    };
    if policy.block_bp == 0 {
        chain.promised = chain.promised.saturating_sub(std::mem::take(&mut chain.pot));
    } else if chain.policy.block_bp == 0 {
        chain.cuts = vec![Cut {
            index: state.head.index(),
            epoch: state.closed_epochs(),
            receipts: chain.receipts,
        }];
    }
    state.blocks.set_chain(ChainRow { policy, ..chain });
}
