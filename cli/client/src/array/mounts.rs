//! The volumes that a job mounts. A job names them, and the ledger knows them by id.

use super::ArraySpec;
use crate::{Error, Result};
use matrixai_proto::v1;
use std::path::Path;

/// Refuses mounts that overlap, or that the kind of job does not allow.
pub(super) fn check(spec: &ArraySpec, tasks: u64) -> Result<()> {
    let mounts = &spec.volumes;
    let overlaps = |one: usize| {
        (0..mounts.len()).any(|other| {
            other != one && Path::new(&mounts[one].path).starts_with(&mounts[other].path)
        })
    };
    let reason = if (0..mounts.len()).any(overlaps) {
        "no volume can be mounted inside another, or at the same path"
    } else if mounts.iter().any(|of| of.writable) && (tasks != 1 || spec.open) {
        "only a job with a single task can write to a volume: mount it as NAME:/path:ro"
    } else if !mounts.is_empty() && !spec.runs_program() {
        "a volume requires a program: put it after --"
    } else {
        return Ok(());
    };
    Err(Error::usage(reason))
}

/// Returns the mounts of a job's bundle, still without their ids and keys.
pub(super) fn of(spec: &ArraySpec) -> Vec<v1::VolumeMount> {
    spec.volumes
        .iter()
        .map(|of| v1::VolumeMount {
            volume: Vec::new(),
            key: Vec::new(),
            path: of.path.clone(),
            name: of.name.clone(),
        })
        .collect()
}
