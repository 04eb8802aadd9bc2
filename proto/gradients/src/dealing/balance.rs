//! Minimises the makespan of examples on machines of unequal speed. The problem is NP-hard, so the
//! longest-processing-time rule gives a first assignment, and a local search improves it.

use std::cmp::Reverse;

/// The maximum number of moves and swaps in one search. Each takes O(n log n) for n examples.
const EXCHANGES_MAX: usize = 256;

/// One member's predicted finishing time as a function of its examples.
#[derive(Debug, Clone)]
pub(super) struct Lane {
    /// The part of the finishing time that does not depend on the number of tokens, if there is at
    /// least one example.
    fixed_ms: f64,
    ms_per_token: f64,
    /// The finishing time without any example.
    pub(super) empty_ms: f64,
    /// Whether the member may be given further examples.
    pub(super) accepts: bool,
    pub(super) examples: Vec<u32>,
    tokens: u64,
}

/// A move of an example from the critical lane to another, or a swap if one comes back.
#[derive(Debug, Clone, Copy)]
struct Exchange {
    lane: usize,
    given: usize,
    taken: Option<usize>,
}

impl Lane {
    pub(super) const fn new(fixed_ms: f64, ms_per_token: f64, accepts: bool) -> Self {
        Self { fixed_ms, ms_per_token, empty_ms: 0.0, accepts, examples: Vec::new(), tokens: 0 }
    }

    pub(super) fn push(&mut self, example: u32, tokens: &[u32]) {
        self.examples.push(example);
        self.tokens += u64::from(tokens[example as usize]);
    }

    pub(super) fn finish_ms(&self) -> f64 {
        self.finish_with(self.tokens)
    }

    pub(super) fn computing_ms(&self) -> f64 {
        self.tokens as f64 * self.ms_per_token
    }

    fn finish_with(&self, tokens: u64) -> f64 {
        if tokens == 0 { self.empty_ms } else { self.fixed_ms + tokens as f64 * self.ms_per_token }
    }

    fn remove(&mut self, index: usize, tokens: &[u32]) -> u32 {
        let example = self.examples.swap_remove(index);
        self.tokens -= u64::from(tokens[example as usize]);
        example
    }
}

/// Returns the latest finishing time of the lanes that have examples.
pub(super) fn makespan_ms(lanes: &[Lane]) -> f64 {
    critical(lanes).map_or(0.0, |lane| lanes[lane].finish_ms())
}

/// Returns whether the lanes could finish by a deadline if examples were arbitrarily divisible.
pub(super) fn could_finish_by(lanes: &[Lane], deadline_ms: f64) -> bool {
    let spare_tokens = |lane: &Lane| {
        let spare =
            ((deadline_ms - lane.fixed_ms) / lane.ms_per_token).max(0.0) - lane.tokens as f64;
        if lane.accepts { spare } else { spare.min(0.0) }
    };
    lanes.iter().map(spare_tokens).sum::<f64>() >= 0.0
}

/// Gives each example, longest first, to the lane that would finish it earliest.
pub(super) fn assign(lanes: &mut [Lane], examples: &[u32], tokens: &[u32]) {
    let mut examples = examples.to_vec();
    examples.sort_by_key(|example| Reverse(tokens[*example as usize]));
    for example in examples {
        let size = u64::from(tokens[example as usize]);
        let finish = |lane: &Lane| lane.finish_with(lane.tokens + size);
        let accepting = lanes.iter_mut().filter(|lane| lane.accepts);
        if let Some(lane) = accepting.min_by(|a, b| finish(a).total_cmp(&finish(b))) {
            lane.push(example, tokens);
        }
    }
}

/// Moves and swaps examples of the lane that finishes last, as long as that gains `gain_min_ms`.
pub(super) fn improve(lanes: &mut [Lane], tokens: &[u32], gain_min_ms: f64) {
    for _ in 0..EXCHANGES_MAX {
        let Some(from) = critical(lanes) else { return };
        let Some(exchange) = best_exchange(lanes, from, tokens, gain_min_ms) else { return };
        let given = lanes[from].remove(exchange.given, tokens);
        if let Some(taken) = exchange.taken {
            let taken = lanes[exchange.lane].remove(taken, tokens);
            lanes[from].push(taken, tokens);
        }
        lanes[exchange.lane].push(given, tokens);
    }
}

fn critical(lanes: &[Lane]) -> Option<usize> {
    let loaded = (0..lanes.len()).filter(|lane| lanes[*lane].tokens > 0);
    loaded.max_by(|a, b| lanes[*a].finish_ms().total_cmp(&lanes[*b].finish_ms()))
}

/// Returns the exchange after which the later of its two lanes finishes earliest.
fn best_exchange(
    lanes: &[Lane],
    from: usize,
    tokens: &[u32],
    gain_min_ms: f64,
) -> Option<Exchange> {
    let size = |example: &u32| u64::from(tokens[*example as usize]);
    let source = &lanes[from];
    let mut sizes: Vec<(u64, usize)> = source.examples.iter().map(size).zip(0..).collect();
    sizes.sort_unstable();
    let (mut best, mut best_ms) = (None, source.finish_ms() - gain_min_ms);
    for (lane, target) in lanes.iter().enumerate() {
        if lane == from || !target.accepts || target.finish_with(target.tokens + 1) >= best_ms {
            continue;
        }
        let swaps = target.examples.iter().map(size).enumerate().filter(|_| source.accepts);
        for (taken, back) in [(None, 0)].into_iter().chain(swaps.map(|(at, n)| (Some(at), n))) {
            // The source's time falls and the target's rises with the size of the given example, so
            // the best one lies next to the point where they cross.
            let crossing = sizes.partition_point(|(forth, _)| {
                forth.checked_sub(back).is_none_or(|net| {
                    source.finish_with(source.tokens - net)
                        > target.finish_with(target.tokens + net)
                })
            });
            for &(forth, given) in sizes[crossing.saturating_sub(1)..].iter().take(2) {
                let Some(net) = forth.checked_sub(back) else { continue };
                let ms = source.finish_with(source.tokens - net);
                let ms = ms.max(target.finish_with(target.tokens + net));
                if ms < best_ms {
                    (best, best_ms) = (Some(Exchange { lane, given, taken }), ms);
                }
            }
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_repairs_the_worst_case_of_the_first_assignment() {
        let (tokens, mut lanes) = ([3, 3, 2, 2, 2], vec![Lane::new(0.0, 1.0, true); 2]);
        assign(&mut lanes, &[0, 1, 2, 3, 4], &tokens);
        assert_eq!(makespan_ms(&lanes), 7.0);
        improve(&mut lanes, &tokens, 0.01);
        assert_eq!(makespan_ms(&lanes), 6.0);
    }

    #[test]
    fn a_lane_that_is_slow_distant_or_closed_gets_nothing() {
        let mut lanes = [(0.0, 1.0, true), (0.0, 4.0, true), (25.0, 1.0, true), (0.0, 0.1, false)]
            .map(|(fixed_ms, ms_per_token, accepts)| Lane::new(fixed_ms, ms_per_token, accepts));
        assign(&mut lanes, &[0, 1, 2], &[10; 3]);
        improve(&mut lanes, &[10; 3], 0.01);
        assert_eq!(lanes.map(|lane| lane.examples.len()), [3, 0, 0, 0]);
    }
}
