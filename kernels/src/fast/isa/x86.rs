//! The CPU features that each x86-64 SIMD implementation requires.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Feature {
    Avx2,
    Fma,
    Bmi2,
    Avx512F,
    Avx512Bw,
    Avx512Dq,
    Avx512Vl,
    Avx512Vnni,
}

/// A set of CPU features that an implementation is compiled for. Each level includes the levels
/// before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Avx2,
    Avx512,
    Avx512Vnni,
}

/// Each CPU feature, with the lowest SIMD level that requires it.
const REQUIRED: [(Feature, Level); 8] = [
    (Feature::Avx2, Level::Avx2),
    (Feature::Fma, Level::Avx2),
    (Feature::Bmi2, Level::Avx2),
    (Feature::Avx512F, Level::Avx512),
    (Feature::Avx512Bw, Level::Avx512),
    (Feature::Avx512Dq, Level::Avx512),
    (Feature::Avx512Vl, Level::Avx512),
    (Feature::Avx512Vnni, Level::Avx512Vnni),
];

impl Level {
    /// Whether this CPU supports the SIMD level.
    pub(super) fn is_detected(self) -> bool {
        self.is_supported_by(|feature| match feature {
            Feature::Avx2 => is_x86_feature_detected!("avx2"),
            Feature::Fma => is_x86_feature_detected!("fma"),
            Feature::Bmi2 => is_x86_feature_detected!("bmi2"),
            Feature::Avx512F => is_x86_feature_detected!("avx512f"),
            Feature::Avx512Bw => is_x86_feature_detected!("avx512bw"),
            Feature::Avx512Dq => is_x86_feature_detected!("avx512dq"),
            Feature::Avx512Vl => is_x86_feature_detected!("avx512vl"),
            Feature::Avx512Vnni => is_x86_feature_detected!("avx512vnni"),
        })
    }

    fn is_supported_by(self, has: impl Fn(Feature) -> bool) -> bool {
        REQUIRED.into_iter().all(|(feature, from)| self < from || has(feature))
    }
}

#[cfg(test)]
mod tests {
    use super::{Feature::*, *};

    #[track_caller]
    fn check(features: &[Feature], expect: &[Level]) {
        let all = [Level::Avx512Vnni, Level::Avx512, Level::Avx2].into_iter();
        let supported: Vec<_> =
            all.filter(|level| level.is_supported_by(|one| features.contains(&one))).collect();
        assert_eq!(supported, expect, "{features:?}");
    }

    #[test]
    fn a_cpu_gets_every_level_whose_features_it_has() {
        let skylake = [Avx2, Fma, Bmi2, Avx512F, Avx512Bw, Avx512Dq, Avx512Vl];
        let cascade_lake = [&skylake[..], &[Avx512Vnni]].concat();
        check(&cascade_lake, &[Level::Avx512Vnni, Level::Avx512, Level::Avx2]);
        check(&skylake, &[Level::Avx512, Level::Avx2]);
        check(&[Avx2, Fma, Bmi2, Avx512F], &[Level::Avx2]);
        check(&[Avx2, Fma, Bmi2], &[Level::Avx2]);
        check(&[], &[]);
        // A hypervisor can hide any single CPU feature.
        for hidden in skylake {
            let left: Vec<_> =
                cascade_lake.iter().copied().filter(|feature| *feature != hidden).collect();
            check(&left, if [Avx2, Fma, Bmi2].contains(&hidden) { &[] } else { &[Level::Avx2] });
        }
    }
}
