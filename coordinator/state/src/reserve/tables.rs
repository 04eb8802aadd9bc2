//! The tables of a backed network. They are all empty in other networks.

use crate::{
    ids::{AccountId, Hash, NodeId},
    money::Money,
    part::subsystem,
    rows::reserve::{
        AutomaticRow, ChainEvent, EvmAddress, ReporterRow, ReserveRow, Signature, SignerSet, Stage,
        Subject, WithdrawalRow,
    },
    table::Table,
};

subsystem! {
    /// The reserve contract as the ledger knows it, and the withdrawals from it.
    Reserve {
        pub(super) row: Table<(), ReserveRow, 4> = "reserve",
        /// The address of each coordinator's secp256k1 key, from its first report.
        pub(super) addresses: Table<NodeId, EvmAddress, 64> = "reserve_addresses",
        /// The addresses that the guardians have removed from the signers for ever.
        pub(super) banned: Table<EvmAddress, (), 64> = "reserve_banned",
        pub(super) reporters: Table<NodeId, ReporterRow, 16> = "reserve_reporters",
        /// Each voter's version of the events that are not applied yet, by event number.
        pub(super) votes: Table<(u64, NodeId), ChainEvent, 32> = "reserve_votes",
        /// Each voter's last signature of a change of signers.
        pub(super) change_signatures: Table<NodeId, (Subject, Signature), 16> = "reserve_change_signatures",
        /// Each voter's last signature of a pause.
        pub(super) pause_signatures: Table<NodeId, (Subject, Signature), 16> = "reserve_pause_signatures",
        /// The open withdrawals, by sequence number.
        pub(super) withdrawals: Table<u64, WithdrawalRow, 64> = "withdrawals",
        pub(super) sequences: Table<Hash, u64, 64> = "withdrawal_ids",
        pub(super) by_account: Table<(AccountId, u64), (), 64> = "account_withdrawals",
        /// The unrequested withdrawals, by release time and sequence number.
        pub(super) queue: Table<(u64, u64), (), 64> = "withdrawal_queue",
        /// The sequence numbers of the unexplained withdrawals, by the number of their request's event.
        pub(super) unexplained: Table<u64, u64, 64> = "unexplained_withdrawals",
        /// The signatures of unrequested withdrawals, by sequence number and voter.
        pub(super) signatures: Table<(u64, NodeId), Signature, 64> = "withdrawal_signatures",
        pub(super) automatic: Table<AccountId, AutomaticRow, 64> = "automatic_withdrawals",
        /// The accounts whose automatic withdrawal is due, by the log index at which it became due.
        pub(super) automatic_due: Table<(u64, AccountId), (), 64> = "automatic_due",
        /// The accounts that a pay-in has created in a closed network, and that are not admitted to it.
        pub(super) unadmitted: Table<AccountId, (), 64> = "unadmitted_accounts",
    }
}

impl Reserve {
    /// Records a new contract with its first signers.
    pub(crate) fn init(&mut self, first_block: u64, signers: SignerSet) {
        self.row
            .insert((), ReserveRow { event_block: first_block, signers, ..ReserveRow::default() });
    }

    /// Returns the money that the reserve has minted and the money that it has burned.
    pub(crate) fn totals(&self) -> (Money, Money) {
        self.row.get(&()).map(|row| (row.minted, row.burned)).unwrap_or_default()
    }

    pub(crate) fn count_minted(&mut self, amount: Money) {
        let total = &mut self.head_mut().minted;
        *total = total.checked_add(amount).expect("the ledger has minted this amount");
    }

    pub(crate) fn count_burned(&mut self, amount: Money) {
        let total = &mut self.head_mut().burned;
        *total = total.checked_add(amount).expect("the ledger has burned this amount");
    }

    /// Returns whether an account exists only because of a pay-in to a closed network.
    pub(crate) fn is_unadmitted(&self, account: &AccountId) -> bool {
        self.unadmitted.contains(account)
    }

