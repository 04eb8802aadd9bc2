//! Disputes, which decide between machines whose results differ (protocol.md §2.7).
//!
//! ```text
//! queued ─ funded → playing ─ the parties have moved → judging ─┬→ verdict
//!                      ↑                                         │
//!                      └──────── a quorum selects one step ──────┘
//! ```
//! Each kind of job samples and compares results in its own way, and asks `vote.rs` what a comparison
//! leads to. If both machines can play, that is a game. The parties then post hashes until they differ
//! in a step that is small enough for every coordinator to compute. The state machine computes nothing
//! of this: it keeps the turns, the clocks and the money, and counts the coordinators' findings.
//!
//! | module | responsibility |
//! |---|---|
//! | `vote` | chooses between a game and a vote, and counts the vote |
//! | `claims` | states the disputed results as claims |
//! | `opening`, `challenges` | open a dispute for a verifier, or for a buyer |
//! | `turns` | starts games, and keeps their clocks and indexes |
//! | `hearings` | handles moves, findings and timers |
//! | `standing` | tells whether a party has already lost its pay |
//! | `funds` | reserves bonds and pays costs |
//! | `debts` | collects the costs that a bond has not covered, in a backed network |
//! | `verdicts` | punishes the loser and resumes the job |
//! | `escrow` | holds what a silent machine has lost, and ends its game at the final deadline |
//! | `stalls` | stops all clocks while the coordinators cannot store evidence |

pub(crate) mod challenges;
pub(crate) mod claims;
pub(crate) mod debts;
pub(crate) mod escrow;
pub(crate) mod funds;
pub(crate) mod hearings;
pub(crate) mod opening;
pub(crate) mod quorum;
pub(crate) mod stalls;
mod standing;
pub(crate) mod tables;
pub(crate) mod turns;
mod verdicts;
pub(crate) mod views;
pub(crate) mod vote;

pub use crate::rows::disputes::{
    DisputeRound, DisputeRow, DisputeStage, EscrowRow, Finding, FindingKind, Party, Player, Side,
    Subject, Verdict,
};
