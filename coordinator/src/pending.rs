//! The envelopes that are waiting to be decided, and the callers waiting for them.
//!
//! A caller is answered only from a committed and applied entry, and waits here until then. Callers
//! with the same envelope share one slot, so a client that retries while its first request is in
//! flight adds nothing to the log. Every queue is bounded, and a full queue causes a refusal.

use matrixai_proto::v1::Envelope;
use matrixai_protocol::sha256;
use matrixai_state::ids::{CommandId, Hash, Key};
use prost::Message as _;
use std::collections::{BTreeMap, VecDeque};

/// The identity of an envelope: its signer's key and the command id that the signer chose.
pub type EnvelopeId = (Key, CommandId);

/// The id of a waiting caller, assigned by the code that holds its reply channel.
pub type Caller = u64;

/// The maximum number of submitted envelopes (signed batches of commands) that may be waiting to be
/// decided.
pub const PENDING_MAX: usize = 65_536;
/// The maximum number of pending envelopes per key, so that one signer cannot take every slot.
pub const PENDING_PER_KEY_MAX: u32 = 2_048;
/// The maximum total size of envelopes that are not yet proposed. The consensus node bounds the
/// proposed ones.
pub const PENDING_BYTES_MAX: usize = 64 << 20;
/// The maximum number of callers waiting for one envelope.
const CALLERS_MAX: usize = 16;

/// The reason that an envelope was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueError {
    /// There is no capacity for another envelope or caller.
    Full,
    /// An envelope with the same id but a different payload is pending, so its outcome would be the
    /// wrong reply.
    Reused,
}

/// A validated envelope to be queued.
#[derive(Debug)]
pub struct PendingEnvelope {
    pub id: EnvelopeId,
    /// The SHA-256 of the envelope's payload.
    pub payload: Hash,
    /// The complete encoded envelope.
    pub bytes: Vec<u8>,
}

impl PendingEnvelope {
    /// Encodes an envelope, unless its key or its command id has the wrong length.
    pub(crate) fn of(envelope: &Envelope) -> Option<Self> {
        let id = (
            envelope.key.as_slice().try_into().ok()?,
            envelope.command_id.as_slice().try_into().ok()?,
        );
        Some(Self { id, payload: sha256(&[&envelope.payload]), bytes: envelope.encode_to_vec() })
    }
}

/// The queue of envelopes that are waiting to be decided.
#[derive(Debug, Default)]
pub struct PendingQueue {
    slots: BTreeMap<EnvelopeId, Slot>,
    /// The ids of the envelopes not yet proposed, in arrival order. Some may have been removed
    /// since.
    queue: VecDeque<EnvelopeId>,
    per_key: BTreeMap<Key, u32>,
    /// The total size of the envelopes not yet proposed.
    bytes: usize,
}

#[derive(Debug)]
struct Slot {
    callers: Vec<Caller>,
    since: u64,
    payload: Hash,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The envelope has not been proposed yet, and these are its bytes.
    Queued(Vec<u8>),
    /// The envelope is part of the proposed Raft log entry with this proposal number.
    Proposed(u64),
}

impl PendingQueue {
    /// Queues an envelope, or adds a caller to an identical pending one.
    pub fn add(
        &mut self,
        envelope: PendingEnvelope,
        caller: Caller,
        now: u64,
    ) -> Result<(), EnqueueError> {
        let PendingEnvelope { id, payload, bytes } = envelope;
        if let Some(slot) = self.slots.get_mut(&id) {
            if slot.payload != payload {
                return Err(EnqueueError::Reused);
            }
            if slot.callers.len() == CALLERS_MAX {
                return Err(EnqueueError::Full);
            }
            slot.callers.push(caller);
            return Ok(());
        }
        let of_key = self.per_key.entry(id.0).or_default();
        let full = self.slots.len() >= PENDING_MAX || self.bytes + bytes.len() > PENDING_BYTES_MAX;
        if full || *of_key >= PENDING_PER_KEY_MAX {
            if *of_key == 0 {
                self.per_key.remove(&id.0);
            }
            return Err(EnqueueError::Full);
        }
        *of_key += 1;
        self.bytes += bytes.len();
        self.slots.insert(
            id,
            Slot { callers: vec![caller], since: now, payload, stage: Stage::Queued(bytes) },
        );
        self.queue.push_back(id);
        Ok(())
    }

