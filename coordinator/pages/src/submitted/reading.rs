//! Fetches the bundle of a job for its owner.

use super::Submitted;
use crate::{output, visit::Visit};
use matrixai_proto::v1;
use matrixai_protocol::{array::BUNDLE_BYTES_MAX, sha256};
use std::sync::Arc;

impl Submitted {
    /// Of a program that the visitor owns; none where it cannot be read.
    pub(crate) async fn of(visit: &Visit, job: &v1::Job) -> Option<Arc<Self>> {
        let array = job.array.as_ref().filter(|_| visit.site.keeper.is_some() && visit.is_own(&job.owner))?;
        let Some(hash) = array.custody.as_ref().map(|custody| &custody.bundle).filter(|hash| !hash.is_empty()) else {
            let v1::Program { argv, outputs, inputs, .. } = array.program.clone()?;
            let bundle = v1::Bundle { argv, outputs, ..Default::default() };
            return Some(Arc::new(Self { has_files: !inputs.is_empty(), ..Self::new(bundle) }));
        };
        let key = sha256(&[hash]);
        if let Some(known) = visit.site.submitted.lock().await.get(&key) {
            return Some(known);
        }
        let request = v1::GetRequest { sha256: hash.clone(), offset: 0, claim: visit.claim(hash) };
        let bytes = output::artifact(&visit.site, request, BUNDLE_BYTES_MAX as usize).await.ok()?;
        let submitted = Arc::new(Self::new(matrixai_proto::bounded::decode(&bytes).ok()?));
        visit.site.submitted.lock().await.insert(key, submitted.clone());
        Some(submitted)
    }
}
