//! Batch signature verification for concurrently queued envelopes. It costs a fraction of verifying
//! them one by one and gives the same results (see the envelope's `verify.rs`). There is no
//! batching delay: a lone envelope is verified immediately, and those that arrive meanwhile form
//! the next batch.

use matrixai_proto::{
    envelope::{KnownKeys, SignatureError, verify_all},
    v1::Envelope,
};
use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
    thread,
};

/// The maximum batch size. On Zen 3, a signature takes 19 µs in a batch of 64, 15 µs in one of 256 and
/// 13 µs in one of 1,024. A larger batch would keep its thread from Raft's messages for too long.
const BATCH_MAX: usize = 256;
/// The maximum number of queued envelopes, which exceeds the number of calls that the transport
/// admits.
const WAITING_MAX: usize = 65_536;

/// The queue of envelopes awaiting signature verification. Each envelope carries a context `T`,
/// such as its reply channel.
#[derive(Debug)]
pub(crate) struct Verifier<T> {
    queue: Mutex<Queue<T>>,
    known: KnownKeys,
    /// The maximum number of concurrent verification tasks.
    tasks: usize,
}

#[derive(Debug)]
struct Queue<T> {
    waiting: VecDeque<(Envelope, T)>,
    /// The number of running verification tasks.
    busy: usize,
}

/// An envelope with the result of its signature verification.
#[derive(Debug)]
pub(crate) struct Verified<T> {
    pub(crate) envelope: Envelope,
    pub(crate) signed: Result<(), SignatureError>,
    pub(crate) context: T,
}

impl<T> Default for Verifier<T> {
    fn default() -> Self {
        Self {
            queue: Mutex::new(Queue { waiting: VecDeque::new(), busy: 0 }),
            known: KnownKeys::default(),
            // The number of CPUs is cached because querying it reads files.
            tasks: thread::available_parallelism().map_or(1, usize::from),
        }
    }
}

impl<T> Verifier<T> {
    /// Queues an envelope. Returns whether the caller should start another task, which calls
    /// [`Verifier::next`] until the queue is empty.
    ///
    /// # Errors
    /// Returns the context if the queue is full.
    pub(crate) fn add(&self, envelope: Envelope, context: T) -> Result<bool, T> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        if queue.waiting.len() == WAITING_MAX {
            return Err(context);
        }
        queue.waiting.push_back((envelope, context));
        let spawn_task = queue.busy < self.tasks;
        queue.busy += usize::from(spawn_task);
        Ok(spawn_task)
    }

    /// Verifies the next batch. Returns `None` if the queue is empty, and the calling task must
    /// then exit.
    pub(crate) fn next(&self) -> Option<Vec<Verified<T>>> {
        let (envelopes, context): (Vec<Envelope>, Vec<T>) = {
            let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
            let count = queue.waiting.len().min(BATCH_MAX);
            if count == 0 {
                queue.busy -= 1;
                return None;
            }
            queue.waiting.drain(..count).unzip()
        };
        let results = verify_all(&envelopes.iter().collect::<Vec<_>>(), &self.known);
        let all = envelopes.into_iter().zip(results).zip(context);
        Some(
            all.map(|((envelope, signed), context)| Verified { envelope, signed, context })
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use matrixai_proto::envelope::{COMMANDS, Signer};

    #[test]
    fn each_envelope_gets_its_own_result() {
        let signer = Signer::from_seed([1; 32]).unwrap();
        let verifier = Verifier::default();
        let mut tasks = 0;
        for number in 0..300_u64 {
            let mut id = [0; 16];
            id[..8].copy_from_slice(&number.to_le_bytes());
            let mut envelope = signer.seal([2; 32], COMMANDS, id, number, Vec::new());
            if number % 97 == 5 {
                envelope.expires_ms += 1;
            }
            tasks += usize::from(verifier.add(envelope, number).unwrap());
        }
        assert_eq!(tasks, verifier.tasks, "no more than may check at once");
        let mut seen = 0;
        for _ in 0..tasks {
            while let Some(batch) = verifier.next() {
                assert!(batch.len() <= BATCH_MAX);
                for Verified { envelope, signed, context } in batch {
                    assert_eq!(envelope.command_id[..8], context.to_le_bytes());
                    assert_eq!(signed.is_err(), context % 97 == 5);
                    assert_eq!(context, seen, "in order");
                    seen += 1;
                }
            }
        }
        assert_eq!((seen, verifier.queue.lock().unwrap().busy), (300, 0));
    }

    #[test]
    fn the_queue_is_bounded() {
        let verifier = Verifier::default();
        for number in 0..WAITING_MAX {
            verifier.add(Envelope::default(), number).unwrap();
        }
        assert_eq!(verifier.add(Envelope::default(), 7), Err(7));
    }
}
