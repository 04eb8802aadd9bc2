//! The per-task parameters besides arguments: each task's input line, and the index that its
//! program sees.

use crate::{
    agent::Array,
    run::{failure::Failure, job::Job},
};
use matrixai_encryption::DataRole;
use std::sync::Arc;

/// The maximum size of an artifact of input lines.
const BYTES_MAX: u64 = 1 << 30;

/// The input lines and index mapping of an array job.
#[derive(Debug, Default)]
pub(super) struct TaskParameters {
    /// The blocks of lines in ascending order, each with the index of its first task. Empty if
    /// tasks have no lines.
    lines: Vec<(u64, Lines)>,
    indices: Option<Lines>,
}

impl TaskParameters {
    pub(super) async fn fetch(job: &Job, array: &Array) -> Result<Self, Failure> {
        let tasks = array.spec.tasks;
        let (mut lines, mut indices) = (Vec::new(), None);
        let chunks = array.spec.chunks();
        let mut leased = chunks.start(array.first)..chunks.start(array.end);
        // The number of input lines needed to cover the highest task index.
        let mut needed = tasks;
        if let Some(hash) = &array.program.indices {
            let text =
                Lines::new(job.fetch_decrypted(DataRole::Indices, hash, BYTES_MAX).await?, tasks)?;
            needed = text.highest(tasks)?.saturating_add(1);
            leased = 0..needed;
            indices = Some(text);
        }
        let more = &array.program.more_lines;
        let parts = array
            .program
            .lines
            .iter()
            .map(|hash| (0, hash))
            .chain(more.iter().map(|(first, hash)| (*first, hash)));
        for ((first, hash), end) in parts.zip(more.iter().map(|(first, _)| *first).chain([needed]))
        {
            // Download only the appended blocks of input lines that this lease's tasks need.
            if first < leased.end && leased.start < end {
                lines.push((
                    first,
                    Lines::new(
                        job.fetch_decrypted(DataRole::Lines, hash, BYTES_MAX).await?,
                        end.saturating_sub(first),
                    )?,
                ));
            }
        }
        Ok(Self { lines, indices })
    }

    /// Returns the index that a task's program sees instead of its own, if the job remaps indices.
    pub(super) fn stands_for(&self, index: u64) -> Option<u64> {
        self.indices.as_ref().and_then(|indices| indices.line(index).parse().ok())
    }

    /// Returns the input of the task with this index.
    pub(super) fn input(&self, index: u64) -> TaskInput {
        let stands_for = self.stands_for(index);
        let at = stands_for.unwrap_or(index);
        let part = self.lines.iter().rfind(|(first, _)| *first <= at);
        let line = part.map(|(first, lines)| lines.line(at.saturating_sub(*first)));
        TaskInput { index, line, stands_for }
    }
}

/// The values in which one task differs from the other tasks of its job.
#[derive(Debug)]
pub(super) struct TaskInput {
    pub(super) index: u64,
    pub(super) line: Option<String>,
    /// The task index that the program sees, if it differs from `index`.
    pub(super) stands_for: Option<u64>,
}

impl TaskInput {
    /// Returns the input of a task that has neither a line nor a remapped index.
    pub(super) const fn plain(index: u64) -> Self {
        Self { index, line: None, stands_for: None }
    }

    /// Returns the index that the task's program sees.
    pub(super) fn visible_index(&self) -> u64 {
        self.stands_for.unwrap_or(self.index)
    }
}

/// The offset of every Nth line is indexed, since a text may have too many lines to index them all
/// in memory.
const MARKED_EVERY: u64 = 64;

/// A text with one input line for each task of an array job.
#[derive(Debug)]
struct Lines {
    text: Arc<[u8]>,
    /// The byte offset of every [`MARKED_EVERY`]th line.
    marks: Vec<u32>,
}

