//! Whether there are blocks, how long they are, and what share of the emission is theirs.

use crate::{
    economy::WHOLE_BP,
    genesis::Genesis,
    money::Money,
    rows::blocks::{BlockPolicy, BlockRow, ChainRow, Cut},
    state::State,
};

/// Length of a block unless the policy names another, ms: a large state takes nearly that long to fetch over a slow line.
const USUAL_MS: u64 = 600_000;
const DAY_MS: u64 = 86_400_000;

impl State {
    /// What genesis or the admins say of blocks.
    pub fn block_policy(&self) -> BlockPolicy {
        self.blocks.chain().map(|chain| chain.policy).unwrap_or_default()
    }

    /// Whether new blocks are made.
    pub fn has_blocks(&self) -> bool {
        self.block_policy().block_bp > 0
    }

    /// Epochs that a block covers, unless the one before is not decided by then.
    pub fn block_epochs(&self) -> u64 {
        match self.block_policy().epochs {
            0 => USUAL_MS.div_ceil(epoch_ms(&self.genesis)),
            epochs => epochs.into(),
        }
    }

    /// How long that is, ms.
    pub fn block_ms(&self) -> u64 {
        self.block_epochs().saturating_mul(epoch_ms(&self.genesis))
    }

    /// What blocks are given in a day at the present emission.
    pub fn daily_block_rewards(&self) -> Money {
        let each = share_of(self, self.closed_epochs().saturating_add(1)).units();
        let daily = each.saturating_mul(DAY_MS.into()).checked_div(epoch_ms(&self.genesis).into());
        daily.and_then(Money::minor).unwrap_or(Money::MAX)
    }

    /// What of the treasury's balance belongs to machines.
    pub fn owed_for_blocks(&self) -> Money {
        self.blocks.chain().map_or(Money::ZERO, |chain| chain.promised)
    }

    /// The blocks that are kept, oldest first.
    pub fn blocks(&self) -> impl DoubleEndedIterator<Item = &BlockRow> {
        self.blocks.rows.iter().map(|(_, row)| row)
    }

    /// A block by its number, as long as it is kept.
    pub fn block(&self, number: u64) -> Option<&BlockRow> {
        self.blocks.rows.get(&number)
    }

    /// The block that is not decided yet.
    pub fn open_block(&self) -> Option<&BlockRow> {
        self.blocks.rows.last().map(|(_, row)| row).filter(|row| row.stage.is_open())
    }
}

fn epoch_ms(genesis: &Genesis) -> u64 {
    genesis.beat_ms.saturating_mul(genesis.epoch_beats.into()).max(1)
}

/// What of an epoch's emission is the blocks'. Rounded down, so never more than the treasury was given of it.
pub(super) fn share_of(state: &State, epoch: u64) -> Money {
    let block_bp = state.block_policy().block_bp;
    state.genesis.economy.emission_of(epoch).part(block_bp.into(), WHOLE_BP.into())
}

/// Puts a policy into effect that [`Genesis::allows_blocks`]. Blocks begin behind this entry; one that is open is decided in any case.
pub(crate) fn set(state: &mut State, policy: BlockPolicy) {
    let fresh = || ChainRow { parent: state.cluster_id, ..ChainRow::default() };
    let Some(mut chain) = state.blocks.chain().cloned().or_else(|| (policy.block_bp > 0).then(fresh)) else { return };
    if policy.block_bp == 0 {
        chain.promised = chain.promised.saturating_sub(std::mem::take(&mut chain.pot));
    } else if chain.policy.block_bp == 0 {
        chain.cuts = vec![Cut { index: state.head.index(), epoch: state.closed_epochs(), receipts: chain.receipts }];
    }
    state.blocks.set_chain(ChainRow { policy, ..chain });
}
