//! The sizes and limits of encrypted jobs and volumes (§2.14) that the ledger and the clients share.

/// The size of HPKE's encapsulated key and of a sealed 32-byte secret together, in bytes.
pub const SEALED_KEY_BYTES: usize = 32 + 32 + 16;
/// The maximum number of owners that a job trusts. They must fit into a query.
pub const TRUSTED_OWNERS_MAX: usize = 12;
/// The maximum number of sealed keys in one command.
pub const KEYS_PER_COMMAND_MAX: usize = 256;
/// The maximum number of machines that hold the key of one job.
pub const KEY_HOLDERS_MAX: usize = 4_096;
