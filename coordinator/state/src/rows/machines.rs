//! Stored rows of machines and of their work queues.

use super::reliability::Reliability;
use crate::{
    command::arrays::Programs,
    ids::{AccountId, AgreementId, JobId, Key, MachineId, UnitId},
    money::Money,
};
use matrixai_protocol::drilling::Kernel;
use serde::{Deserialize, Serialize};

/// The maximum number of benchmark (drilling) leases that a machine may run consecutively while a
/// job's lease is waiting.
pub(crate) const DRILLS_IN_A_ROW_MAX: u32 = 2;

/// The work that is queued for a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueueRow {
    /// The benchmark (drilling) work units that are waiting for the machine's compute slot, oldest
    /// first, with their fencing tokens.
    pub(crate) drills: Vec<(UnitId, u32)>,
    /// The set of work units that were assigned together with the one in the slot, which is listed
    /// first. The machine computes them as one batch (`drilling/batches.rs`).
    pub(crate) set: Vec<UnitId>,
    /// The other benchmark work units of the batch `set` whose results are not committed yet, with
    /// their fencing tokens.
    pub(crate) along: Vec<(UnitId, u32)>,
    /// The job leases that are waiting for the machine's compute slot, oldest first.
    pub(crate) leases: Vec<Lease>,
    /// The benchmark work units whose results the machine must reveal, because all machines have
    /// sent their commitments.
    pub(crate) reveals: Vec<UnitId>,
    /// The benchmark work units for which the machine must answer a row challenge, which requests
    /// the per-row digests behind its result.
    pub(crate) rows: Vec<UnitId>,
    /// The number of benchmark (drilling) leases that the machine has run since its last job lease.
    pub(crate) drills_in_a_row: u32,
    /// The machine's current uninterrupted run of benchmark work units with one kernel
    /// (`drilling/batches.rs`).
    pub(crate) run: Option<DrillRun>,
}

/// A machine's uninterrupted run of benchmark (drilling) work units of one kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DrillRun {
    /// The benchmark kernel that the work units run.
    pub(crate) kernel: Kernel,
    /// The ledger time at which this run of benchmark work units started, in ms.
    pub(crate) since_ms: u64,
    /// The number of operations in those benchmark work units of the run whose results are
    /// committed.
    pub(crate) ops: u128,
}

impl QueueRow {
    /// Removes and returns the next lease that the machine should run.
    pub(crate) fn next(&mut self) -> Option<Lease> {
        let drill = match self.drills_in_a_row < DRILLS_IN_A_ROW_MAX || self.leases.is_empty() {
            true if !self.drills.is_empty() => Some(self.drills.remove(0)),
            true | false => None,
        };
        if let Some((unit, attempt)) = drill {
            self.drills_in_a_row = self.drills_in_a_row.saturating_add(1);
            return Some(Lease::Drill { unit, attempt });
        }
        if self.leases.is_empty() {
            return None;
        }
        self.drills_in_a_row = 0;
        Some(self.leases.remove(0))
    }
}

/// A machine's hardware, as its worker claims to have detected it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The CPU model.
    pub cpu_model: String,
    /// The number of cores that the worker may use.
    pub cores: u32,
    /// The instruction set extensions that affect speed.
    pub isa: Vec<String>,
    /// The memory size, in bytes.
    pub ram_bytes: u64,
    /// The disk size, in bytes.
    pub disk_bytes: u64,
    /// The machine's GPUs.
    pub gpus: Vec<Gpu>,
    /// The operating system.
    pub os: String,
    /// The region that the owner declares for the machine. It is empty if none is declared.
    pub region: String,
    /// The disk's durable write speed when the worker first measured it, in bytes per second.
    pub disk_bytes_per_s: u64,
}

/// A GPU in a machine's inventory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpu {
    /// The GPU's model name.
    pub model: String,
    /// The GPU's memory size, in bytes.
    pub ram_bytes: u64,
}

