//! Gated nodes on an unreliable network, and the properties that the honest ones must keep.
//!
//! The liar is two nodes with one key, which each talk to a changing subset of the others (Bano and others,
//! "Twins: BFT systems made robust", 2021). Each runs the real code, so together they sign contradictions.
#![allow(clippy::unwrap_used)]

use super::{
    host::{Conduct, FORGED, FOUNDERS, Host, JOINER, Keys, SCOPE, State},
    lies::{self, RECORDED_FINAL, REPORTED_FINAL},
};
use crate::common::random::Random;
use matrixai_consensus::{
    LogStore as _, MemoryStore, Message,
    gate::{Rule, recovery::StoppedLog},
    wire,
};
use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
};

/// The number of earlier messages that the liar remembers.
const SEEN_MAX: usize = 256;
/// No run has this many elections.
const TERM_MAX: u64 = 10_000;

pub(super) struct Network {
    pub(super) random: Random,
    /// The honest nodes, followed by the twins.
    pub(super) hosts: Vec<Host>,
    pub(super) liar: u64,
    /// The partition that each host is in, and the percentages of messages that are lost or delayed, and that
    /// the liar distorts.
    pub(super) sides: Vec<usize>,
    pub(super) loss: usize,
    pub(super) distortion: usize,
    /// The messages in flight, each with the position of its sender.
    flying: Vec<(usize, Message)>,
    seen: Vec<Vec<u8>>,
    /// The state that the honest nodes have reached at each index.
    pub(super) history: BTreeMap<u64, State>,
    /// The highest index that each honest node has been seen to record as final.
    recorded: BTreeMap<u64, u64>,
    pub(super) snapshots_installed: usize,
}

impl Network {
    pub(super) fn new(seed: u64, tolerates: u32, skipped: Option<Rule>) -> Self {
        let mut random = Random::new(seed);
        let liar = FOUNDERS[random.below(4)];
        let honest = FOUNDERS.into_iter().chain([JOINER]).filter(|id| *id != liar);
        let mut conducts: Vec<_> =
            honest.map(|id| Conduct { id, seed, tolerates, skipped, is_liar: false }).collect();
        let own =
            [Rule::Barriers, Rule::Snapshots, Rule::Commits, Rule::Truncation, Rule::Complaints]
                [random.below(5)];
        conducts
            .extend([Conduct { id: liar, seed, tolerates, skipped: Some(own), is_liar: true }; 2]);
        let (sides, hosts) =
            (vec![0, 0, 0, 0, 0, 1], conducts.into_iter().map(Host::new).collect());
        let (history, recorded) = Default::default();
        Self {
            random,
            hosts,
            liar,
            sides,
            loss: 0,
            distortion: 0,
            flying: vec![],
            seen: vec![],
            history,
            recorded,
            snapshots_installed: 0,
        }
    }

