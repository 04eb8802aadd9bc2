//! Keeps a dispute's player in memory between two rounds, so that it need not repeat the work.

use super::{checked_files::CheckedFiles, tenants::Tenant};
use matrixai_referee::Player;
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// The time for which a player waits for its next round.
const RETENTION: Duration = Duration::from_secs(600);

/// A player with the files from which it computes.
#[derive(Debug)]
pub(super) struct CheckedPlayer {
    pub(super) player: Player,
    pub(super) files: Arc<CheckedFiles>,
    /// Whether the machine was paused when the player's threads were started.
    pub(super) is_paused: bool,
}

/// The player of the newest game. The ledger gives a machine one game at a time.
#[derive(Debug, Default)]
pub(crate) struct IdlePlayers(Mutex<Option<IdlePlayer>>);

#[derive(Debug)]
struct IdlePlayer {
    dispute: [u8; 20],
    player: CheckedPlayer,
    since: Instant,
    /// The tenant whose cached files are the player's inputs.
    _tenant: Option<Arc<Tenant>>,
}

impl IdlePlayers {
    /// Takes a dispute's player, and frees the memory of any other.
    pub(super) fn take(&self, dispute: [u8; 20]) -> Option<CheckedPlayer> {
        let idle = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        idle.filter(|idle| idle.dispute == dispute).map(|idle| idle.player)
    }

    /// Frees the player of a dispute that is closed.
    pub(super) fn forget(&self, dispute: [u8; 20]) {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        idle.take_if(|idle| idle.dispute == dispute);
    }

    pub(super) fn keep(
        self: &Arc<Self>,
        dispute: [u8; 20],
        player: CheckedPlayer,
        tenant: Option<Arc<Tenant>>,
    ) {
        let (players, since) = (Arc::clone(self), Instant::now());
        let idle = IdlePlayer { dispute, player, since, _tenant: tenant };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(idle);
        tokio::spawn(async move {
            tokio::time::sleep(RETENTION).await;
            players
                .0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take_if(|idle| idle.since == since);
        });
    }
}