impl Lines {
    fn new(text: Arc<[u8]>, tasks: u64) -> Result<Self, Failure> {
        if let Err(error) = str::from_utf8(&text) {
            // Refuse invalid UTF-8 instead of replacing it, because a changed line could name a
            // different file.
            let before =
                text.iter().take(error.valid_up_to()).filter(|byte| **byte == b'\n').count();
            return Err(Failure::BadData(format!(
                "line {} of the job's task list is not UTF-8",
                before + 1
            )));
        }
        let (mut marks, mut lines, mut at) = (Vec::new(), 0u64, 0);
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            if lines.is_multiple_of(MARKED_EVERY) {
                marks.push(u32::try_from(at).map_err(|_| {
                    Failure::BadData("the lines of the job's task list are too long".to_owned())
                })?);
            }
            (lines, at) = (lines + 1, at + line.len());
        }
        if lines < tasks {
            return Err(Failure::BadData(format!(
                "the job's task list has {lines} lines for {tasks} tasks"
            )));
        }
        Ok(Self { text, marks })
    }

    /// Returns a task's line without its line ending.
    fn line(&self, index: u64) -> String {
        let mark = usize::try_from(index / MARKED_EVERY).ok().and_then(|mark| self.marks.get(mark));
        let from = mark.and_then(|from| self.text.get(*from as usize..)).unwrap_or_default();
        let lines_to_skip = usize::try_from(index % MARKED_EVERY).unwrap_or_default();
        let line =
            from.split_inclusive(|byte| *byte == b'\n').nth(lines_to_skip).unwrap_or_default();
        String::from_utf8_lossy(line).trim_end_matches(['\n', '\r']).to_owned()
    }

    /// Parses the first `tasks` lines as task indices and returns the highest.
    fn highest(&self, tasks: u64) -> Result<u64, Failure> {
        let number = |at| {
            let line = self.line(at);
            line.parse::<u64>().map_err(|_| {
                Failure::BadData(format!("line {} is {line:?}, which is not a task index", at + 1))
            })
        };
        (0..tasks).try_fold(0, |highest: u64, at| Ok(highest.max(number(at)?)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_task_has_its_line() {
        let lines = Lines::new(Arc::from(&b"a b\n\r\nc"[..]), 3).unwrap();
        assert_eq!((0..4).map(|index| lines.line(index)).collect::<Vec<_>>(), ["a b", "", "c", ""]);
        assert!(matches!(Lines::new(Arc::from(&b"a\nb\n"[..]), 3), Err(Failure::BadData(_))));
        let latin = Lines::new(Arc::from(&b"a\ncaf\xe9\n"[..]), 2);
        assert!(matches!(latin, Err(Failure::BadData(reason)) if reason.contains("line 2")));
        assert!(Lines::new(Arc::from(&b"a\nb\n"[..]), 2).is_ok());
        let numbers: String = (0..1_000).map(|number| format!("{number}\n")).collect();
        let lines = Lines::new(Arc::from(numbers.as_bytes()), 1_000).unwrap();
        assert!((0..1_000).all(|index| lines.line(index) == index.to_string()));
    }

    #[test]
    fn a_task_may_stand_for_another_index() {
        let text =
            |text: &'static str, tasks| Lines::new(Arc::from(text.as_bytes()), tasks).unwrap();
        let indices = text("2\n0\n", 2);
        assert_eq!(indices.highest(2).unwrap(), 2);
        assert!(
            matches!(text("2\nx\n", 2).highest(2), Err(Failure::BadData(reason)) if reason.contains("line 2"))
        );
        let parameters =
            TaskParameters { lines: vec![(0, text("a\nb\nc\n", 3))], indices: Some(indices) };
        let seen = [0, 1]
            .map(|index| parameters.input(index))
            .map(|request| (request.index, request.visible_index(), request.line));
        assert_eq!(seen, [(0, 2, Some("c".to_owned())), (1, 0, Some("a".to_owned()))]);
        let parameters = TaskParameters {
            lines: vec![(0, text("a\nb\n", 2)), (2, text("c\nd\n", 2))],
            indices: None,
        };
        assert_eq!([1, 2, 3].map(|index| parameters.input(index).line.unwrap()), ["b", "c", "d"]);
    }
}
