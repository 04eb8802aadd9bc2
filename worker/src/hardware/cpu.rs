//! Detects the instruction set extensions that affect speed.

/// Returns the x86-64 instruction set extensions that this CPU supports, among those that affect
/// speed.
#[cfg(target_arch = "x86_64")]
pub(super) fn isa() -> Vec<String> {
    macro_rules! detected {
        ($($name:tt),*) => { [$(($name, std::is_x86_feature_detected!($name))),*] };
    }
    let all = detected!(
        "sse4.2",
        "popcnt",
        "aes",
        "sha",
        "bmi2",
        "f16c",
        "fma",
        "avx",
        "avx2",
        "avxvnni",
        "avx512f",
        "avx512bw",
        "avx512vl",
        "avx512vnni",
        "avx512bf16"
    );
    all.into_iter().filter(|(_, has)| *has).map(|(name, _)| name.to_owned()).collect()
}

/// Returns the AArch64 instruction set extensions that this CPU supports, among those that affect
/// speed.
#[cfg(target_arch = "aarch64")]
pub(super) fn isa() -> Vec<String> {
    macro_rules! detected {
        ($($name:tt),*) => { [$(($name, std::arch::is_aarch64_feature_detected!($name))),*] };
    }
    let all = detected!("neon", "aes", "sha2", "dotprod", "i8mm", "fp16", "bf16", "sve", "sve2");
    all.into_iter().filter(|(_, has)| *has).map(|(name, _)| name.to_owned()).collect()
}

/// Returns no extensions, because detection is not implemented for other architectures.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(super) fn isa() -> Vec<String> {
    Vec::new()
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use super::*;

    #[test]
    fn detection_agrees_with_the_kernels_list() {
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let flags = cpuinfo.lines().find(|line| line.starts_with("flags")).unwrap_or_default();
        if !flags.is_empty() {
            assert_eq!(
                isa().contains(&"avx2".to_owned()),
                flags.split(' ').any(|flag| flag == "avx2")
            );
        }
    }
}
