//! The simulator's event queue, ordered by time. The heap holds only small keys while the events
//! stay in fixed slots, because events are large and a heap moves its elements often.

use super::clock::Micros;
use std::{cmp::Reverse, collections::BinaryHeap};

/// An event's time, its sequence number for breaking ties, and its slot.
type Key = (Micros, u64, usize);

/// A priority queue of events, ordered by time.
#[derive(Debug)]
pub struct Queue<E> {
    order: BinaryHeap<Reverse<Key>>,
    slots: Vec<Option<E>>,
    /// The indices of the queue's storage slots that hold no event.
    free: Vec<usize>,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self { order: BinaryHeap::new(), slots: Vec::new(), free: Vec::new() }
    }
}

impl<E> Queue<E> {
    /// Adds an event. `sequence` must be unique and increasing.
    pub fn push(&mut self, at: Micros, sequence: u64, event: E) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        self.order.push(Reverse((at, sequence, slot)));
    }

    /// Removes the next event and returns it with its time.
    pub fn pop(&mut self) -> Option<(Micros, E)> {
        let Reverse((at, _, slot)) = self.order.pop()?;
        self.free.push(slot);
        Some((at, self.slots[slot].take()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_by_time_and_among_equal_times_as_they_were_added() {
        let mut queue = Queue::default();
        for (sequence, at) in [5, 3, 5, 1, 3].into_iter().enumerate() {
            queue.push(at, sequence as u64, sequence);
        }
        assert_eq!((queue.pop(), queue.pop()), (Some((1, 3)), Some((3, 1))));
        queue.push(2, 5, 5);
        let rest: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(rest, [(2, 5), (3, 4), (5, 0), (5, 2)]);
        assert_eq!(queue.slots.len(), 5, "places are used again");
    }
}
