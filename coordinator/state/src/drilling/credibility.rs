//! Quorum size for adaptive campaigns: a unit goes to the fewest machines whose agreement is
//! correct with the target probability (Sarmenta 2001, "Sabotage-tolerance mechanisms for volunteer
//! computing systems"; protocol.md §1.2).
//!
//! If cheaters are removed when caught, a machine that has been right k times in a row is wrong
//! with probability f/(1-f)/(k e), and an unchecked machine is wrong with probability f. Results
//! that agree are wrong only if every one of them is wrong.

/// The value 1 in 32-bit fixed point.
const ONE: u128 = 1 << 32;
/// The assumed fraction of machines that would cheat: f = 0.2.
const SABOTEURS: u128 = ONE / 5;
/// The error bound for a machine that has been right once: f / (1 - f) / e = 0.0919698603.
const CHECKED: u128 = 395_007_542;
/// At most one accepted result in this many may be wrong: θ = 0.9999.
const WRONG_ONE_IN: u128 = 10_000;

/// Returns how many of the sampled machines are needed for a credible result, given each machine's
/// streak of correct results. The count is at least `minimum`, and covers all machines if the
/// target cannot be reached.
pub(super) fn quorum_size(right_in_a_row: impl IntoIterator<Item = u32>, minimum: usize) -> usize {
    let (mut all_right, mut all_wrong, mut count) = (ONE, ONE, 0usize);
    for right in right_in_a_row {
        let wrong =
            CHECKED.checked_div(right.into()).map_or(SABOTEURS, |wrong| wrong.min(SABOTEURS));
        all_wrong = scaled(all_wrong, wrong);
        all_right = scaled(all_right, ONE.saturating_sub(wrong));
        count = count.saturating_add(1);
        if count >= minimum
            && all_wrong.saturating_mul(WRONG_ONE_IN) <= all_right.saturating_add(all_wrong)
        {
            return count;
        }
    }
    count
}

/// Multiplies two fixed-point probabilities, rounding up so that the chance of error is never
/// underestimated.
fn scaled(share: u128, by: u128) -> u128 {
    share.saturating_mul(by).div_ceil(ONE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proven_machines_need_fewer_partners() {
        let check = |rights: &[u32], expect| {
            assert_eq!(quorum_size(rights.iter().copied(), 2), expect, "{rights:?}")
        };
        // A credibility of 0.9908 each gives 0.99991 for two machines; 0.9898 each gives only
        // 0.99989.
        check(&[10; 7], 2);
        check(&[9; 7], 3);
        check(&[1_000_000; 7], 2);
        // A credibility of 0.8 each gives 0.985 for three machines and 0.99994 for seven.
        check(&[0; 3], 3);
        check(&[0; 7], 7);
        check(&[0, 100, 100, 0, 0, 0, 0], 3);
        check(&[], 0);
    }
}
