//! The responses that later requests to `/v1/responses` may continue, which are kept in memory. A gateway
//! also has a file for each.

use crate::{
    error::{ApiError, ApiResult, excerpt},
    limits::{RESPONSE_LIFETIME_SECONDS, RESPONSES_BYTES_MAX, RESPONSES_MAX},
    records::RecordDirectory,
};
use matrixai_files::Survives;
use matrixai_texts::{
    conversation::ConversationTurn,
    records::{ASSISTANT, SYSTEM, TOOL, USER},
    tool_calls::ToolCall,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

#[derive(Default)]
pub(crate) struct ResponseStore(Mutex<Entries>);

/// The store at one time, in seconds since 1970.
pub(crate) struct StoredResponses<'a> {
    store: &'a ResponseStore,
    now: i64,
}

#[derive(Default)]
struct Entries {
    by_id: BTreeMap<String, Arc<Entry>>,
    /// The ids by their numbers, which is the order in which they expire.
    order: BTreeSet<(u64, String)>,
    bytes: usize,
    directory: Option<RecordDirectory>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    number: u64,
    expires: i64,
    /// The response as JSON text, which takes far less memory than its parsed form.
    response: String,
    /// The conversation up to and including the response.
    #[serde(serialize_with = "write_turns", deserialize_with = "read_turns")]
    turns: Vec<ConversationTurn>,
}

/// A turn in a file. Each call has its id, its name and its arguments.
#[derive(Serialize, Deserialize)]
struct SavedTurn {
    role: String,
    content: String,
    reasoning: String,
    name: Option<String>,
    calls: Vec<[String; 3]>,
    call_id: Option<String>,
}

fn write_turns<S: serde::Serializer>(turns: &[ConversationTurn], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(turns.iter().cloned().map(
        |ConversationTurn { role, content, reasoning, name, calls, call_id }| {
            let calls =
                calls.into_iter().map(|(id, call)| [id, call.name, call.arguments]).collect();
            SavedTurn { role: role.to_owned(), content, reasoning, name, calls, call_id }
        },
    ))
}

fn read_turns<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Vec<ConversationTurn>, D::Error> {
    let turn = |SavedTurn { role, content, reasoning, name, calls, call_id }| {
        let role = [SYSTEM, USER, ASSISTANT, TOOL].into_iter().find(|known| *known == role);
        let calls = calls
            .into_iter()
            .map(|[id, name, arguments]| (id, ToolCall { name, arguments }))
            .collect();
        Ok(ConversationTurn {
            role: role.ok_or_else(|| serde::de::Error::custom("a role is unknown"))?,
            content,
            reasoning,
            name,
            calls,
            call_id,
        })
    };
    Vec::deserialize(from)?.into_iter().map(turn).collect()
}

impl ResponseStore {
    /// Opens the responses in a directory, whose files are named by their ids.
    pub(crate) fn open(directory: RecordDirectory, now: i64) -> Self {
        let mut entries = Entries { directory: Some(directory.clone()), ..Entries::default() };
        for id in directory.recover().unwrap_or_default() {
            match directory.read_json(&id) {
                Ok(Some(entry)) => entries.add(id, entry),
                // A power loss may leave a file empty, and it would never expire.
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    drop(directory.remove(&id))
                }
                _ => {}
            }
        }
        entries.evict(now);
        Self(Mutex::new(entries))
    }

    pub(crate) const fn at(&self, now: i64) -> StoredResponses<'_> {
        StoredResponses { store: self, now }
    }
}

