//! Fetches a job's bundle (its private command, environment and list of files) for the job's owner.

use super::Submitted;
use crate::{output, request_context::RequestContext};
use matrixai_proto::v1;
use matrixai_protocol::{
    array::{BUNDLE_BYTES_MAX, Work},
    sha256,
};
use matrixai_views::Workspace;
use std::sync::Arc;

impl Submitted {
    /// Marks those of the visitor's jobs that the ledger records like a workspace, but that run a
    /// command (`run -it`). [`Workspace::of`] returns `None` for them afterwards.
    pub(crate) async fn mark_commands(context: &RequestContext, jobs: &mut [v1::Job]) {
        for job in jobs.iter_mut().filter(|job| Workspace::of(job).is_some()) {
            if Self::fetch(context, job).await.is_some_and(|of| of.workspace.is_none())
                && let Some(program) = job.array.as_mut().and_then(|array| array.program.as_mut())
            {
                Work::Command(Vec::new()).kind().clone_into(&mut program.kind);
            }
        }
    }

    /// Fetches the command of an array job that the visitor owns. Returns `None` if it cannot be
    /// read, or if the job runs a model and therefore has no command.
    pub(crate) async fn fetch(context: &RequestContext, job: &v1::Job) -> Option<Arc<Self>> {
        let array = job
            .array
            .as_ref()
            .filter(|array| array.verification.is_none())
            .filter(|_| context.site.agent.is_some() && context.is_own(&job.owner))?;
        let Some(hash) =
            array.custody.as_ref().map(|custody| &custody.bundle).filter(|hash| !hash.is_empty())
        else {
            let v1::Program { argv, outputs, inputs, .. } = array.program.clone()?;
            let bundle = v1::Bundle { argv, outputs, ..Default::default() };
            return Some(Arc::new(Self { has_files: !inputs.is_empty(), ..Self::new(bundle) }));
        };
        let key = sha256(&[hash]);
        if let Some(known) = context.site.submitted.lock().await.get(&key) {
            return Some(known);
        }
        let request =
            v1::GetRequest { sha256: hash.clone(), offset: 0, claim: context.claim(hash) };
        let bytes =
            output::artifact(&context.site, request, BUNDLE_BYTES_MAX as usize).await.ok()?;
        let cipher = output::cipher(context, &job.id, array.trust.is_some()).await.ok()?;
        let bytes = cipher.decrypt(matrixai_encryption::DataRole::Bundle, bytes).ok()?;
        let submitted = Arc::new(Self::new(matrixai_proto::bounded::decode(&bytes).ok()?));
        context.site.submitted.lock().await.insert(key, submitted.clone());
        Some(submitted)
    }
}
