//! The GPUs that tasks share: each gets a part of one, or whole ones, and sees no others.

use matrixai_protocol::array::GPU_E2;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// All that tasks may use.
#[derive(Debug, Clone, Default)]
pub(super) struct Cards(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    cards: Mutex<Vec<Card>>,
    freed: Notify,
}

#[derive(Debug)]
struct Card {
    /// As `nvidia-smi` counts them.
    number: u32,
    free_e2: u32,
}

/// What a launcher's tasks may use until this is dropped.
#[derive(Debug)]
pub(super) struct Taken {
    from: Cards,
    numbers: Vec<u32>,
    /// Of each of them.
    part_e2: u32,
}

impl Cards {
    pub(super) fn new(numbers: &[u32]) -> Self {
        let cards = numbers.iter().map(|number| Card { number: *number, free_e2: GPU_E2 }).collect();
        Self(Arc::new(Shared { cards: Mutex::new(cards), freed: Notify::new() }))
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.cards().len()).unwrap_or(u32::MAX)
    }

    /// Those of which nobody has a part.
    pub(super) fn left(&self) -> u32 {
        let left = self.cards().iter().filter(|card| card.free_e2 == GPU_E2).count();
        u32::try_from(left).unwrap_or(u32::MAX)
    }

    /// Waits until so much is free. There must be as much in all.
    pub(super) async fn take(&self, gpus_e2: u32) -> Taken {
        loop {
            let freed = self.0.freed.notified();
            tokio::pin!(freed);
            // Counts from here on, not from when it is waited for.
            freed.as_mut().enable();
            if let Some(taken) = self.try_take(gpus_e2) {
                return taken;
            }
            freed.await;
        }
    }

    fn try_take(&self, gpus_e2: u32) -> Option<Taken> {
        let (part_e2, count) = if gpus_e2 < GPU_E2 {
            (gpus_e2, usize::from(gpus_e2 > 0))
        } else {
            (GPU_E2, usize::try_from(gpus_e2 / GPU_E2).unwrap_or(usize::MAX))
        };
        let mut cards = self.cards();
        let mut fit: Vec<&mut Card> = cards.iter_mut().filter(|card| card.free_e2 >= part_e2).collect();
        // Small parts go where others are already, so that whole cards stay free.
        fit.sort_by_key(|card| card.free_e2);
        let chosen = fit.get_mut(..count)?;
        chosen.iter_mut().for_each(|card| card.free_e2 -= part_e2);
        let numbers = chosen.iter().map(|card| card.number).collect();
        Some(Taken { from: self.clone(), numbers, part_e2 })
    }

    fn cards(&self) -> MutexGuard<'_, Vec<Card>> {
        self.0.cards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Taken {
    pub(super) fn numbers(&self) -> &[u32] {
        &self.numbers
    }

    /// What `CUDA_VISIBLE_DEVICES` says. Without it a program would see all that the machine has, also those that tasks may not use.
    pub(super) fn visible(&self) -> String {
        let numbers: Vec<String> = self.numbers.iter().map(u32::to_string).collect();
        numbers.join(",")
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        for card in self.from.cards().iter_mut().filter(|card| self.numbers.contains(&card.number)) {
            card.free_e2 += self.part_e2;
        }
        self.from.0.freed.notify_waiters();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn parts_share_a_card_and_whole_ones_do_not() {
        let cards = Cards::new(&[0, 3]);
        let halves = [cards.take(50).await, cards.take(50).await];
        assert_eq!(halves.each_ref().map(|half| half.visible()), ["0", "0"]);
        let whole = cards.take(100).await;
        assert_eq!(whole.visible(), "3");
        assert!(cards.take(100).now_or_never().is_none(), "none is free");
        assert_eq!(cards.take(0).await.visible(), "", "who asks for none sees none");
        let (_, both) = tokio::join!(async { drop((halves, whole)) }, cards.take(200));
        assert_eq!(both.visible(), "0,3");
        assert_eq!(Cards::default().take(0).await.visible(), "");
    }
}
