//! Effective computing power (§4.2, §4.3) is an exponential moving average of the credit earned per
//! day, with a half-life of one week. The average is updated in hourly integer steps, so the same
//! credits always give a bit-identical result.
//!
//! Averages are in units of 2^-20 ut per day. With λ = 2^(-1/168) and c the credit earned in an
//! hour (in 2^-20 ut), the update is
//!
//! ```text
//! E ← round(λ · E) + round((1 − λ) · 24 · c)
//! ```
//!
//! BOINC calls this the recent average credit. A machine that sustains one GFLOPS earns 200 ut per
//! day.

use serde::{Deserialize, Serialize};

/// The length of an accounting hour in milliseconds. Hours are counted from the Unix epoch.
pub const HOUR_MS: u64 = 3_600_000;
/// One ut (the unit of computing power) per day, in the fixed-point unit of the moving averages.
pub const UT: u64 = 1 << 20;
/// The value at which an average stops decaying, because the hourly decay rounds to zero. The value
/// equals 0.00012 ut per day.
pub const DECAY_FLOOR: u64 = 121;

/// The hourly decay factor λ, followed by 1 − λ, both in units of 2^-64. Their sum is 2^64.
const DECAY_Q64: u128 = 0xfef2_29e3_445e_42db;
const GAIN_Q64: u128 = 0x010d_d61c_bba1_bd25;
const HALF_Q64: u128 = 1 << 63;
const HOURS_A_DAY: u128 = 24;
const MICRO: u128 = 1_000_000;

/// The former name of [`DECAY_FLOOR`].
#[deprecated(note = "renamed to `DECAY_FLOOR`")]
pub const REST: u64 = DECAY_FLOOR;

/// Advances a moving average by one hour in which `earned` (in 2^-20 ut) was earned.
#[must_use]
pub const fn after_hour(average: u64, earned: u64) -> u64 {
    let kept = (average as u128 * DECAY_Q64 + HALF_Q64) >> 64;
    let gained = (HOURS_A_DAY * earned as u128 * GAIN_Q64 + HALF_Q64) >> 64;
    saturate(kept + gained)
}

/// Converts computing power from micro-ut to units of 2^-20 ut, rounding to the nearest.
#[must_use]
pub const fn from_micro(micro_ut: u64) -> u64 {
    saturate(((micro_ut as u128 * UT as u128) + MICRO / 2) / MICRO)
}

/// Converts computing power from units of 2^-20 ut to micro-ut, rounding down.
#[must_use]
pub const fn to_micro(units: u64) -> u64 {
    saturate(units as u128 * MICRO / UT as u128)
}

/// Converts an average daily credit E to Whetstone operations per second on the reference core,
/// which is E/200 GFLOPS.
#[must_use]
pub const fn ops_per_s(average: u64) -> u64 {
    saturate(average as u128 * (1_000_000_000 / 200) / UT as u128)
}

const fn saturate(wide: u128) -> u64 {
    if wide > u64::MAX as u128 { u64::MAX } else { wide as u64 }
}

/// A moving average whose decay can be suspended while its owner has no opportunity to earn.
///
/// Suspension must not be profitable: a machine that is always suspended but still earns something
/// would otherwise accumulate power without bound. The ordinary average therefore continues in the
/// background, and the suspended value rises only when the ordinary one exceeds it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Average {
    /// The value of the moving average of computing power that is in effect.
    pub value: u64,
    /// The value that the average would have if its decay had never been suspended. It never
    /// exceeds `value`.
    plain: u64,
}

impl Average {
    /// Advances the average by one hour in which `earned` was earned. If `held` is true, the
    /// average does not decay in that hour.
    #[must_use]
    pub const fn after_hour(self, earned: u64, held: bool) -> Self {
        let plain = after_hour(self.plain, earned);
        let value = if !held {
            after_hour(self.value, earned)
        } else if plain > self.value {
            plain
        } else {
            self.value
        };
        Self { value, plain }
    }

    /// Returns whether the average has decayed so far that further hours without credit no longer
    /// change it.
    #[must_use]
    pub const fn is_at_floor(self) -> bool {
        self.value <= DECAY_FLOOR
    }
}

/// The formula that combines the computing power from benchmarks (drilling), D, and from training,
/// T, into effective power.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Combination {
    /// Effective computing power is 0.4 D + 0.6 T, where D is earned by benchmarks and T by
    /// training.
    #[default]
    Additive,
    /// The formula 0.4 D + 0.6 T·D, as printed in a damaged copy of the MatrixAI litepaper. Under
    /// this formula two machines are worth less than one of twice the size, and training without
    /// drilling is worth nothing.
    LiteralProduct,
}

impl Combination {
    /// All formulas for combining the computing power from benchmarks and from training.
    pub const ALL: [Combination; 2] = [Combination::Additive, Combination::LiteralProduct];

    /// Returns the formula's name as used in the genesis and in proposals.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Combination::Additive => "additive",
            Combination::LiteralProduct => "literal-product",
        }
    }
}

/// The policy that determines how much of a machine's credit counts towards its effective power.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerPolicy {
    /// The formula that combines the computing power from benchmarks (drilling) and from training.
    pub combination: Combination,
    /// The computing power from training is capped at this multiple of the power from benchmarks
    /// (drilling), plus `training_free_ut`.
    pub training_times: u32,
    /// The training power that counts without any drilling, in ut per day. The cap exists because
    /// an owner can order training jobs from their own machines, whereas nobody can order drilling.
    pub training_free_ut: u32,
}