    /// Puts an envelope that no caller waits for at the front of the queue. Twice the usual limits apply, so
    /// that a full queue still takes it.
    pub(crate) fn add_first(
        &mut self,
        PendingEnvelope { id, payload, bytes }: PendingEnvelope,
        now: u64,
    ) {
        if !self.slots.contains_key(&id) {
            if self.slots.len() >= 2 * PENDING_MAX
                || self.bytes + bytes.len() > 2 * PENDING_BYTES_MAX
            {
                return;
            }
            *self.per_key.entry(id.0).or_default() += 1;
            self.bytes += bytes.len();
            self.slots.insert(
                id,
                Slot { callers: Vec::new(), since: now, payload, stage: Stage::Queued(bytes) },
            );
        }
        self.queue.push_front(id);
    }

    pub(crate) fn contains(&self, id: &EnvelopeId) -> bool {
        self.slots.contains_key(id)
    }

    /// Returns the envelopes that were queued before `since` and have not been proposed, oldest first. Only a
    /// follower calls this. It proposes nothing, so the ids of decided envelopes are dropped here.
    pub(crate) fn queued_before(
        &mut self,
        since: u64,
    ) -> impl Iterator<Item = (&EnvelopeId, &[u8])> {
        let slots = &self.slots;
        self.queue.retain(|id| slots.contains_key(id));
        let old = self
            .queue
            .iter()
            .filter_map(|id| slots.get_key_value(id))
            .take_while(move |(_, slot)| slot.since < since);
        old.filter_map(|(id, slot)| match &slot.stage {
            Stage::Queued(bytes) => Some((id, bytes.as_slice())),
            Stage::Proposed(_) => None,
        })
    }

    /// Takes the next envelopes for the proposal `number`: at most `count`, with a total size of at
    /// most `bytes`, but always at least one if any is queued.
    pub fn take(&mut self, number: u64, count: usize, bytes: usize) -> Vec<Vec<u8>> {
        let mut taken = Vec::new();
        let mut size = 0;
        while taken.len() < count {
            let Some(id) = self.queue.front() else { break };
            if let Some(slot) = self.slots.get_mut(id)
                && let Stage::Queued(envelope) = &mut slot.stage
            {
                if !taken.is_empty() && size + envelope.len() > bytes {
                    break;
                }
                size += envelope.len();
                taken.push(std::mem::take(envelope));
                slot.stage = Stage::Proposed(number);
            }
            self.queue.pop_front();
        }
        self.bytes -= size;
        taken
    }

    /// Returns the total size of the envelopes not yet proposed.
    pub fn queued_bytes(&self) -> usize {
        self.bytes
    }

    /// Whether any envelope is waiting to be proposed.
    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Removes a decided envelope, and returns its callers and the time at which it was queued.
    pub fn decided(&mut self, id: &EnvelopeId) -> Option<(Vec<Caller>, u64)> {
        self.remove(id).map(|slot| (slot.callers, slot.since))
    }

    /// Removes the envelopes of a rejected proposal, and returns their callers.
    pub fn dropped(&mut self, number: u64) -> Vec<Caller> {
        self.remove_where(|slot| matches!(slot.stage, Stage::Proposed(of) if of == number))
    }

    /// Removes all envelopes after a loss of leadership, and returns their callers.
    pub fn drain_all(&mut self) -> Vec<Caller> {
        self.remove_where(|_| true)
    }

    /// Removes the envelopes queued before `since`, and returns their callers.
    pub fn older_than(&mut self, since: u64) -> Vec<Caller> {
        self.remove_where(|slot| slot.since < since)
    }

    fn remove_where(&mut self, gone: impl Fn(&Slot) -> bool) -> Vec<Caller> {
        let ids: Vec<EnvelopeId> =
            self.slots.iter().filter(|(_, slot)| gone(slot)).map(|(id, _)| *id).collect();
        ids.iter().filter_map(|id| self.remove(id)).flat_map(|slot| slot.callers).collect()
    }