/// A lease that can occupy a machine's compute slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lease {
    /// A lease to compute one replica of a benchmark (drilling) work unit.
    Drill {
        /// The benchmark work unit that is leased.
        unit: UnitId,
        /// The lease's fencing token.
        attempt: u32,
    },
    /// A lease to compute some virtual workers (fixed shares of the data) of a training round.
    Train {
        /// The training job whose segment is replayed.
        job: JobId,
        /// The lease's fencing token.
        attempt: u32,
    },
    /// A lease to recompute a segment of a training job in order to verify it.
    Replay {
        /// The training job whose segment is replayed.
        job: JobId,
        /// The index of the training segment to replay.
        segment: u64,
        /// The lease's fencing token.
        attempt: u32,
    },
    /// A lease to run some chunks (ranges of tasks) of an array job.
    Array {
        /// The array job that the lease belongs to.
        job: JobId,
        /// The lease's fencing token.
        attempt: u32,
    },
}

/// The lease in a machine's compute slot, with its times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The lease that occupies the machine's compute slot.
    pub lease: Lease,
    /// The ledger time at which the lease got the slot, in ms.
    pub granted_ms: u64,
    /// The ledger time by which the lease must be reported, in ms.
    pub deadline_ms: u64,
}

/// An enrolled machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineRow {
    /// The machine's id.
    pub id: MachineId,
    /// The machine's public key.
    pub key: Key,
    /// The account that enrolled the machine and is paid for it.
    pub owner: AccountId,
    /// The hardware that the machine's worker claims to have detected.
    pub inventory: Inventory,
    /// The ledger time of the enrolment, in ms.
    pub enrolled_ms: u64,
    /// Whether a coordinator has a live session with the machine.
    pub online: bool,
    /// The ledger time at which `online` last changed, or the machine returned from retirement, in ms.
    pub seen_ms: u64,
    /// The measured round-trip time of the machine's session, in microseconds.
    pub round_trip_us: u64,
    /// The measured network throughput to the machine, in bytes per second, or 0 before it is
    /// measured.
    pub network_bytes_per_s: u64,
    /// Whether the owner has permanently revoked the machine.
    pub revoked: bool,
    /// Whether the machine is barred from new work, either because a result was proven wrong or
    /// because of an unanswered row challenge (`until_answered`).
    pub suspended: bool,
    /// Whether the suspension lasts only until the machine answers an overdue row challenge.
    pub until_answered: bool,
    /// Whether the machine's owner or its worker has paused it.
    pub pause: PauseState,
    /// The accounts whose programs the machine runs, as its worker declares.
    pub programs: Programs,
    /// Whether the worker has opted out of benchmarking (drilling), so that the machine's speed is
    /// never measured.
    pub undrilled: bool,
    /// The training job to which the machine is rented, if any.
    pub job: Option<JobId>,
    /// The agreement under which the machine is rented, if any.
    pub agreement: Option<AgreementId>,
    /// The numbers of jobs and agreements that the machine completed and that failed through its
    /// fault.
    pub reliability: Reliability,
    /// The auditors' attestations of the machine's hardware, at most one for each quality, such as
    /// the memory size.
    pub attested: Vec<QualityAttestation>,
    /// The lease in the machine's compute slot. Only the scheduler and `leases.rs` assign and free
    /// it.
    pub slot: Option<Slot>,
}

impl MachineRow {
    /// Returns whether the machine can continue its work: it is online, not revoked, and not proven
    /// wrong.
    pub fn available(&self) -> bool {
        self.online && !self.revoked && !self.proven_wrong()
    }

    /// Returns whether one of the machine's results was proven wrong, which excludes it
    /// permanently.
    pub fn proven_wrong(&self) -> bool {
        self.suspended && !self.until_answered
    }

    /// Returns whether the machine has an overdue row challenge. It keeps its current work, but
    /// gets no new work until it answers.
    pub const fn is_unresponsive(&self) -> bool {
        self.until_answered
    }

    /// Returns whether the machine is of use to its buyer. It is not if it is offline, or if it is
    /// unresponsive and has no work left.
    pub fn serves(&self) -> bool {
        self.available() && !(self.is_unresponsive() && self.slot.is_none())
    }