impl StoredResponses<'_> {
    pub(crate) fn insert(&self, response: &Value, turns: Vec<ConversationTurn>) {
        let (id, text) = (response["id"].as_str().unwrap_or_default(), response.to_string());
        let mut entries = self.entries();
        let number = entries.order.last().map_or(0, |(last, _)| last + 1);
        let entry =
            Entry { number, expires: self.now + RESPONSE_LIFETIME_SECONDS, response: text, turns };
        if let Some(directory) = &entries.directory {
            // Without its file, the response can still be continued until the next restart.
            directory.put_json(id, &entry, Survives::Kill).ok();
        }
        entries.add(id.to_owned(), entry);
        entries.evict(self.now);
    }

    pub(crate) fn expire(&self) {
        drop(self.entries());
    }

    /// Returns a response as JSON text.
    pub(crate) fn response(&self, id: &str) -> ApiResult<String> {
        self.find(id).map(|entry| entry.response.clone()).ok_or_else(|| not_found(id))
    }

    pub(crate) fn delete(&self, id: &str) -> ApiResult<()> {
        self.entries().remove(id).ok_or_else(|| not_found(id))
    }

    pub(crate) fn conversation(&self, id: &str) -> ApiResult<Vec<ConversationTurn>> {
        let missing = || {
            ApiError::of_param(
                "previous_response_not_found",
                "previous_response_id",
                not_found(id).message,
            )
        };
        self.find(id).map(|entry| entry.turns.clone()).ok_or_else(missing)
    }

    /// Returns an item of a response's output, whose id has the form `TYPE_NONCE_INDEX`.
    pub(crate) fn item(&self, id: &str, param: &str) -> ApiResult<Value> {
        let item = id.split('_').nth(1).and_then(|nonce| {
            let response: Value = self.find(&format!("resp_{nonce}"))?.response.parse().ok()?;
            response["output"].as_array()?.iter().find(|item| item["id"] == id).cloned()
        });
        item.ok_or_else(|| {
            ApiError::invalid(param, "refers to an item that is not stored: send the item itself")
        })
    }

    fn find(&self, id: &str) -> Option<Arc<Entry>> {
        self.entries().by_id.get(id).cloned()
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        let mut entries = self.store.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.evict(self.now);
        entries
    }
}

impl Entries {
    fn add(&mut self, id: String, entry: Entry) {
        self.bytes += entry.bytes();
        self.order.insert((entry.number, id.clone()));
        self.by_id.insert(id, Arc::new(entry));
    }

    fn remove(&mut self, id: &str) -> Option<()> {
        let entry = self.by_id.remove(id)?;
        self.bytes -= entry.bytes();
        self.order.remove(&(entry.number, id.to_owned()));
        self.directory.iter().for_each(|directory| drop(directory.remove(id)));
        Some(())
    }

    fn evict(&mut self, now: i64) {
        while let Some((_, id)) = self.order.first()
            && (self.by_id[id].expires <= now
                || self.bytes > RESPONSES_BYTES_MAX
                || self.order.len() > RESPONSES_MAX)
        {
            self.remove(&id.clone());
        }
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        let turn_bytes = |turn: &ConversationTurn| {
            let calls = turn.calls.iter().map(|call| {
                size_of_val(call) + call.0.len() + call.1.name.len() + call.1.arguments.len()
            });
            let texts =
                [&turn.content, &turn.reasoning].into_iter().chain(&turn.call_id).map(String::len);
            size_of_val(turn) + calls.chain(texts).sum::<usize>()
        };
        self.response.len() + self.turns.iter().map(turn_bytes).sum::<usize>()
    }
}

fn not_found(id: &str) -> ApiError {
    let message = format!(
        "No stored response has the id `{}`. It may have expired, have been cut off by a disconnection, or have \
         been created with `store` set to false, with another key, or in `serve` before a restart.",
        excerpt(id)
    );
    ApiError::new(404, "response_not_found", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_oldest_responses_are_forgotten_by_age_number_and_size() {
        let store = ResponseStore::default();
        let insert = |now, id: usize, bytes| {
            let turns = vec![ConversationTurn::new("user", "a".repeat(bytes))];
            store.at(now).insert(&json!({ "id": id.to_string() }), turns);
        };
        let has = |now, id: usize| store.at(now).response(&id.to_string()).is_ok();
        (0..=RESPONSES_MAX).for_each(|id| insert(id as i64, id, 1));
        assert!(
            !has(0, 0)
                && has(RESPONSE_LIFETIME_SECONDS, 1)
                && !has(RESPONSE_LIFETIME_SECONDS + 1, 1)
        );
        let later = 3 * RESPONSE_LIFETIME_SECONDS;
        (0..3).for_each(|id| insert(later, id, RESPONSES_BYTES_MAX / 3));
        assert_eq!([0, 1, 2].map(|id| has(later, id)), [false, true, true]);
        assert!(["1", "2"].iter().all(|id| store.at(later).delete(id).is_ok()));
        assert_eq!(store.at(later).entries().bytes, 0);
    }
}
