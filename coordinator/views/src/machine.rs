//! The JSON view of machines.

use super::common::{list, mai, reliability, ut};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// Returns the JSON view of a machine: its verified measurements, its owner's claims, and its
/// hourly price (given in minor units) if it is offered. `class` is empty until the machine has
/// been measured.
pub fn machine(machine: &v1::Machine, price_per_hour: Option<&str>) -> Value {
    let id = hex::encode(&machine.id);
    json!({
        "id": id,
        "machine": id,
        "owner": hex::encode(&machine.owner),
        "pool": machine.pool,
        "key": hex::encode(&machine.key),
        "status": machine.status,
        "price_per_hour": price_per_hour.map(mai),
        "stake": mai(&machine.stake),
        "programs": machine.programs,
        "features": machine.features.as_ref().map(|of| json!({
            "containers": of.containers, "internet": of.internet, "arch": of.arch, "limits": of.limits, "gpus": of.gpus,
            "gpu_model": of.gpu_model, "gpu_ram_bytes": of.gpu_ram_bytes, "step_sync": of.step_sync,
            "decoder_features": of.decoder_features, "streams": of.streams, "private_networks": of.private_networks,
            "inference": of.inference, "models_on_gpu": of.models_on_gpu,
            "verified_programs": of.verified_programs, "disputes": of.disputes,
            "training_options": of.training_options,
            "storage": of.storage,
            "shares_inputs": of.shares_inputs,
            "encryption": of.encryption,
            "marked_answers": of.marked_answers,
            "delegated_keys": of.delegated_keys,
            "buyer_rewards": of.buyer_rewards,
            "extended_models": of.extended_models,
            "int8_speedup": (of.int8_speed_percent > 0).then(|| f64::from(of.int8_speed_percent) / 100.0),
            "provenance": "claimed",
        })),
        "measured": list(&machine.speeds, speed),
        "class": machine.class,
        "qualities": list(&machine.qualities, |of| {
            json!({ "name": of.name, "value": of.value, "provenance": of.provenance, "by": hex::encode(&of.by) })
        }),
        "claimed": claimed(&machine.inventory.clone().unwrap_or_default()),
        "drilling_micro_ut": machine.drilling_micro_ut,
        "training_micro_ut": machine.training_micro_ut,
        "ut": ut(&machine.drilling_micro_ut) + ut(&machine.training_micro_ut),
        "power_micro_ut": machine.power_micro_ut.to_string(),
        "ut_a_day": machine.power_micro_ut as f64 / 1e6,
        "cps": machine.cps,
        "units_accepted": machine.units_accepted,
        "units_lost": machine.units_lost,
        "round_trip_us": machine.round_trip_us,
        "reliability": reliability(machine.reliability),
        "owner_reliability": reliability(machine.owner_reliability),
        "enrolled_ms": machine.enrolled_ms,
    })
}

/// Returns the operating system that a machine claims, without the version of its kernel.
pub fn operating_system(machine: &v1::Machine) -> &str {
    let claimed = machine.inventory.as_ref().map_or("", |inventory| inventory.os.as_str());
    claimed.split_once(", kernel ").map_or(claimed, |(name, _)| name)
}

fn speed(speed: &v1::Speed) -> Value {
    json!({
        "kernel": speed.kernel,
        "ops_per_s": speed.ops_per_s,
        "min_ops_per_s": speed.min_ops_per_s,
        "min": speed.min_ops_per_s,
        "max_ops_per_s": speed.max_ops_per_s,
        "max": speed.max_ops_per_s,
        "samples": speed.samples,
        "provisional": speed.provisional,
    })
}

fn claimed(inventory: &v1::Inventory) -> Value {
    json!({
        "cpu_model": inventory.cpu_model,
        "cores": inventory.cores,
        "isa": inventory.isa,
        "ram_bytes": inventory.ram_bytes,
        "disk_bytes": inventory.disk_bytes,
        "gpus": list(&inventory.gpus, |gpu| json!({ "model": gpu.model, "ram_bytes": gpu.ram_bytes })),
        "os": inventory.os,
        "region": inventory.region,
    })
}
