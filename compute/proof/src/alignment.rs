//! Weight matching (Ainsworth et al., "Git Re-Basin", arXiv 2209.04836), which finds the
//! permutation of a model's hidden units that brings it closest to other weights. A thief can
//! permute a stolen model in this way, so V6 requires that training ends closer to its start than
//! such a permutation would achieve.

use crate::trajectory::distance;
use matrixai_protocol::spec::TrainingSpec;
use std::ops::Range;

/// The number of passes over all hidden layers. Further passes gain almost nothing.
const PASSES: usize = 3;

/// The ranges of an MLP layer's weights and biases among the model's parameters.
pub(crate) struct LayerRanges {
    pub(crate) inputs: usize,
    pub(crate) weights: Range<usize>,
    pub(crate) biases: Range<usize>,
}

pub(crate) fn layers(spec: &TrainingSpec) -> Vec<LayerRanges> {
    let mut end = 0;
    let ranges_of = |(inputs, outputs): (u32, u32)| {
        let weights = end..end + inputs as usize * outputs as usize;
        end = weights.end + outputs as usize;
        LayerRanges { inputs: inputs as usize, biases: weights.end..end, weights }
    };
    spec.layer_dims().into_iter().map(ranges_of).collect()
}

/// Returns the distance from an MLP to `target` after its hidden units have been matched.
pub(crate) fn aligned_distance(layers: &[LayerRanges], model: &[f32], target: &[f32]) -> f64 {
    let mut model = model.to_vec();
    for pair in (0..PASSES).flat_map(|_| layers.windows(2)) {
        let (own, next) = (&pair[0], &pair[1]);
        let indices = |unit: usize| {
            let incoming = own.weights.clone().skip(unit * own.inputs).take(own.inputs);
            let outgoing = next.weights.clone().skip(unit).step_by(next.inputs);
            incoming.chain([own.biases.start + unit]).chain(outgoing).collect()
        };
        align(&mut model, target, &(0..next.inputs).map(indices).collect::<Vec<_>>());
    }
    distance(&model, target)
}

/// Permutes the units of one layer so that `model` is closest to `target`; both must be finite.
/// Each unit is given as the indices of its parameters.
pub fn align(model: &mut [f32], target: &[f32], units: &[Vec<usize>]) {
    let gathered = |numbers: &[f32]| -> Vec<Vec<f32>> {
        units.iter().map(|unit| unit.iter().map(|&index| numbers[index]).collect()).collect()
    };
    let (own, wanted) = (gathered(model), gathered(target));
    let cost = |a: &[f32], b: &[f32]| {
        -a.iter().zip(b).map(|(&a, &b)| f64::from(a) * f64::from(b)).sum::<f64>()
    };
    let costs: Vec<Vec<f64>> =
        own.iter().map(|own| wanted.iter().map(|wanted| cost(own, wanted)).collect()).collect();
    for (unit, source) in units.iter().zip(cheapest_assignment(&costs)) {
        unit.iter().zip(&own[source]).for_each(|(&index, &number)| model[index] = number);
    }
}

/// Solves the assignment problem for a square cost matrix and returns the row assigned to each
/// column. It uses the Hungarian method with shortest augmenting paths, in O(n³) steps.
fn cheapest_assignment(costs: &[Vec<f64>]) -> Vec<usize> {
    let size = costs.len();
    let (mut holder, mut prices) = (vec![None::<usize>; size], vec![0.0; size]);
    for (row, own) in costs.iter().enumerate() {
        let mut lengths: Vec<f64> =
            own.iter().zip(&prices).map(|(cost, price)| cost - price).collect();
        let (mut before, mut reached) = (vec![None; size], vec![false; size]);
        let mut column = loop {
            let open = (0..size).filter(|&column| !reached[column]);
            let nearest = open
                .min_by(|&a, &b| lengths[a].total_cmp(&lengths[b]))
                .expect("a column is still free");
            let Some(displaced) = holder[nearest] else { break nearest };
            reached[nearest] = true;
            let so_far = lengths[nearest] - (costs[displaced][nearest] - prices[nearest]);
            for other in (0..size).filter(|&other| !reached[other]) {
                let length = so_far + costs[displaced][other] - prices[other];
                if length < lengths[other] {
                    (lengths[other], before[other]) = (length, Some(nearest));
                }
            }
        };
        (0..size)
            .filter(|&other| reached[other])
            .for_each(|other| prices[other] += lengths[other] - lengths[column]);
        while let Some(previous) = before[column] {
            holder[column] = holder[previous];
            column = previous;
        }
        holder[column] = Some(row);
    }
    holder.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_protocol::philox::Draw;

    fn cheapest_by_trying(costs: &[Vec<f64>], taken: u32) -> f64 {
        let [row, rest @ ..] = costs else { return 0.0 };
        let free = (0..row.len()).filter(|column| taken & (1 << column) == 0);
        free.map(|column| row[column] + cheapest_by_trying(rest, taken | (1 << column)))
            .fold(f64::MAX, f64::min)
    }

    #[test]
    fn no_assignment_is_cheaper() {
        let mut rng = Draw::new(&[1; 32], 0);
        for size in (1..8).cycle().take(140) {
            let costs: Vec<Vec<f64>> =
                (0..size).map(|_| (0..size).map(|_| rng.below(20) as f64).collect()).collect();
            let found = cheapest_assignment(&costs)
                .into_iter()
                .enumerate()
                .map(|(column, row)| costs[row][column]);
            assert_eq!(found.sum::<f64>(), cheapest_by_trying(&costs, 0), "{costs:?}");
        }
    }
}