    pub(super) fn honest(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| !host.conduct.is_liar)
    }

    pub(super) fn founders(&self) -> impl Iterator<Item = &Host> {
        self.honest().filter(|host| host.conduct.id != JOINER)
    }

    /// Runs an action on a host. A twin may break its own node's invariants, and then starts again from nothing.
    pub(super) fn act(&mut self, at: usize, action: impl FnOnce(&mut Host)) {
        let host = &mut self.hosts[at];
        if !host.conduct.is_liar {
            action(host);
        } else if catch_unwind(AssertUnwindSafe(|| action(host))).is_err() {
            *host = Host::new(host.conduct);
        }
    }

    /// Advances every clock by a tick, during which messages travel three hops.
    pub(super) fn round(&mut self) {
        (0..self.hosts.len()).for_each(|at| self.act(at, |host| host.node.tick()));
        for _ in 0..3 {
            for at in 0..self.hosts.len() {
                let syncs = self.random.below(100) >= 2 * self.loss;
                self.act(at, |host| host.work(syncs));
                self.collect(at);
            }
            for (from, message) in std::mem::take(&mut self.flying) {
                match self.random.below(100) {
                    chance if chance < self.loss / 2 => {}
                    chance if chance < self.loss => self.flying.push((from, message)),
                    _ => self.deliver(from, &message),
                }
            }
        }
    }

    fn deliver(&mut self, from: usize, message: &Message) {
        let sender = self.hosts[from].conduct.id;
        // The transport authenticates the sender.
        if wire::route(&message.bytes).is_ok_and(|(_, named)| named != sender) {
            return;
        }
        for at in 0..self.hosts.len() {
            if self.hosts[at].conduct.id == message.to && self.are_connected(from, at) {
                self.act(at, |host| host.step(&message.bytes));
            }
        }
    }

    /// Returns whether two hosts are on the same side or one of them is `EVERYWHERE`.
    fn are_connected(&self, one: usize, other: usize) -> bool {
        let sides = [self.sides[one], self.sides[other]];
        !sides.contains(&ISOLATED) && (sides[0] == sides[1] || sides.contains(&EVERYWHERE))
    }

    /// Takes a host's messages and states, and checks those of an honest one.
    fn collect(&mut self, at: usize) {
        let (messages, reached) = (
            std::mem::take(&mut self.hosts[at].outbox),
            std::mem::take(&mut self.hosts[at].reached),
        );
        for mut message in messages {
            if !self.hosts[at].conduct.is_liar {
                self.check_message(at, &message.bytes);
            } else if self.random.below(100) < self.distortion {
                message.bytes = lies::distort(&message.bytes, &self.seen, &mut self.random)
                    .unwrap_or(message.bytes);
            } else if self.distortion > 0 {
                message.bytes = lies::falsify_snapshot(message.bytes);
            }
            if self.random.one_in(32) || lies::has_entries(&message.bytes) && self.random.one_in(2)
            {
                if self.seen.len() == SEEN_MAX {
                    self.seen.swap_remove(self.random.below(SEEN_MAX));
                }
                self.seen.push(message.bytes.clone());
            }
            self.flying.push((at, message));
        }
        let host = &self.hosts[at];
        if host.conduct.is_liar {
            return;
        }
        assert!(host.node.status().term < TERM_MAX, "the liar has raised the term");
        assert!(
            host.node.evidence().iter().all(|of| of.accused() == self.liar),
            "an honest node is accused"
        );
        for (state, data) in reached {
            assert!(data != FORGED, "a forged command is certified");
            assert!(
                FOUNDERS.iter().all(|id| state.at.members.is_voter(*id)),
                "the liar has removed a voter"
            );
            assert!(
                state.decided >= 2 || !state.at.members.contains(JOINER),
                "the liar has added a member"
            );
            assert!(
                *self.history.entry(state.at.index).or_insert(state.clone()) == state,
                "two certified states conflict"
            );
        }
        self.snapshots_installed += std::mem::take(&mut self.hosts[at].restores);
    }

    fn check_message(&mut self, at: usize, bytes: &[u8]) {
        let (host, Some(index)) = (&self.hosts[at], lies::number_at(bytes, REPORTED_FINAL)) else {
            return;
        };
        let recorded = self.recorded.entry(host.conduct.id).or_default();
        if index > *recorded {
            *recorded = lies::number_at(
                MemoryStore::open(&host.disk).unwrap().gate_record(),
                RECORDED_FINAL,
            )
            .unwrap_or(0);
            assert!(index <= *recorded, "a signature has left before it was synced");
        }
    }

    /// Recovers the log from the disks of the honest voters, and checks that they keep every certified entry.
    pub(super) fn check_recovery(&self) {
        let evidence = self
            .honest()
            .find_map(|host| host.node.evidence().first())
            .expect("a halt has left no evidence");
        let opened: Vec<_> = self
            .honest()
            .map(|host| {
                (
                    host,
                    MemoryStore::open(&host.disk).unwrap(),
                    Keys { id: host.conduct.id, is_gullible: false },
                )
            })
            .collect();
        let logs: Vec<_> = opened
            .iter()
            .filter_map(|(host, store, keys)| {
                Some((host, StoppedLog::open(store, &SCOPE, keys).ok()?))
            })
            .collect();
        let reports: Vec<_> = logs.iter().map(|(_, log)| log.report().unwrap()).collect();
        let mut results = Vec::new();
        for (host, log) in &logs {
            let mut state = host.saved.clone();
            match log.recover(evidence, &reports, state.at.index) {
                Ok(entries) => entries.iter().for_each(|entry| state.apply(entry)),
                // Its operator restores another one's snapshot instead.
                Err(matrixai_consensus::gate::recovery::RecoveryError::Behind) => continue,
                Err(error) => panic!("node {} cannot recover: {error}", host.conduct.id),
            }
            let certified = self.history.last_key_value().map(|(_, state)| state);
            assert!(
                certified
                    .is_none_or(|of| of.at.index < state.at.index || of.digest == state.digest),
                "a recovery loses a certified entry"
            );
            results.push((state.at.index, state.digest));
        }
        assert!(!results.is_empty(), "no node can recover");
        assert!(results.iter().all(|result| *result == results[0]), "the recoveries differ");
    }
}

/// The side of a host that reaches nobody, and that of one that reaches all others.
pub(super) const ISOLATED: usize = 8;
pub(super) const EVERYWHERE: usize = 9;
