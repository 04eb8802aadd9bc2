//! Stored rows of machines, and of what waits for them.

use super::reliability::Reliability;
use crate::{
    command::arrays::Programs,
    ids::{AccountId, AgreementId, JobId, Key, MachineId, UnitId},
    money::Money,
};
use matrixai_protocol::drilling::Kernel;
use serde::{Deserialize, Serialize};

/// Drills that may run one after another while a lease of a job waits.
pub(crate) const DRILLS_IN_A_ROW_MAX: u32 = 2;

/// What waits for a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueueRow {
    /// Drills that wait for the slot, oldest first, with their attempts.
    pub(crate) drills: Vec<(UnitId, u32)>,
    /// The units that the slot's drill was granted with, itself first, and those of the others that are not committed to yet: one machine
    /// computes them in one go (`drilling/batches.rs`).
    pub(crate) set: Vec<UnitId>,
    /// See `set`.
    pub(crate) along: Vec<(UnitId, u32)>,
    /// Leases of jobs that wait for the slot, oldest first.
    pub(crate) leases: Vec<Lease>,
    /// Units whose commitments are all in: it is to reveal.
    pub(crate) reveals: Vec<UnitId>,
    /// Units whose results are looked at: it is to show the rows behind its own.
    pub(crate) rows: Vec<UnitId>,
    /// Drills that the slot has run since it last ran a lease of a job.
    pub(crate) drills_in_a_row: u32,
    /// The drills of one kernel that it has run since it last ran anything else (`drilling/batches.rs`).
    pub(crate) run: Option<Run>,
}

/// Drills of one kernel, one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// Of which kernel.
    pub(crate) kernel: Kernel,
    /// Ledger time since when, ms.
    pub(crate) since_ms: u64,
    /// Operations of those that were committed to.
    pub(crate) ops: u128,
}

impl QueueRow {
    /// Takes the lease whose turn it is.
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

/// A machine as its worker found it. Provenance: claimed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// Model of the processor.
    pub cpu_model: String,
    /// Cores that the worker may use.
    pub cores: u32,
    /// Instruction-set extensions that matter for speed.
    pub isa: Vec<String>,
    /// Memory, bytes.
    pub ram_bytes: u64,
    /// Disk, bytes.
    pub disk_bytes: u64,
    /// Graphics processors.
    pub gpus: Vec<Gpu>,
    /// Operating system.
    pub os: String,
    /// Where its owner says that it stands; empty if nothing is said.
    pub region: String,
    /// What its disk took for good when the worker first wrote to it, bytes a second.
    pub disk_bytes_per_s: u64,
}

/// A graphics processor of an inventory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpu {
    /// Model.
    pub model: String,
    /// Memory, bytes.
    pub ram_bytes: u64,
}

/// What a compute slot does: one lease at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lease {
    /// A replica of a drilling unit.
    Drill {
        /// Which unit.
        unit: UnitId,
        /// Fencing number.
        attempt: u32,
    },
    /// Virtual workers of a round.
    Train {
        /// Which job.
        job: JobId,
        /// Fencing number.
        attempt: u32,
    },
    /// The replay of a segment.
    Replay {
        /// Which job.
        job: JobId,
        /// Which segment.
        segment: u64,
        /// Fencing number.
        attempt: u32,
    },
    /// Blocks of an array.
    Array {
        /// Which job.
        job: JobId,
        /// Fencing number.
        attempt: u32,
    },
}

/// A granted lease and its times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// What for.
    pub lease: Lease,
    /// Ledger time of the grant, ms.
    pub granted_ms: u64,
    /// Ledger time by which it must be reported, ms.
    pub deadline_ms: u64,
}

