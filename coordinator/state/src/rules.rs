//! Versions of the rules: what [`crate::State::apply`] does, and how rows are stored. A program knows one version. The state machine
//! of each released version is kept as a module (`coordinator/rules/`), which applies that version's entries for ever; a
//! cluster changes over once all its coordinators have the new program, with the first entry that names the new version
//! (`docs/decisions/0008-rules-are-files.md`).
//!
//! | version | what changes |
//! |---|---|
//! | 1 | the first |
//! | 2 | an offer is taken only of a machine that is online and measured: dead cheap offers no longer use up what matching may cost in an entry |
//! | 3 | any offer is taken again, as most clusters had it; tasks of arrays are safe as soon as they have ended, and are told before they are ended; silence suspends no machine; a cluster changes its rules by itself |
//! | 4 | spot checks go on while hundreds of units are open; machines give back tasks that they had begun to hand out and did not begin; language models are trained; jobs are private and run in containers; rents are paid by the second; machines write blocks |
//! | 5 | an unreachable machine keeps its tasks for a while; a rented machine is not paid for tasks that it cannot start; GPU containers run only where the worker has tried one |

pub mod switch;

/// The rules that this program applies, and that new clusters begin with.
pub const NEWEST: u32 = 5;
/// The oldest whose entries this program's own state machine applies.
pub const FIRST: u32 = NEWEST;
/// The first version with private jobs, containers and the features that workers declare for them.
pub const PRIVATE_JOBS: u32 = 4;
