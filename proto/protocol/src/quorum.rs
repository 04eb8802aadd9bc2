//! The numbers of coordinators whose word counts, if up to f of them are dishonest.

/// Returns the smallest number of voters that can tolerate f dishonest ones, which is 3f + 1.
pub const fn voters_min(tolerates: u32) -> usize {
    (tolerates as usize).saturating_mul(3).saturating_add(1)
}

/// Returns q = ⌊(n + f) / 2⌋ + 1 for n voters. Any two sets of that size share an honest voter (Malkhi and
/// Reiter, "Byzantine quorum systems", 1998). For f = 0 it is a majority.
pub const fn certifying(voters: usize, tolerates: u32) -> usize {
    (voters.saturating_add(tolerates as usize) / 2).saturating_add(1)
}

/// Returns f + 1, the smallest number of voters that includes an honest one.
pub const fn one_honest(tolerates: u32) -> usize {
    (tolerates as usize).saturating_add(1)
}
