//! Follows the checkpoints of retired jobs, which stay for as long as the other data of a closed job.

use crate::records::{Feed, Reader, RecordError, Topic};
use matrixai_protocol::{Hash, checkpoint::Origin};
use matrixai_state::ids::JobId;
use std::collections::BTreeMap;

/// The checkpoints of the retired jobs that are neither deleted nor expired.
#[derive(Debug, Default)]
pub(super) struct RetiredCheckpoints {
    /// Each job's time of closing in ms, and the position and the manifest of each of its checkpoints.
    jobs: BTreeMap<JobId, (u64, Vec<(u64, Hash)>)>,
    feed: Option<Feed>,
    /// The number of tiles that were missing at the last update.
    missing_tiles: u64,
}

impl RetiredCheckpoints {
    /// Takes in the new records, and forgets the jobs that closed before `closed_before_ms`. Blocks.
    ///
    /// # Errors
    /// Fails if a record cannot be read, in which case no checkpoint may be deleted.
    pub(super) fn update(
        &mut self,
        reader: &Reader<'_>,
        closed_before_ms: u64,
    ) -> Result<(), RecordError> {
        // A tile that has been restored may have jobs that the feed has passed.
        if std::mem::replace(&mut self.missing_tiles, reader.missing_tiles()) > self.missing_tiles {
            self.feed = None;
        }
        let (view, feed) = (reader.view(), self.feed.unwrap_or(Feed::since(closed_before_ms)));
        if feed.is_behind(view) {
            for job in reader.news(Topic::Checkpoints, feed)?.into_iter().map(JobId) {
                let mut state = view.clone();
                match reader.restore_job(&mut state, job) {
                    Err(RecordError::Lost) => continue,
                    restored => restored?,
                };
                let sets = state.checkpoints().filter(|((of, _), _)| *of == job);
                let sets = sets.map(|((_, task), set)| (task, set.manifest)).collect();
                self.jobs.insert(job, (state.closed_ms(job).unwrap_or(0), sets));
            }
            for id in reader.news(Topic::Deletions, feed)? {
                self.jobs.remove(&JobId(id));
            }
            self.feed = Some(Feed::after(view));
        }
        self.jobs.retain(|_, (closed_ms, _)| *closed_ms >= closed_before_ms);
        Ok(())
    }

    /// Returns the manifests, each with its task.
    pub(super) fn manifests(&self) -> impl Iterator<Item = (Hash, Origin)> {
        let jobs = self.jobs.iter();
        jobs.flat_map(|(job, (_, sets))| {
            sets.iter().map(|(task, manifest)| (*manifest, (job.0, *task)))
        })
    }
}
