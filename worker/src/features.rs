//! The features that a worker declares, which depend on what its cluster's rules accept.

use crate::{RUNS_PROGRAMS, devices::Devices};
use matrixai_proto::v1;
use matrixai_protocol::{
    access::TEAMS_RULES_VERSION,
    language::{
        BUYER_REWARDS_RULES_VERSION, INT8_SPEEDUP_RULES_VERSION, MARKED_ANSWERS_RULES_VERSION,
    },
    spec::EXTENDED_MODELS_RULES_VERSION,
};

/// Adds the worker's other features to those of its containers, for a cluster with this version of
/// the rules that does or does not take disputes.
pub(crate) fn declared(
    (rules_version, disputes): (u32, bool),
    shares_inputs: bool,
    devices: &Devices,
    containers: v1::Features,
) -> v1::Features {
    v1::Features {
        models_on_gpu: devices.gpu().is_some(),
        arch: architecture().to_owned(),
        step_sync: true,
        decoder_features: true,
        streams: true,
        inference: true,
        verified_programs: true,
        disputes,
        training_options: disputes,
        storage: disputes && RUNS_PROGRAMS,
        encryption: disputes,
        marked_answers: rules_version >= MARKED_ANSWERS_RULES_VERSION,
        shares_inputs: disputes && shares_inputs && RUNS_PROGRAMS,
        delegated_keys: rules_version >= TEAMS_RULES_VERSION,
        buyer_rewards: rules_version >= BUYER_REWARDS_RULES_VERSION,
        extended_models: rules_version >= EXTENDED_MODELS_RULES_VERSION,
        int8_speed_percent: match rules_version {
            INT8_SPEEDUP_RULES_VERSION.. => devices.int8_speed_percent(),
            _ => 0,
        },
        ..containers
    }
}

/// Returns the CPU architecture under the name that the ledger uses.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
