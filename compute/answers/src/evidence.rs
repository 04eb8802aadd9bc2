//! The evidence of an answer that was sent over a stream: all inputs from which one machine
//! computed its part. The machine signs the hash of the evidence, and the buyer stores the bytes if
//! it wants the answer checked.

use crate::{convert::token_ids, hashes::request_hash};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{Hash, Sha256};
use prost::Message as _;
use std::ops::Range;

/// Collects the evidence of one sequence in one stage.
#[derive(Debug, Default)]
pub struct EvidenceWriter {
    hasher: Sha256,
    /// The bytes so far, if they are kept.
    bytes: Option<Vec<u8>>,
}

impl EvidenceWriter {
    /// Creates a writer that keeps the evidence, or else only hashes it.
    #[must_use]
    pub fn new(keeps_bytes: bool) -> Self {
        Self { hasher: Sha256::new(), bytes: keeps_bytes.then(Vec::new) }
    }

    /// Adds hidden states that the stage has received.
    pub fn push(&mut self, hidden: &[u8]) {
        self.hasher.update(hidden);
        if let Some(bytes) = &mut self.bytes {
            bytes.extend(hidden);
        }
    }

    /// Completes the evidence, and returns its hash and any kept bytes. The stage's answer gets the
    /// hashes of its request and input. `given` are the tokens that the stage has received.
    #[must_use]
    pub fn finish(
        mut self,
        layers: &Range<u32>,
        request: &v1::InferenceRequest,
        given: &[u32],
        answer: &mut v1::Answer,
    ) -> (Hash, Option<Vec<u8>>) {
        // The whole draft stays in the evidence even if the stage has contradicted it, since a
        // verifier must reach the same contradiction.
        let tokens = [given, token_ids(answer).get(given.len()..).unwrap_or_default()].concat();
        let layers = Some(v1::LayerRange { first: layers.start, end: layers.end });
        (answer.layers, answer.request_sha256) = (layers, request_hash(request).into());
        answer.input_sha256 = self.hasher.clone().finish().into();
        let end = v1::Evidence { layers, request: Some(request.clone()), tokens }.encode_to_vec();
        self.push(&end);
        self.push(&(end.len() as u32).to_le_bytes());
        (self.hasher.finish(), self.bytes)
    }
}

/// Reads evidence, and returns its layers and the input that repeats its computation.
#[must_use]
pub fn read(evidence: &[u8]) -> Option<(Range<u32>, v1::SequenceInput)> {
    let (rest, length) = evidence.split_last_chunk()?;
    let start = rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?;
    let v1::Evidence { layers, request, tokens } = bounded::decode(&rest[start..]).ok()?;
    let (start_request, hidden) = (Some(request?), rest[..start].to_vec());
    let input = v1::SequenceInput {
        start: start_request,
        tokens,
        hidden,
        close: true,
        ..Default::default()
    };
    layers.map(|layers| (layers.first..layers.end, input))
}
