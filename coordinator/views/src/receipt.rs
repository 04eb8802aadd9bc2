//! The part of a receipt that the coordinators sign.

use crate::{job, sorted};
use matrixai_proto::v1;
use serde_json::Value;

/// The signed fields, each with those of its own fields that are signed if not all are. Fields that describe
/// the cluster instead of the job, such as a machine's current speed, would differ between the signers.
type Fields = &'static [(&'static str, &'static [&'static str])];

const COMMON: Fields = &[
    ("job", &[]),
    ("id", &[]),
    ("fault", &[]),
    ("owner", &[]),
    ("name", &[]),
    ("state", &[]),
    ("reason", &[]),
    ("closed", &[]),
    ("closed_ms", &[]),
];
const TRAINING: Fields = &[
    ("escrow", &[]),
    ("in_house", &[]),
    ("dataset", &[]),
    ("model", &[]),
    ("accuracy", &[]),
    ("proof", &["root", "verdict"]),
    ("shares", &["machine", "tasks", "paid"]),
];
const ARRAY: Fields = &[
    ("array", &["tasks", "done", "failed"]),
    ("tasks", &[]),
    ("done", &[]),
    ("failed", &[]),
    ("machines", &["machine", "tasks"]),
];

/// Returns the signed fields of a closed job's receipt, with their keys in ascending order. `tolerates` is the
/// number of dishonest coordinators that the cluster tolerates.
pub fn signed_receipt_fields(of: &v1::Job, tolerates: u32) -> Value {
    let (view, specific) = (job(of), if of.array.is_some() { ARRAY } else { TRAINING });
    let present = COMMON.iter().chain(specific).filter(|(name, _)| !view[name].is_null());
    let mut fields: Value =
        present.map(|(name, inner)| (*name, select(&view[name], inner))).collect();
    fields["tolerates"] = tolerates.into();
    // The ledger knows only the hash of a bundle, which holds the command and its files.
    match of.array.as_ref().map(|array| &array.custody) {
        Some(Some(custody)) if !custody.bundle.is_empty() => {
            fields["bundle"] = hex::encode(&custody.bundle).into()
        }
        Some(_) => fields["command"] = view["command"].clone(),
        None => {}
    }
    sorted(fields)
}

fn select(value: &Value, names: &[&str]) -> Value {
    match value {
        _ if names.is_empty() => value.clone(),
        Value::Array(items) => items.iter().map(|item| select(item, names)).collect(),
        _ => names.iter().map(|name| (*name, value[name].clone())).collect(),
    }
}
