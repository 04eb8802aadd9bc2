//! The state that DPO and GRPO add to a model.

use super::{sampler::Sampler, store::ParameterStore};
use matrixai_kernels::{
    Stopped,
    exact::Floats,
    gpu::exact::{ComputeDevice, DeviceError},
};
use matrixai_model::{ModelLoadError, WeightFile};
use matrixai_protocol::language::{GroupSettings, LanguageSpec, Objective, Precision};

/// The state of a model that is trained with DPO or GRPO.
#[derive(Debug)]
pub(super) struct ObjectiveState {
    pub(super) spec: LanguageSpec,
    base: Vec<WeightFile>,
    pub(super) device: ComputeDevice,
    /// In DPO, the trainable parameters from which the training started.
    pub(super) reference: Floats,
    /// In GRPO, the sampler, which is loaded when it is first needed.
    pub(super) sampler: Option<Sampler>,
    /// The failure that has made the model unusable.
    pub(super) failure: Option<DeviceError>,
    pub(super) report: SamplingReport,
}

/// The facts about a model's sampling that only people need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SamplingReport {
    /// The best and the worst completion of the latest group, or the latest one of an evaluation.
    pub samples: Vec<ScoredSample>,
    /// The reason why a reward last failed.
    pub failure: Option<String>,
    /// The number of sampled tokens whose log-probability the trainer has computed again and compared.
    pub compared_tokens: u64,
}

/// A completion for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScoredSample {
    pub prompt: String,
    pub completion: String,
    /// The reward in millionths, unless a reward has failed.
    pub reward_e6: Option<i64>,
}

impl ObjectiveState {
    /// Returns the state of a newly loaded model, or `None` if it has neither objective.
    pub(super) fn new(
        spec: &LanguageSpec,
        base: &[WeightFile],
        store: &ParameterStore,
    ) -> Result<Option<Box<Self>>, ModelLoadError> {
        let reference = match spec.options.objective {
            Objective::Sft => return Ok(None),
            Objective::Dpo { .. } => store.trained(),
            // Inference multiplies quantised weights as integers, which training in f32 does not.
            Objective::Grpo(_)
                if store.is_quantised() && spec.options.precision == Precision::F32 =>
            {
                return Err(ModelLoadError::Spec(
                    "GRPO on quantised weights needs the precision int8".into(),
                ));
            }
            Objective::Grpo(_) => &[],
        };
        Ok(Some(Self::assemble(spec, base, ComputeDevice::Cpu, reference)))
    }

    pub(super) fn fork(&self) -> Box<Self> {
        Self::assemble(&self.spec, &self.base, self.device.clone(), &self.reference)
    }

    fn assemble(
        spec: &LanguageSpec,
        base: &[WeightFile],
        device: ComputeDevice,
        weights: &[f32],
    ) -> Box<Self> {
        let mut reference = Floats::zeros(weights.len());
        reference.copy_from_slice(weights);
        let (spec, base, report) = (spec.clone(), base.to_vec(), SamplingReport::default());
        Box::new(Self { spec, base, device, reference, sampler: None, failure: None, report })
    }

    /// Loads the sampler, if GRPO needs one and it is missing. A failure is recorded.
    pub(super) fn load_sampler(&mut self) -> Result<(), Stopped> {
        if let Some(settings) =
            self.spec.options.objective.groups().filter(|_| self.sampler.is_none())
        {
            let loaded = Sampler::load((&self.spec, settings), &self.base, &self.device);
            self.sampler = Some(loaded.map_err(|error| self.fail_to_load(error))?);
        }
        Ok(())
    }

    pub(super) fn fail_to_load(&mut self, error: ModelLoadError) -> Stopped {
        self.fail(match error {
            ModelLoadError::Device(error) => error,
            other => DeviceError::Host(other.to_string()),
        })
    }

    pub(super) fn fail(&mut self, failure: DeviceError) -> Stopped {
        self.failure.get_or_insert(failure);
        Stopped
    }

    pub(super) const fn settings(&self) -> GroupSettings {
        self.spec.options.objective.groups().expect("only GRPO samples")
    }
}