/// A machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineRow {
    /// Its id.
    pub id: MachineId,
    /// Its key.
    pub key: Key,
    /// The account that enrolled it and is paid for it.
    pub owner: AccountId,
    /// What its worker found (claimed).
    pub inventory: Inventory,
    /// Ledger time of the enrolment, ms.
    pub enrolled_ms: u64,
    /// Whether a coordinator holds a live session of it.
    pub online: bool,
    /// Ledger time at which `online` last changed, ms.
    pub seen_ms: u64,
    /// Round trip of its session, microseconds (measured).
    pub round_trip_us: u64,
    /// What a session carried to it when a coordinator measured it, bytes a second; 0 before.
    pub network_bytes_per_s: u64,
    /// Revoked by its owner; for good.
    pub revoked: bool,
    /// It gets nothing new: something that it reported was proven wrong, or, if `until_shown`, it has not shown in time what is behind it.
    pub suspended: bool,
    /// See `suspended`.
    pub until_shown: bool,
    /// Who keeps it from getting anything new.
    pub rest: Rest,
    /// Whose programs it runs (its worker's word).
    pub programs: Programs,
    /// Whether its worker declines to drill: then it stays unmeasured.
    pub undrilled: bool,
    /// The job it is rented to.
    pub job: Option<JobId>,
    /// Or the agreement that it is rented under.
    pub agreement: Option<AgreementId>,
    /// What it completed under both, and what failed by its fault.
    pub reliability: Reliability,
    /// What auditors said of it, at most one a quality.
    pub attested: Vec<Attestation>,
    /// What its compute slot does. Granted and freed by `leases.rs` only.
    pub slot: Option<Slot>,
}

impl MachineRow {
    /// Whether it can do what it has: enrolled, not proven wrong, and there.
    pub fn available(&self) -> bool {
        self.online && !self.revoked && !self.proven_wrong()
    }

    /// Whether a result of it was proven wrong: it never takes part again.
    pub fn proven_wrong(&self) -> bool {
        self.suspended && !self.until_shown
    }

    /// Whether it has not shown in time the rows behind a drilling result: it keeps what it has, and gets nothing new before it does.
    pub const fn is_silent(&self) -> bool {
        self.until_shown
    }

    /// Whether whoever rents it has something of it: not if it is away, nor if it is silent and runs nothing any more.
    pub fn serves(&self) -> bool {
        self.available() && !(self.is_silent() && self.slot.is_none())
    }

    /// Whether nobody has rented it.
    pub fn is_free(&self) -> bool {
        self.job.is_none() && self.agreement.is_none()
    }

    /// The wire's status.
    pub fn status(&self) -> &'static str {
        if self.revoked {
            "revoked"
        } else if self.proven_wrong() {
            "suspended"
        } else if !self.online {
            "offline"
        } else if self.is_silent() {
            "silent"
        } else if self.rests() {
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

/// Something that a machine has so much of. Closed; append at the end (stored by position).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Quality {
    /// Cores that the worker may use.
    Cores,
    /// Memory, bytes.
    Ram,
    /// Disk, bytes.
    Disk,
    /// What the disk takes for good, bytes a second.
    DiskSpeed,
    /// What the network carries, bytes a second.
    Network,
    /// Memory of one graphics processor, bytes.
    GpuRam,
}

impl Quality {
    /// All of them.
    pub const ALL: [Quality; 6] =
        [Quality::Cores, Quality::Ram, Quality::Disk, Quality::DiskSpeed, Quality::Network, Quality::GpuRam];

    /// Its name in queries and commands.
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

    /// The quality of a name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|quality| quality.name() == name)
    }
}

/// Who says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Others have measured it.
    Measured,
    /// This auditor says so.
    Attested(AccountId),
    /// The machine or its owner says so.
    Claimed,
}

/// What an auditor said of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attestation {
    /// What of.
    pub quality: Quality,
    /// How much.
    pub value: u64,
    /// The auditor.
    pub by: AccountId,
    /// Ledger time, ms.
    pub at_ms: u64,
}

/// Who keeps a machine from getting anything new.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rest {
    /// Its owner's account.
    pub by_owner: bool,
    /// Its worker, by what it was told on the machine itself.
    pub by_worker: bool,
}

/// A machine's deposit, which is never zero.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StakeRow {
    /// Whose money it is.
    pub owner: AccountId,
    /// Locked on its account.
    pub locked: Money,
    /// Ledger time at which it goes back, ms; none as long as the machine is offered or rented.
    pub returns_ms: Option<u64>,
}

impl Inventory {
    /// Whether the processor multiplies and adds with one rounding, as all with AVX2 or NEON do.
    pub(crate) fn fuses(&self) -> bool {
        self.isa.iter().any(|name| matches!(name.as_str(), "fma" | "avx2" | "neon"))
    }
}