    /// Returns whether the machine is not rented.
    pub fn is_free(&self) -> bool {
        self.job.is_none() && self.agreement.is_none()
    }

    /// Returns the name of the machine's status in API messages.
    pub fn status(&self) -> &'static str {
        if self.revoked {
            "revoked"
        } else if self.proven_wrong() {
            "suspended"
        } else if !self.online {
            "offline"
        } else if self.is_unresponsive() {
            "silent"
        } else if self.is_paused() {
            if self.is_free() && self.slot.is_none() { "resting" } else { "draining" }
        } else if !self.is_free() {
            "rented"
        } else if self.slot.is_some_and(|slot| matches!(slot.lease, Lease::Array { .. })) {
            "working"
        } else if self.slot.is_some() {
            "drilling"
        } else {
            "idle"
        }
    }
}

/// A measurable property of a machine. Variants are stored by position, so add new ones only at the
/// end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Quality {
    /// The number of cores that the worker may use.
    Cores,
    /// The memory size, in bytes.
    Ram,
    /// The disk size, in bytes.
    Disk,
    /// The disk's durable write speed, in bytes per second.
    DiskSpeed,
    /// The network throughput, in bytes per second.
    Network,
    /// The memory size of one GPU, in bytes.
    GpuRam,
}

impl Quality {
    /// All hardware qualities of a machine.
    pub const ALL: [Quality; 6] = [
        Quality::Cores,
        Quality::Ram,
        Quality::Disk,
        Quality::DiskSpeed,
        Quality::Network,
        Quality::GpuRam,
    ];

    /// Returns the hardware quality's name in queries and commands.
    pub const fn name(self) -> &'static str {
        match self {
            Quality::Cores => "cores",
            Quality::Ram => "ram",
            Quality::Disk => "disk",
            Quality::DiskSpeed => "disk.speed",
            Quality::Network => "network",
            Quality::GpuRam => "gpu_ram",
        }
    }

    /// Returns the hardware quality with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|quality| quality.name() == name)
    }
}

/// The source of the value of a machine's hardware quality, such as its memory size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QualitySource {
    /// The cluster has measured the value of the hardware quality.
    Measured,
    /// This auditor has attested the value of the hardware quality.
    Attested(AccountId),
    /// The machine or its owner claims the value of the hardware quality.
    Claimed,
}

/// An auditor's attestation of one hardware quality of a machine, such as its memory size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QualityAttestation {
    /// The hardware quality that the auditor attests.
    pub quality: Quality,
    /// The value that the auditor attests for the hardware quality.
    pub value: u64,
    /// The auditor who made the attestation.
    pub by: AccountId,
    /// The ledger time of the attestation, in ms.
    pub at_ms: u64,
}

/// The parties that have paused a machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseState {
    /// Whether the owner's account has paused the machine.
    pub by_owner: bool,
    /// Whether the worker was paused on the machine itself.
    pub by_worker: bool,
}

/// A machine's security deposit, which is never zero.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StakeRow {
    /// The account that made the security deposit.
    pub owner: AccountId,
    /// The amount that is locked on the owner's account as the security deposit.
    pub locked: Money,
    /// The ledger time at which the deposit is refunded, in ms, or `None` while the machine is
    /// offered or rented.
    pub returns_ms: Option<u64>,
}

impl Inventory {
    /// Returns whether the CPU has fused multiply-add, as all CPUs with AVX2 or NEON do.
    pub(crate) fn has_fma(&self) -> bool {
        self.isa.iter().any(|name| matches!(name.as_str(), "fma" | "avx2" | "neon"))
    }
}

/// One coordinator's report that a machine is online or lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Observation {
    pub(crate) node: crate::ids::NodeId,
    pub(crate) is_lost: bool,
    /// The length of the silence in ms for a lost machine, and the round-trip time in µs otherwise.
    pub(crate) value: u64,
    /// The ledger time of the report, in ms.
    pub(crate) at_ms: u64,
}
