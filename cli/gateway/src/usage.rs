//! The usage record of all keys, with a file for each day. It has no prompts and no answers.
//!
//! A line is appended for every request, and the lines of a key and a model add up. A long file is replaced
//! with its sums, so that it stays small and is read quickly after a restart.

use crate::limits::{DAY_MS, Quantity};
use chrono::{DateTime, Utc};
use matrixai_server::{RecordDirectory, Survives};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, io};

/// The number of appended lines after which a file is replaced with its sums.
const APPENDED_MAX: usize = 10_000;

/// Returns the time in ms since 1970.
#[must_use]
pub fn now_ms() -> u64 {
    Utc::now().timestamp_millis().cast_unsigned()
}

/// The usage of one model by one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsageLine {
    pub(crate) key: String,
    pub(crate) model: String,
    pub(crate) requests: u64,
    /// The number of those requests that ended with an error.
    pub(crate) failed: u64,
    pub(crate) prompt_tokens: u64,
    pub(crate) answer_tokens: u64,
    /// The cost in millionths of a minor unit.
    pub(crate) cost_e6: u128,
}

/// The usage of one day in UTC.
#[derive(Debug, Clone, Default)]
pub struct DayUsage {
    /// The number of the day since 1970.
    pub(crate) day: u64,
    by_key: BTreeMap<String, BTreeMap<String, UsageLine>>,
}

impl UsageLine {
    fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.failed += other.failed;
        self.prompt_tokens += other.prompt_tokens;
        self.answer_tokens += other.answer_tokens;
        self.cost_e6 += other.cost_e6;
    }

    pub(crate) fn quantity(&self) -> Quantity {
        Quantity { tokens: (self.prompt_tokens + self.answer_tokens).into(), cost_e6: self.cost_e6 }
    }
}

impl DayUsage {
    pub(crate) fn read(directory: &RecordDirectory, day: u64) -> io::Result<Self> {
        let mut usage = Self { day, by_key: BTreeMap::new() };
        directory.read_lines(&usage.file_name())?.iter().for_each(|line| usage.add(line));
        Ok(usage)
    }

    /// Returns the date, as in 2026-12-31.
    pub(crate) fn date(&self) -> String {
        DateTime::from_timestamp_millis((self.day * DAY_MS).cast_signed())
            .unwrap_or_default()
            .date_naive()
            .to_string()
    }

    fn file_name(&self) -> String {
        format!("{}.jsonl", self.date())
    }

    pub(crate) fn lines(&self) -> impl Iterator<Item = &UsageLine> {
        self.by_key.values().flat_map(BTreeMap::values)
    }

    /// Returns a key's usage of all models together.
    pub(crate) fn of_key(&self, key: &str) -> UsageLine {
        let mut sum = UsageLine::default();
        self.by_key.get(key).into_iter().flat_map(BTreeMap::values).for_each(|line| sum.add(line));
        sum
    }

    fn add(&mut self, line: &UsageLine) {
        let empty = || UsageLine {
            key: line.key.clone(),
            model: line.model.clone(),
            ..UsageLine::default()
        };
        self.by_key
            .entry(line.key.clone())
            .or_default()
            .entry(line.model.clone())
            .or_insert_with(empty)
            .add(line);
    }
}

/// The current day's usage, and its file.
#[derive(Debug)]
pub(crate) struct UsageLog {
    directory: RecordDirectory,
    today: DayUsage,
    appended: usize,
    /// Whether the file lacks some usage, because the disk was full.
    is_behind: bool,
}

impl UsageLog {
    pub(crate) fn open(directory: RecordDirectory, now_ms: u64) -> io::Result<Self> {
        let today = DayUsage::read(&directory, now_ms / DAY_MS)?;
        // The file's length is unknown, so the first write replaces it.
        Ok(Self { directory, today, appended: APPENDED_MAX, is_behind: false })
    }

    /// Returns the usage of the day of this time.
    pub(crate) fn today(&mut self, now_ms: u64) -> &DayUsage {
        let day = now_ms / DAY_MS;
        if day != self.today.day {
            self.catch_up();
            // The day has a file already if the clock was set back.
            self.today = DayUsage::read(&self.directory, day)
                .unwrap_or(DayUsage { day, by_key: BTreeMap::new() });
        }
        &self.today
    }

    pub(crate) fn add(&mut self, line: &UsageLine, now_ms: u64) {
        self.today(now_ms);
        self.today.add(line);
        self.appended += 1;
        let text = serde_json::to_string(line).unwrap_or_default();
        self.is_behind =
            self.is_behind || self.directory.append_line(&self.today.file_name(), &text).is_err();
    }

    /// Replaces the file with the sums if it is long or incomplete.
    pub(crate) fn catch_up(&mut self) {
        if self.is_behind || self.appended > APPENDED_MAX {
            let lines: Vec<String> = self.today.lines().flat_map(serde_json::to_string).collect();
            if self
                .directory
                .put(
                    &self.today.file_name(),
                    (lines.join("\n") + "\n").as_bytes(),
                    Survives::PowerLoss,
                )
                .is_ok()
            {
                (self.appended, self.is_behind) = (0, false);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn usage_survives_a_restart_a_torn_line_and_a_failed_write() {
        let home = tempfile::tempdir().unwrap();
        let directory = RecordDirectory::new(home.path().join("usage"), |_| ());
        let line = UsageLine {
            key: "a".into(),
            model: "m".into(),
            requests: 1,
            cost_e6: 1 << 70,
            ..UsageLine::default()
        };
        let saved = |day| DayUsage::read(&directory, day).unwrap().of_key("a").requests;
        let mut log = UsageLog::open(directory.clone(), 0).unwrap();
        // A file in the directory's place makes every write fail.
        fs::write(directory.path(), "").unwrap();
        log.add(&line, 1);
        fs::remove_file(directory.path()).unwrap();
        log.add(&line, 2);
        log.catch_up();
        directory.append_line("1970-01-01.jsonl", "{\"key\":\"a\",\"mod").unwrap();
        UsageLog::open(directory.clone(), 3).unwrap().add(&line, 3);
        log.add(&line, DAY_MS);
        assert_eq!([saved(0), saved(1)], [3, 1]);
        assert_eq!(log.today(4).of_key("a").cost_e6, 3 << 70);
    }
}
