//! Divides one forward pass among the tenants that have work.
//!
//! Every token of a pass delays all its sequences. While several tenants have work, none therefore gets
//! more tokens than the one that needs the fewest, beyond a few that cost almost nothing. A tenant with
//! one request then keeps most of its speed, however many requests the others have.

use std::collections::BTreeMap;

/// The sizes of a pass that suit a device.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PassSizes {
    /// The number of tokens that the device adds to a pass at little cost.
    pub(crate) cheap_tokens: usize,
    /// The most tokens in a pass that has a named tenant, for which another tenant may have to wait.
    pub(crate) shared_tokens: usize,
}

impl PassSizes {
    pub(crate) const CPU: Self = Self { cheap_tokens: 4, shared_tokens: 128 };
    pub(crate) const GPU: Self = Self { cheap_tokens: 64, shared_tokens: usize::MAX };
}

#[derive(Debug, Clone, Copy)]
struct Room {
    tokens: usize,
    sequences: usize,
}

/// The room that is left in a pass, in all and for each tenant.
#[derive(Debug)]
pub(crate) struct FairShares {
    all: Room,
    tenants: BTreeMap<u64, Room>,
}

impl FairShares {
    /// Divides a pass of at most these tokens and sequences, given each sequence's tenant and its number
    /// of pending tokens.
    pub(crate) fn new(
        (tokens, sequences): (usize, usize),
        sizes: PassSizes,
        pending: impl Iterator<Item = (u64, usize)>,
    ) -> Self {
        let mut demands = BTreeMap::<u64, usize>::new();
        pending.for_each(|(tenant, tokens)| *demands.entry(tenant).or_default() += tokens);
        let is_shared = demands.keys().any(|tenant| *tenant != 0);
        let all = Room {
            tokens: if is_shared { tokens.min(sizes.shared_tokens) } else { tokens },
            sequences,
        };
        let own = match (demands.len(), demands.values().min()) {
            (count @ 2.., Some(least)) => Room {
                tokens: sizes.cheap_tokens.max(*least).min(all.tokens / count).max(1),
                sequences: (all.sequences / count).max(1),
            },
            _ => all,
        };
        Self { all, tenants: demands.into_keys().map(|tenant| (tenant, own)).collect() }
    }

    pub(crate) fn is_contended(&self) -> bool {
        self.tenants.len() > 1
    }

    pub(crate) const fn has_room(&self) -> bool {
        self.all.tokens > 0 && self.all.sequences > 0
    }

    pub(crate) fn has_room_for(&self, tenant: u64) -> bool {
        self.tenants.get(&tenant).is_some_and(|room| room.tokens > 0 && room.sequences > 0)
    }

    /// Returns the number of tokens that a tenant may still add.
    pub(crate) fn spare_tokens(&self, tenant: u64) -> usize {
        self.tenants.get(&tenant).map_or(0, |room| room.tokens.min(self.all.tokens))
    }

    /// Records that a tenant has added these tokens and sequences, for which it has room.
    pub(crate) fn take(&mut self, tenant: u64, tokens: usize, sequences: usize) {
        for room in self.tenants.get_mut(&tenant).into_iter().chain([&mut self.all]) {
            *room = Room { tokens: room.tokens - tokens, sequences: room.sequences - sequences };
        }
    }
}
