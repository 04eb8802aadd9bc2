//! What is believed of a machine's GPUs. Their model is the seller's word; it is refused where the machine has drilled too slowly for so
//! many of them, or claims another memory than the model has.

use crate::{command::Features, ids::MachineId, power::PowerRow, state::State};
use matrixai_protocol::drilling::Kernel;

const TERA: u64 = 1_000_000_000_000;
/// A GPU must reach one part in so many of its maker's figure: owners limit drilling, and no kernel reaches a data sheet.
const REACHED_PART: u64 = 50;
/// The figure of a model that is not listed, 10¹² operations a second.
const UNLISTED_TERA_OPS: u64 = 50;

/// Words that a model's name has, its dense INT8 speed in 10¹² operations a second, and the memories that it is sold with, GiB. From NVIDIA's
/// data sheets, for the slowest form of each; the first that fits counts.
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

/// GPUs whose model nothing contradicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BelievedGpus<'a> {
    /// Without the maker's names.
    pub model: &'a str,
    /// Memory of one, GiB, as it is sold: drivers keep up to an eighth for themselves.
    pub ram_gib: Option<u64>,
}

impl<'a> BelievedGpus<'a> {
    /// None for a machine without a model, or with one that is refused. A machine that is not measured at all cannot be rented, and is believed.
    pub(super) fn of(features: &'a Features, power: Option<&PowerRow>) -> Option<Self> {
        let model = ["NVIDIA ", "GeForce ", "Tesla "]
            .iter()
            .fold(features.gpu_model.as_str(), |name, maker| name.strip_prefix(maker).unwrap_or(name));
        let has = |word: &&str| model.split([' ', '-']).any(|part| part == *word);
        let listed = MODELS.iter().find(|(words, ..)| words.iter().all(has));
        let tera_ops = listed.map_or(UNLISTED_TERA_OPS, |(_, speed, _)| *speed).saturating_mul(features.gpus.into());
        let measured = power.filter(|power| power.has_fgemm()).map(|power| {
            power.speeds.get(&Kernel::Igemm).filter(|speed| !speed.provisional()).map_or(0, |speed| speed.median())
        });
        let too_slow = measured.is_some_and(|speed| speed < tera_ops.saturating_mul(TERA / REACHED_PART));
        if model.is_empty() || features.gpus == 0 || too_slow {
            return None;
        }
        let claimed_gib = features.gpu_ram_bytes.div_ceil(1 << 30);
        let ram_gib = match listed {
            _ if claimed_gib == 0 => None,
            None => Some(claimed_gib),
            Some((.., sold)) => {
                Some(*sold.iter().find(|gib| (gib.saturating_sub(**gib / 8)..=**gib).contains(&claimed_gib))?)
            }
        };
        Some(Self { model, ram_gib })
    }
}

impl State {
    /// What a machine's worker says that it can do, and what is believed of its GPUs.
    pub fn features(&self, machine: MachineId) -> Option<(&Features, Option<BelievedGpus<'_>>)> {
        let features = self.machines.features().get(&machine)?;
        Some((features, BelievedGpus::of(features, self.power.get(&machine))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::power::SpeedRow;

    fn believed(model: &str, gpus: u32, ram_mib: u64, tera_ops: Option<u64>) -> Option<(String, Option<u64>)> {
        let features =
            Features { gpus, gpu_model: model.to_owned(), gpu_ram_bytes: ram_mib << 20, ..Features::default() };
        let power = tera_ops.map(|tera_ops| PowerRow {
            speeds: [(Kernel::Fgemm, 1), (Kernel::Igemm, tera_ops.saturating_mul(TERA))]
                .into_iter()
                .map(|(kernel, speed)| (kernel, SpeedRow::of(&[speed; 5])))
                .collect(),
            ..PowerRow::default()
        });
        BelievedGpus::of(&features, power.as_ref()).map(|gpus| (gpus.model.to_owned(), gpus.ram_gib))
    }

    #[test]
    fn a_model_is_believed_unless_speed_or_memory_contradict_it() {
        let card = "NVIDIA GeForce RTX 4090";
        assert_eq!(believed(card, 1, 24_564, Some(100)), Some(("RTX 4090".to_owned(), Some(24))));
        assert_eq!(believed("Tesla T4", 1, 15_360, Some(20)), Some(("T4".to_owned(), Some(16))));
        assert_eq!(believed("NVIDIA A100-SXM4-80GB", 1, 81_920, None), Some(("A100-SXM4-80GB".to_owned(), Some(80))));
        assert_eq!(believed(card, 1, 24_564, Some(2)), None, "a processor");
        assert_eq!(believed(card, 8, 24_564, Some(100)), None, "one card that passes for eight");
        assert_eq!(believed(card, 1, 81_920, Some(100)), None, "no such card has so much");
        assert_eq!(believed("Future 9", 1, 0, Some(2)), Some(("Future 9".to_owned(), None)));
    }
}
