//! A statistical condition of the proof as a receipt shows it: its statistics, their thresholds and
//! a verdict.

use matrixai_protocol::Hash;

/// The condition S0 on the initial weights, and the six statistical conditions V1 to V6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConditionKind {
    Start,
    Progress,
    Continuity,
    Distribution,
    Independence,
    Approach,
    Nearness,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionVerdict {
    Holds,
    Failed,
    /// There are too few checkpoints, weights or rows for the statistics to be meaningful.
    TooFew,
    /// The condition concerns randomly initialised weights, but training started from a base model. Or it
    /// concerns the descent of a fixed loss, which GRPO does not have.
    NotApplicable,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Threshold {
    AtMost(f64),
    AtLeast(f64),
    Below(f64),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Statistic {
    pub name: &'static str,
    pub value: f64,
    pub threshold: Threshold,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Condition {
    pub kind: ConditionKind,
    /// The statistics that could be computed for this job. All of them must meet their thresholds.
    pub statistics: Vec<Statistic>,
    pub verdict: ConditionVerdict,
}

impl ConditionKind {
    /// Returns the short name and the description of this condition of the proof of training.
    #[must_use]
    pub const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Start => ("S0", "start as ordered"),
            Self::Progress => ("V1", "progress"),
            Self::Continuity => ("V2", "continuity"),
            Self::Distribution => ("V3", "first distribution"),
            Self::Independence => ("V4", "independence"),
            Self::Approach => ("V5", "falling distance"),
            Self::Nearness => ("V6", "end near start"),
        }
    }
}

impl ConditionVerdict {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Holds => "holds",
            Self::Failed => "failed",
            Self::TooFew => "too few",
            Self::NotApplicable => "not applicable",
        }
    }
}

impl Threshold {
    /// Returns the threshold's comparison operator and limit.
    #[must_use]
    pub const fn parts(self) -> (&'static str, f64) {
        match self {
            Self::AtMost(limit) => ("<=", limit),
            Self::AtLeast(limit) => (">=", limit),
            Self::Below(limit) => ("<", limit),
        }
    }

    pub(crate) const fn on(self, name: &'static str, value: f64) -> Statistic {
        Statistic { name, value, threshold: self }
    }

    /// Returns the statistic for the worst of the values, where NaN counts as worst, or `None` if
    /// there are no values.
    pub(crate) fn on_worst(
        self,
        name: &'static str,
        values: impl Iterator<Item = f64>,
    ) -> Option<Statistic> {
        let is_worse = |value: f64, than: f64| match self {
            Self::AtMost(_) | Self::Below(_) => value > than,
            Self::AtLeast(_) => value < than,
        };
        let worst =
            values.reduce(
                |worst, value| if value.is_nan() || is_worse(value, worst) { value } else { worst },
            );
        worst.map(|value| self.on(name, value))
    }
}

impl Statistic {
    /// Whether the statistic's value meets its threshold. NaN never does.
    #[must_use]
    pub fn holds(&self) -> bool {
        match self.threshold {
            Threshold::AtMost(limit) => self.value <= limit,
            Threshold::AtLeast(limit) => self.value >= limit,
            Threshold::Below(limit) => self.value < limit,
        }
    }
}

impl Condition {
    #[must_use]
    pub fn failed(&self) -> bool {
        self.verdict == ConditionVerdict::Failed
    }

    /// Builds a condition from the statistics that could be computed. The verdict is "too few" if
    /// there are none.
    pub(crate) fn from_statistics(
        kind: ConditionKind,
        statistics: impl IntoIterator<Item = Option<Statistic>>,
    ) -> Self {
        let statistics: Vec<Statistic> = statistics.into_iter().flatten().collect();
        let verdict = match statistics.as_slice() {
            [] => ConditionVerdict::TooFew,
            all if all.iter().all(Statistic::holds) => ConditionVerdict::Holds,
            _ => ConditionVerdict::Failed,
        };
        Self { kind, statistics, verdict }
    }

    /// Changes the verdict to "too few" unless the sample is large enough. The statistics are still
    /// reported.
    pub(crate) fn require_sample(self, enough: bool) -> Self {
        if enough { self } else { Self { verdict: ConditionVerdict::TooFew, ..self } }
    }

    pub(crate) const fn not_applicable(kind: ConditionKind) -> Self {
        Self { kind, statistics: Vec::new(), verdict: ConditionVerdict::NotApplicable }
    }

    /// Evaluates condition S0, which requires that training started from the ordered weights. It
    /// compares the hash of the initial weights that the spec determines with that of checkpoint 0.
    pub(crate) fn start(ordered: &Hash, committed: &Hash) -> Self {
        let bits: u32 = ordered.iter().zip(committed).map(|(a, b)| (a ^ b).count_ones()).sum();
        Self::from_statistics(
            ConditionKind::Start,
            [Some(Threshold::AtMost(0.0).on("hash bits that differ", bits.into()))],
        )
    }
}
