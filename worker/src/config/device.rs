//! The setting `device`.

use matrixai_devices::DeviceChoice;
use serde::Deserialize;

/// The device on which a worker runs language models.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum WorkerDevice {
    One(DeviceChoice),
    /// Each GPU is a machine of its own. The embedding program starts one worker for each.
    All,
    /// One of the workers of [`Self::All`], which uses only the GPU `cuda:N` and gives tasks no
    /// other. No setting has this value.
    OneOfAll(u32),
}

impl WorkerDevice {
    /// Returns the choice of a single worker.
    pub(crate) const fn choice(self) -> DeviceChoice {
        match self {
            Self::One(choice) => choice,
            Self::All => DeviceChoice::Auto,
            Self::OneOfAll(ordinal) => DeviceChoice::Cuda(ordinal),
        }
    }
}

impl TryFrom<String> for WorkerDevice {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let one = || text.parse().map(Self::One);
        (if text == "all" { Ok(Self::All) } else { one() })
            .map_err(|_| format!("{text:?} is not a device: write auto, cpu, cuda:N or all"))
    }
}
