//! The demands of a language model's training on the memory and the version of a worker. The ledger
//! and the planner must agree on them.

use super::TrainingSpec;

const GIB: u64 = 1 << 30;
/// The query for workers that support the [`crate::language::TrainingOptions`] of rules version 6.
pub const TRAINING_OPTIONS_QUERY: &str = "training_options == \"yes\"";
/// The query for workers that train with the buyer's rewards. They also have all training options.
const BUYER_REWARDS_QUERY: &str = "buyer_rewards == \"yes\"";
/// The query for workers that support [`crate::language::DecoderExtensions`] and the other architectures of
/// the same release. They also have all training options, and take part in disputes.
pub const EXTENDED_MODELS_QUERY: &str = "extended_models == \"yes\"";
/// The first rules version in which workers can declare the feature `extended_models`.
pub const EXTENDED_MODELS_RULES_VERSION: u32 = 7;
/// The query that excludes the machines whose measured speed is that of a GPU.
pub const CPU_QUERY: &str = "device == \"cpu\"";

/// The memory that a member of a job needs, including that of the data set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkerNeeds {
    /// The least memory of any member, in bytes.
    pub memory_bytes: u64,
    /// The memory of a worker before rules version 6, or `None` if it cannot run the job.
    pub older_worker_bytes: Option<u64>,
    /// Whether the job's buyer supplies its rewards, which workers before rules version 7 would ignore.
    pub has_buyer_rewards: bool,
    /// Whether the decoder has extensions, which workers before rules version 7 cannot read.
    pub has_extended_model: bool,
    /// Whether GPUs cannot train the decoder. A machine that is measured as its GPU would train it on
    /// its CPU, and would miss the deadlines that follow from its measured speed.
    pub is_cpu_only: bool,
}

impl TrainingSpec {
    /// Returns the needs of a language model's training.
    #[must_use]
    pub fn language_needs(&self) -> Option<WorkerNeeds> {
        let (language, is_step) = (self.language()?, self.sync.is_step());
        let own = if is_step { language.step_memory_bytes() } else { language.memory_bytes() };
        let own = own.saturating_add(self.dataset_bytes);
        let older = language.older_worker_memory_bytes(is_step).saturating_add(self.dataset_bytes);
        let has_extended_model = language.decoder.is_extended();
        let older_worker_bytes =
            (language.options.is_default() && !has_extended_model).then_some(older);
        // A difference within one GiB is not worth a further condition in the job's order.
        let alike = older_worker_bytes.filter(|older| older.div_ceil(GIB) == own.div_ceil(GIB));
        let has_buyer_rewards = language.options.buyer_rewards.is_some();
        Some(WorkerNeeds {
            memory_bytes: alike.unwrap_or(own),
            older_worker_bytes,
            has_buyer_rewards,
            has_extended_model,
            is_cpu_only: !language.decoder.trains_on_gpu(),
        })
    }
}

impl WorkerNeeds {
    /// Returns the condition that excludes the workers that lack the job's model or options, the older
    /// ones for which `memory_bytes` is not enough, and GPUs that cannot train the model.
    #[must_use]
    pub fn condition(self) -> Option<String> {
        let queries = [
            self.has_buyer_rewards.then_some(BUYER_REWARDS_QUERY),
            self.has_extended_model.then_some(EXTENDED_MODELS_QUERY),
            self.is_cpu_only.then_some(CPU_QUERY),
        ];
        let queries: Vec<&str> = queries.into_iter().flatten().collect();
        match self.older_worker_bytes {
            _ if !queries.is_empty() => Some(queries.join(" && ")),
            None => Some(TRAINING_OPTIONS_QUERY.to_owned()),
            Some(older) if older == self.memory_bytes => None,
            Some(older) => {
                Some(format!("({TRAINING_OPTIONS_QUERY} || ram >= {}GiB)", older.div_ceil(GIB)))
            }
        }
    }
}