    fn remove(&mut self, id: &EnvelopeId) -> Option<Slot> {
        let slot = self.slots.remove(id)?;
        if let Stage::Queued(envelope) = &slot.stage {
            self.bytes -= envelope.len();
        }
        if let Some(count) = self.per_key.get_mut(&id.0) {
            *count -= 1;
            if *count == 0 {
                self.per_key.remove(&id.0);
            }
        }
        if self.slots.is_empty() {
            self.queue.clear();
        }
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(key: u8, command: u8) -> EnvelopeId {
        ([key; 32], [command; 16])
    }

    fn waiting(id: EnvelopeId, bytes: Vec<u8>) -> PendingEnvelope {
        PendingEnvelope { id, payload: [0; 32], bytes }
    }

    #[test]
    fn callers_of_one_envelope_share_one_slot() {
        let mut pending = PendingQueue::default();
        assert_eq!(pending.add(waiting(id(1, 1), vec![1; 10]), 7, 0), Ok(()));
        assert_eq!(pending.add(waiting(id(1, 1), vec![1; 10]), 8, 5), Ok(()));
        let other = PendingEnvelope { id: id(1, 1), payload: [1; 32], bytes: vec![2; 10] };
        assert_eq!(pending.add(other, 9, 5), Err(EnqueueError::Reused));
        assert_eq!(pending.take(1, 10, 100), [vec![1; 10]]);
        assert!(!pending.has_queued());
        assert_eq!(pending.decided(&id(1, 1)), Some((vec![7, 8], 0)));
        assert_eq!(pending.decided(&id(1, 1)), None);
    }

    #[test]
    fn proposals_are_cut_by_count_and_bytes_in_order() {
        let mut pending = PendingQueue::default();
        for command in 0..5 {
            assert_eq!(pending.add(waiting(id(1, command), vec![command; 40]), 1, 0), Ok(()));
        }
        assert_eq!(pending.take(1, 10, 100).len(), 2);
        assert_eq!(pending.take(2, 1, 100), [vec![2; 40]]);
        assert_eq!(
            pending.take(3, 10, 1),
            [vec![3; 40]],
            "one envelope is taken even if it exceeds the byte limit"
        );
        assert!(pending.has_queued());
    }

    #[test]
    fn a_dropped_proposal_frees_only_its_own() {
        let mut pending = PendingQueue::default();
        for caller in 0..3 {
            assert_eq!(
                pending.add(
                    waiting(id(1, caller), vec![0; 8]),
                    u64::from(caller),
                    u64::from(caller)
                ),
                Ok(())
            );
            pending.take(u64::from(caller), 1, 100);
        }
        assert_eq!(pending.dropped(1), [1]);
        assert_eq!(pending.older_than(1), [0]);
        assert_eq!(pending.drain_all(), [2]);
    }

    #[test]
    fn bytes_that_wait_are_bounded_and_freed() {
        let mut pending = PendingQueue::default();
        let half = || vec![0; PENDING_BYTES_MAX / 2];
        for command in 0..2 {
            assert_eq!(pending.add(waiting(id(1, command), half()), 1, 0), Ok(()));
        }
        assert_eq!(pending.add(waiting(id(1, 2), vec![0]), 1, 0), Err(EnqueueError::Full));
        assert_eq!(pending.take(1, 1, usize::MAX).len(), 1);
        assert_eq!(pending.add(waiting(id(1, 2), half()), 1, 0), Ok(()));
        assert_eq!(pending.drain_all().len(), 3);
        assert_eq!(pending.add(waiting(id(1, 3), half()), 1, 0), Ok(()));
    }

    #[test]
    fn one_key_cannot_take_every_slot() {
        let mut pending = PendingQueue::default();
        let mut command: CommandId = [0; 16];
        for number in 0..PENDING_PER_KEY_MAX {
            command[..4].copy_from_slice(&number.to_le_bytes());
            assert_eq!(pending.add(waiting(([1; 32], command), vec![]), 1, 0), Ok(()));
        }
        assert_eq!(pending.add(waiting(([1; 32], [9; 16]), vec![]), 1, 0), Err(EnqueueError::Full));
        assert_eq!(pending.add(waiting(([2; 32], [9; 16]), vec![]), 1, 0), Ok(()));
    }
}
