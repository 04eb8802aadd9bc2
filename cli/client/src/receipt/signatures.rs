//! Adds the coordinators' `signatures` to the receipt of a closed job of any kind, and verifies them offline.

use super::block::unproven;
use crate::{Client, Error, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_proto::{
    bounded,
    endorsement::Endorsements,
    v1::{self, EndorseRequest, query::Kind},
    voters,
};
use matrixai_protocol::{Hash, ids::cluster_id};
use prost::Message as _;
use serde_json::Value;
use std::collections::BTreeSet;

/// The facts that a receipt's signatures prove.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedReceipt {
    pub cluster_id: Hash,
    /// The number of dishonest coordinators that the cluster tolerated when they signed.
    pub tolerates: u64,
    /// The numbers of coordinators that have signed, and of all voters at that time.
    pub signers: (usize, usize),
    /// The number of changes of the voters between the genesis and the signatures.
    pub handovers: usize,
    /// The names of the signed fields, such as `shares.paid`.
    pub fields: BTreeSet<String>,
    /// The names of the other fields, which anybody could have changed.
    pub unsigned_fields: BTreeSet<String>,
}

/// Adds the fields `tolerates` and `signatures` to the receipt of a closed job, and `bundle` if the job
/// has one. Returns `None`, and changes
/// nothing, if the coordinators are of an earlier release.
///
/// # Errors
/// Fails, and changes nothing, if no majority of the coordinators signs what the receipt says.
pub async fn add_signatures(
    client: &Client,
    job: &[u8],
    receipt: &mut Value,
) -> Result<Option<SignedReceipt>> {
    if !client.knows_voters() {
        return Ok(None);
    }
    let request = request(job.to_vec());
    let endorsed = client.read_once(|channel| client.endorse(channel, &request)).await?;
    let mut endorsed =
        endorsed.ok_or_else(|| unproven("no majority of the coordinators has signed it"))?;
    endorsed
        .endorsements
        .retain_mut(|of| std::mem::take(&mut of.answers).concat() == endorsed.answer);
    let fields: Value =
        serde_json::from_slice(&endorsed.answer).map_err(|_| unproven("its job is not closed"))?;
    let signatures = v1::ReceiptSignatures {
        lineage: Some(endorsed.lineage),
        fields: endorsed.answer,
        endorsements: endorsed.endorsements,
    };
    let mut signed = receipt.clone();
    for name in ["tolerates", "bundle"] {
        if let Some(value) = fields.get(name) {
            signed[name] = value.clone();
        }
    }
    signed["signatures"] = STANDARD.encode(signatures.encode_to_vec()).into();
    let proven = verify_signatures(&signed)?;
    *receipt = signed;
    Ok(proven)
}

/// Verifies a receipt's signatures, or returns `None` for a receipt of an earlier release, which has none. The
/// caller must check that it trusts the returned cluster, because anybody can create one.
///
/// # Errors
/// Fails with the name `unproven` if a signed field differs, or if no majority of the voters has signed.
pub fn verify_signatures(receipt: &Value) -> Result<Option<SignedReceipt>> {
    let Some(text) = receipt.get("signatures") else {
        return receipt
            .get("tolerates")
            .map_or(Ok(None), |_| Err(unproven("it states `tolerates`, but has no `signatures`")));
    };
    let malformed = || -> Error { unproven("`signatures` is malformed") };
    let bytes = text.as_str().and_then(|text| STANDARD.decode(text).ok()).ok_or_else(malformed)?;
    let v1::ReceiptSignatures { lineage, fields, mut endorsements } =
        bounded::decode(&bytes).map_err(|_| malformed())?;
    let v1::Lineage { genesis, handovers } = lineage.ok_or_else(malformed)?;
    let voters =
        voters::history(&genesis, &handovers).map_err(unproven)?.pop().ok_or_else(malformed)?;
    if endorsements.len() > voters.keys.len() {
        return Err(malformed());
    }
    let signed: serde_json::Map<String, Value> =
        serde_json::from_slice(&fields).map_err(|_| malformed())?;
    let job =
        signed.get("job").and_then(|id| hex::decode(id.as_str()?).ok()).ok_or_else(malformed)?;
    let (cluster_id, request) = (cluster_id(&genesis), request(job));
    endorsements.iter_mut().for_each(|of| of.answers = vec![fields.clone()]);
    let mut valid = Endorsements::new(&cluster_id, &voters, &request);
    valid.extend(endorsements);
    if !valid.is_complete() {
        return Err(unproven("it is not signed by a majority of the coordinators"));
    }
    if let Some((name, _)) =
        signed.iter().find(|(name, value)| !contains(&receipt[name.as_str()], value))
    {
        return Err(unproven(format!(
            "`{name:.40}` differs from what the coordinators have signed"
        )));
    }
    let fields = field_names(&Value::Object(signed.clone()));
    Ok(Some(SignedReceipt {
        cluster_id,
        tolerates: signed.get("tolerates").and_then(Value::as_u64).ok_or_else(malformed)?,
        signers: (valid.into_vec().len(), voters.keys.len()),
        handovers: handovers.len(),
        unsigned_fields: field_names(receipt)
            .into_iter()
            .filter(|name| !fields.contains(name) && name != "signatures")
            .collect(),
        fields,
    }))
}

/// Returns the names of an object's fields, and those of the objects in them.
fn field_names(object: &Value) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (name, value) in object.as_object().into_iter().flatten() {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let inner: Vec<String> = items
            .iter()
            .filter_map(Value::as_object)
            .flatten()
            .map(|(inner, _)| format!("{name}.{inner}"))
            .collect();
        names.extend(inner.is_empty().then(|| name.clone()).into_iter().chain(inner));
    }
    names
}

fn request(job: Vec<u8>) -> EndorseRequest {
    EndorseRequest::new(&[], [Kind::Receipt(job)])
}

/// Returns whether a value says everything that the signed one does. Its objects may have further fields.
fn contains(found: &Value, signed: &Value) -> bool {
    match (found, signed) {
        (Value::Object(_), Value::Object(signed)) => {
            signed.iter().all(|(name, of)| contains(&found[name], of))
        }
        (Value::Array(found), Value::Array(signed)) => {
            found.len() == signed.len()
                && found.iter().zip(signed).all(|(found, signed)| contains(found, signed))
        }
        // A fraction may lose its last bit in another program's JSON parser.
        _ if signed.is_f64() => found
            .as_f64()
            .zip(signed.as_f64())
            .is_some_and(|(one, other)| (one - other).abs() < 1e-9),
        _ => found == signed,
    }
}
