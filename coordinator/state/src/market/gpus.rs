//! Plausibility checks on a machine's GPUs. The model is the seller's claim, and is ignored if the
//! measured speed is too low for that many GPUs or the claimed memory does not match the model.

use crate::{command::arrays::Features, ids::MachineId, rows::power::PowerRow, state::State};
use matrixai_protocol::drilling::Kernel;

const TERA: u64 = 1_000_000_000_000;
/// A GPU must reach its data sheet speed divided by this number. The margin is wide because owners
/// throttle drilling and no kernel reaches the data sheet.
const DATA_SHEET_DIVISOR: u64 = 50;
/// The speed assumed for a model that is not listed, in 10¹² operations per second.
const UNLISTED_TERA_OPS: u64 = 50;

/// Known GPU models: the words in the model's name, its dense INT8 speed in 10¹² operations per
/// second, and its memory sizes in GiB. The values come from NVIDIA's data sheets, for the slowest
/// variant of each model. The first matching entry applies.
const MODELS: [(&[&str], u64, &[u64]); 14] = [
    (&["T4"], 130, &[16]),
    (&["L4"], 242, &[24]),
    (&["A10"], 250, &[24]),
    (&["L40S"], 733, &[48]),
    (&["A100"], 624, &[40, 80]),
    (&["H100"], 1_513, &[80, 94, 96]),
    (&["H200"], 1_671, &[141]),
    (&["Laptop"], UNLISTED_TERA_OPS, &[4, 6, 8, 12, 16, 24]),
    (&["RTX", "3060"], 102, &[8, 12]),
    (&["RTX", "3080"], 238, &[10, 12]),
    (&["RTX", "3090"], 284, &[24]),
    (&["RTX", "4080"], 390, &[16]),
    (&["RTX", "4090"], 660, &[24]),
    (&["RTX", "5090"], 838, &[32]),
];

/// A machine's claimed GPUs, after the claim has passed the plausibility checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlausibleGpus<'a> {
    /// The GPU model name without vendor and brand prefixes.
    pub model: &'a str,
    /// The nominal memory of one GPU in GiB. Drivers reserve up to an eighth of it.
    pub ram_gib: Option<u64>,
}

impl<'a> PlausibleGpus<'a> {
    /// Returns `None` if the machine claims no model or an implausible one. The claim of an
    /// unmeasured machine is accepted, because that machine cannot be rented anyway.
    pub(super) fn of(features: &'a Features, power: Option<&PowerRow>) -> Option<Self> {
        let model = ["NVIDIA ", "GeForce ", "Tesla "]
            .iter()
            .fold(features.gpu_model.as_str(), |name, maker| {
                name.strip_prefix(maker).unwrap_or(name)
            });
        let has = |word: &&str| model.split([' ', '-']).any(|part| part == *word);
        let listed = MODELS.iter().find(|(words, ..)| words.iter().all(has));
        let tera_ops = listed
            .map_or(UNLISTED_TERA_OPS, |(_, speed, _)| *speed)
            .saturating_mul(features.gpus.into());
        let measured = power.filter(|power| power.has_fgemm()).map(|power| {
            power
                .speeds
                .get(&Kernel::Igemm)
                .filter(|speed| !speed.provisional())
                .map_or(0, |speed| speed.median())
        });
        let too_slow = measured
            .is_some_and(|speed| speed < tera_ops.saturating_mul(TERA / DATA_SHEET_DIVISOR));
        if model.is_empty() || features.gpus == 0 || too_slow {
            return None;
        }
        let claimed_gib = features.gpu_ram_bytes.div_ceil(1 << 30);
        let ram_gib = match listed {
            _ if claimed_gib == 0 => None,
            None => Some(claimed_gib),
            Some((.., sold)) => Some(
                *sold
                    .iter()
                    .find(|gib| (gib.saturating_sub(**gib / 8)..=**gib).contains(&claimed_gib))?,
            ),
        };
        Some(Self { model, ram_gib })
    }
}

impl State {
    /// Returns the features that a machine's worker reports, and its GPUs if they are plausible.
    pub fn features(&self, machine: MachineId) -> Option<(&Features, Option<PlausibleGpus<'_>>)> {
        let features = self.machines.features().get(&machine)?;
        Some((features, PlausibleGpus::of(features, self.power.get(&machine))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::power::SpeedRow;

    fn plausible(
        model: &str,
        gpus: u32,
        ram_mib: u64,
        tera_ops: Option<u64>,
    ) -> Option<(String, Option<u64>)> {
        let features = Features {
            gpus,
            gpu_model: model.to_owned(),
            gpu_ram_bytes: ram_mib << 20,
            ..Features::default()
        };
        let power = tera_ops.map(|tera_ops| PowerRow {
            speeds: [(Kernel::Fgemm, 1), (Kernel::Igemm, tera_ops.saturating_mul(TERA))]
                .into_iter()
                .map(|(kernel, speed)| (kernel, SpeedRow::of(&[speed; 5])))
                .collect(),
            ..PowerRow::default()
        });
        PlausibleGpus::of(&features, power.as_ref())
            .map(|gpus| (gpus.model.to_owned(), gpus.ram_gib))
    }

    #[test]
    fn claimed_model_must_match_speed_and_memory() {
        let gpu_model = "NVIDIA GeForce RTX 4090";
        assert_eq!(
            plausible(gpu_model, 1, 24_564, Some(100)),
            Some(("RTX 4090".to_owned(), Some(24)))
        );
        assert_eq!(plausible("Tesla T4", 1, 15_360, Some(20)), Some(("T4".to_owned(), Some(16))));
        assert_eq!(
            plausible("NVIDIA A100-SXM4-80GB", 1, 81_920, None),
            Some(("A100-SXM4-80GB".to_owned(), Some(80)))
        );
        assert_eq!(plausible(gpu_model, 1, 24_564, Some(2)), None, "the speed of a CPU");
        assert_eq!(
            plausible(gpu_model, 8, 24_564, Some(100)),
            None,
            "one GPU that claims to be eight"
        );
        assert_eq!(
            plausible(gpu_model, 1, 81_920, Some(100)),
            None,
            "this model is not sold with that much memory"
        );
        assert_eq!(plausible("Future 9", 1, 0, Some(2)), Some(("Future 9".to_owned(), None)));
    }
}
