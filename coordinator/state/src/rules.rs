//! Versions of the rules, which define what [`crate::State::apply`] does and how rows are stored.
//! Each build implements one version. The state machine of every released version is preserved as a
//! WebAssembly module (`coordinator/rules/`), which can always apply that version's entries. A
//! cluster switches once all of its coordinators run the new build, at the first entry that
//! declares the new version (`docs/decisions/0008-rules-are-files.md`).
//!
//! | version | changes |
//! |---|---|
//! | 1 | The initial rules. |
//! | 2 | An offer is accepted only for a machine that is online and benchmarked, so that cheap offers of dead machines no longer use up an entry's matching budget. |
//! | 3 | Any offer is accepted again, as in most clusters. Array tasks are durable as soon as they end, and get a grace period before they are stopped. An unanswered row challenge no longer suspends a machine permanently. A cluster switches its rules automatically. |
//! | 4 | Spot checks continue while hundreds of work units are open. Machines return tasks that were dispatched but not started. Language models can be trained. Jobs can be private and run in containers. Rentals are billed by the second. Machines write blocks. |
//! | 5 | An unreachable machine keeps its tasks for a while. A rented machine is not paid for tasks that it cannot start. GPU containers run only where the worker has tested one. Gangs can have private networks, and jobs can be interactive. Answers of language models are sampled and checked, and so are the tasks of verified programs. Machines can be sold through pools. A catalog sells models, data sets and applications. |
//! | 6 | A job's verifiers must satisfy its verifier query. The coordinators decide disputes by computation, and a vote never burns a deposit. Aggregators sign their steps, and a cut keeps the signed segments that a member has reported. No rental of a gang that cannot connect is paid. An interactive job that rents a machine runs only there, and no task starts on the rental of a closed job. A cluster can tolerate dishonest coordinators, and every cluster signs handovers. The envelopes of open array jobs and of key changes are kept. A training can be in int8 and can recompute activations, and its memory is that of current workers. A training can have the objective DPO or GRPO, whose members are billed for the work that their shares state. Accounts have volumes, can delete a job's data and renew its bucket URLs, and pay for storage if it has a price. A training's tokens can be sharded. Array jobs and volumes can be encrypted, and the envelopes that enrol machines or name recovery keys are kept. The end of a row challenge does not resume the leases of an offline machine, and an interactive job whose seller ends the rental fails. |
//! | 7 | Workers can declare the feature `marked_answers`, which queries can name. An array job's query may have conditions on offers, which bind only its order. A training that ends early keeps its ordered length and the reason. What a machine loses by silence stays in escrow until a final deadline, which burns the deposit of an unfinished game. Clocks and locks on pay stop while the coordinators cannot store evidence. Administrators can pardon a machine, and replace a coordinator with one proposal. An existing account can get its first recovery key. A convicted member's other segments are replayed, and a training in rounds returns to the model before the first false one. A step-synchronous job waits for an absent member that could defend its shares, and agrees on checkpoint 0 again if a conviction returns it there. A training's missed deadlines are excused while the coordinators cannot store checkpoints. A reduction has a fencing token. An array job can limit the number of its running tasks, and a hold recalls its unstarted tasks. Closed jobs, ended offers, settled agreements, deleted volumes and old blocks retire into records, from which a `Recall` restores a job. A machine that has been offline or revoked for 90 days retires its declarations and its envelope. Accounts have budgets for the state. Several machines can copy the tasks of an unreachable one. Accounts have members with delegated keys, budgets and limits, who share their account's machines fairly. A batch can name a project, and usage is summed by day. Administrators can close the network, suspend accounts, cancel jobs, drain machines and delete data, and a lender can cancel a borrower's job. Machines can be lent to any number of accounts, or to all. Trainings run in-house, and an owner's unrented machines check each other's answers. A buyer can sign the rewards of GRPO; the machines are then paid for waiting, and the job ends at a time limit. A redemption is refused if the total redeemed would exceed the total issued. |

pub mod switch;

/// The rules version that this build applies, and with which new clusters start.
pub const NEWEST: u32 = 7;
/// The oldest rules version whose entries this build's native state machine applies.
pub const FIRST: u32 = NEWEST;
/// The first version with private jobs, containers and the features that workers declare for them.
pub const PRIVATE_JOBS: u32 = 4;
/// The first version in which the coordinators decide disputes by computation.
pub const DISPUTES: u32 = 6;
/// The first version in which a cluster can tolerate dishonest coordinators and certify its log.
pub const CERTIFIED_LOG: u32 = 6;