    /// Treats an account as a member from now on. Returns whether it was not one before.
    pub(crate) fn admit(&mut self, account: &AccountId) -> bool {
        self.unadmitted.remove(account).is_some()
    }

    /// Returns the money that is held for each unexplained withdrawal, with its account.
    pub(crate) fn holds(&self) -> impl Iterator<Item = (AccountId, Money)> {
        self.withdrawals.iter().filter_map(|(_, row)| match row.stage {
            Stage::Unexplained(of) => Some((row.terms.account, of.held)),
            Stage::Unrequested | Stage::Requested { .. } => None,
        })
    }

    pub(super) fn head(&self) -> &ReserveRow {
        self.row.get(&()).expect("a backed network has this row from its genesis")
    }

    pub(super) fn head_mut(&mut self) -> &mut ReserveRow {
        self.row.get_mut(&()).expect("a backed network has this row from its genesis")
    }

    /// Returns the open withdrawal with this id, and its sequence number.
    pub(super) fn find(&self, id: &Hash) -> Option<(u64, WithdrawalRow)> {
        let sequence = *self.sequences.get(id)?;
        Some((sequence, *self.withdrawals.get(&sequence)?))
    }

    /// Returns the sequence numbers of an account's open withdrawals, from `first` on.
    pub(super) fn of_account(&self, account: AccountId, first: u64) -> impl Iterator<Item = u64> {
        self.by_account.range((account, first)..=(account, u64::MAX)).map(|((_, of), ())| *of)
    }

    /// Returns the voters' signatures of a withdrawal.
    pub(super) fn signatures_of(
        &self,
        sequence: u64,
    ) -> impl Iterator<Item = (NodeId, &Signature)> {
        let all = self.signatures.range((sequence, NodeId(0))..=(sequence, NodeId(u64::MAX)));
        all.map(|((_, node), signature)| (*node, signature))
    }

    /// Allocates the sequence number of a new withdrawal.
    pub(super) fn next_sequence(&mut self) -> u64 {
        let head = self.head_mut();
        head.sequence = head.sequence.saturating_add(1);
        head.sequence
    }

    /// Stores a withdrawal with its index entries. It replaces a row with the same sequence number.
    pub(super) fn put(&mut self, sequence: u64, row: WithdrawalRow) {
        self.remove(sequence);
        self.withdrawals.insert(sequence, row);
        self.sequences.insert(row.terms.id, sequence);
        self.by_account.insert((row.terms.account, sequence), ());
        match row.stage {
            Stage::Unrequested => _ = self.queue.insert((row.release_ms, sequence), ()),
            Stage::Requested { .. } => {}
            Stage::Unexplained(of) => _ = self.unexplained.insert(of.event, sequence),
        }
        let total = &mut self.head_mut().withdrawing_tokens;
        *total = total.saturating_add(row.unpaid_tokens().into());
    }

    /// Removes a withdrawal with its index entries and its signatures.
    pub(super) fn remove(&mut self, sequence: u64) {
        let Some(row) = self.withdrawals.remove(&sequence) else { return };
        self.sequences.remove(&row.terms.id);
        self.by_account.remove(&(row.terms.account, sequence));
        match row.stage {
            Stage::Unrequested => _ = self.queue.remove(&(row.release_ms, sequence)),
            Stage::Requested { .. } => {}
            Stage::Unexplained(of) => _ = self.unexplained.remove(&of.event),
        }
        let signers: Vec<NodeId> = self.signatures_of(sequence).map(|(node, _)| node).collect();
        for node in signers {
            self.signatures.remove(&(sequence, node));
        }
        let total = &mut self.head_mut().withdrawing_tokens;
        *total = total.saturating_sub(row.unpaid_tokens().into());
    }

    /// Drops the reports and signatures of the previous era.
    pub(super) fn clear_era(&mut self) {
        self.reporters = Table::new();
        self.votes = Table::new();
        self.signatures = Table::new();
        self.change_signatures = Table::new();
        self.pause_signatures = Table::new();
    }
}