impl Average {
    /// The former name of [`Average::is_at_floor`].
    #[deprecated(note = "renamed to `is_at_floor`")]
    #[must_use]
    pub const fn rests(self) -> bool {
        self.is_at_floor()
    }
}

impl Default for PowerPolicy {
    fn default() -> Self {
        Self { combination: Combination::Additive, training_times: 10, training_free_ut: 2_000 }
    }
}

impl PowerPolicy {
    /// Returns the effective power of a machine with these averages, in 2^-20 ut per day, rounded
    /// down.
    #[must_use]
    pub fn effective(&self, drilling: u64, training: u64) -> u64 {
        let (drilled, one) = (u128::from(drilling), u128::from(UT));
        let cap =
            u128::from(self.training_times) * drilled + u128::from(self.training_free_ut) * one;
        let trained = u128::from(training).min(cap);
        let trained = match self.combination {
            Combination::Additive => trained,
            Combination::LiteralProduct => (trained * drilled) / one,
        };
        // Benchmark power has the weight 2/5 = 0.4, and training power has the weight 3/5 = 0.6.
        saturate((2 * drilled).saturating_add(trained.saturating_mul(3)) / 5)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the known answers for earning 1 ut every hour for two weeks and nothing afterwards.
    fn known_answers(mut step: impl FnMut(u64, u64) -> u64) {
        let mut average = 0;
        for hour in 1..=672 {
            average = step(average, if hour <= 336 { UT } else { 0 });
            match hour {
                1 => assert_eq!(average, 103_617),
                168 => assert_eq!(average, 12_582_889),
                336 => assert_eq!(average, 18_874_343),
                672 => assert_eq!(average, 4_718_590),
                _ => {}
            }
        }
    }

    #[test]
    fn averages_have_their_known_answers() {
        assert_eq!(DECAY_Q64 + GAIN_Q64, 1 << 64);
        known_answers(after_hour);
    }

    #[test]
    fn averages_follow_the_formula_in_reals() {
        // Compare with BOINC's double-precision formula for the same credits.
        let mut average = 0;
        let mut real = 0.0_f64;
        let kept = 0.5_f64.powf(1.0 / 168.0);
        for hour in 0..5_000_u64 {
            let earned = (hour % 7) * UT / 3;
            average = after_hour(average, earned);
            real = real * kept + (1.0 - kept) * 24.0 * (earned as f64 / UT as f64);
            assert!(
                (average as f64 / UT as f64 - real).abs() < 2e-4,
                "hour {hour}: {average} and {real}"
            );
        }
    }

    #[test]
    fn an_idle_year_leaves_nothing_that_counts_and_nothing_overflows() {
        let mut average = u64::MAX;
        for _ in 0..24 * 365 * 2 {
            let next = after_hour(average, 0);
            assert!(next <= average);
            average = next;
        }
        assert_eq!(average, DECAY_FLOOR);
        assert_eq!(
            (after_hour(DECAY_FLOOR, 0), after_hour(DECAY_FLOOR + 1, 0)),
            (DECAY_FLOOR, DECAY_FLOOR)
        );
        assert_eq!(after_hour(u64::MAX, u64::MAX), u64::MAX);
        assert_eq!(
            (from_micro(1_000_000), to_micro(UT), from_micro(u64::MAX)),
            (UT, 1_000_000, u64::MAX)
        );
    }

    #[test]
    fn held_averages_never_fall_and_gain_nothing_by_it() {
        let mut held = Average::default();
        known_answers(|_, earned| {
            held = held.after_hour(earned, false);
            held.value
        });
        let before = held.value;
        // With decay suspended for a month and a tenth of the earlier earnings, the average stays
        // unchanged.
        for _ in 0..720 {
            held = held.after_hour(UT / 10, true);
            assert_eq!(held.value, before);
        }
        // With decay suspended for a year at full earnings, the average never gains more than an
        // ordinary one.
        let mut plain = held.plain;
        for _ in 0..8_760 {
            held = held.after_hour(UT, true);
            plain = after_hour(plain, UT);
            assert_eq!(held.value, plain.max(before));
        }
        assert!(held.value <= 24 * UT);
        let free = held.after_hour(0, false);
        assert!(free.value < held.value && !free.is_at_floor());
    }

    #[test]
    fn policies() {
        let additive = PowerPolicy::default();
        assert_eq!(additive.effective(10 * UT, 20 * UT), 16 * UT);
        assert_eq!(additive.effective(0, 20 * UT), 12 * UT);
        // The computing power from training is capped at 10 D + 2,000 ut, where D is the power from
        // benchmarks.
        assert_eq!(additive.effective(0, 1_000_000 * UT), 1_200 * UT);
        assert_eq!(additive.effective(100 * UT, 1_000_000 * UT), 1_840 * UT);
        let product = PowerPolicy { combination: Combination::LiteralProduct, ..additive };
        assert_eq!(product.effective(10 * UT, 20 * UT), 124 * UT);
        assert_eq!(product.effective(0, 20 * UT), 0);
        assert_eq!(product.effective(u64::MAX, u64::MAX), u64::MAX);
        let uncapped = PowerPolicy { training_times: u32::MAX, ..additive };
        assert_eq!(uncapped.effective(u64::MAX, u64::MAX), u64::MAX);
        // A sustained rate of one GFLOPS corresponds to 200 ut per day.
        assert_eq!(ops_per_s(200 * UT), 1_000_000_000);
    }
}
