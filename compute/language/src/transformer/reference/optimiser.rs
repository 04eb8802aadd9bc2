//! The reference AdamW optimiser and gradient clipping, which see only the trainable tensors.

use super::{layers::Tensors, sums::dot};

pub(crate) struct Settings {
    pub(crate) rate: f64,
    pub(crate) beta_1: f64,
    pub(crate) beta_2: f64,
    pub(crate) epsilon: f64,
    pub(crate) decay: f64,
    /// The maximum gradient norm, if clipping is enabled.
    pub(crate) clip: Option<f64>,
}

pub(crate) struct AdamW {
    settings: Settings,
    /// AdamW's decay rates β₁ and β₂, raised to the number of steps taken.
    powers: (f64, f64),
    pub(crate) first: Tensors,
    pub(crate) second: Tensors,
}

impl AdamW {
    pub(crate) fn new(settings: Settings, weights: &Tensors) -> AdamW {
        let zeros: Tensors = weights.iter().map(|w| vec![0.0; w.len()]).collect();
        AdamW { settings, powers: (1.0, 1.0), first: zeros.clone(), second: zeros }
    }

    /// Takes one step. Returns whether all weights are still finite; if not, training has diverged.
    pub(crate) fn step(&mut self, weights: &mut Tensors, gradients: &Tensors) -> bool {
        let Settings { rate, beta_1, beta_2, epsilon, decay, clip } = self.settings;
        self.powers = (self.powers.0 * beta_1, self.powers.1 * beta_2);
        let (c1, c2) = ((1.0 - self.powers.0) as f32, (1.0 - self.powers.1) as f32);
        let (rest_1, rest_2) = ((1.0 - beta_1) as f32, (1.0 - beta_2) as f32);
        let [rate, beta_1, beta_2, epsilon, decay] =
            [rate, beta_1, beta_2, epsilon, decay].map(|x| x as f32);
        let factor = clip.map_or(1.0, |limit| clip_factor(gradients, limit as f32));
        let mut finite = true;
        for (i, weights) in weights.iter_mut().enumerate() {
            let moments = self.first[i].iter_mut().zip(&mut self.second[i]);
            for ((w, g), (m, v)) in weights.iter_mut().zip(&gradients[i]).zip(moments) {
                let g = g * factor;
                *m = flush_tiny(beta_1.mul_add(*m, rest_1 * g));
                *v = flush_tiny(beta_2.mul_add(*v, rest_2 * g * g));
                let u = (*m / c1) / ((*v / c2).sqrt() + epsilon);
                *w = (-rate).mul_add(decay.mul_add(*w, u), *w);
                finite &= w.is_finite();
            }
        }
        finite
    }
}

/// Flushes moments below 2⁻¹⁰⁰ to +0, so that none becomes a slow subnormal number.
fn flush_tiny(x: f32) -> f32 {
    const SMALLEST: f32 = f32::from_bits((127 - 100) << 23);
    if x.abs() < SMALLEST { 0.0 } else { x }
}

/// Returns the factor that clips the gradient's norm to `limit`. Each tensor's squares are summed
/// as one row, and the tensors' sums are added in file order.
pub(crate) fn clip_factor(gradients: &Tensors, limit: f32) -> f32 {
    let norm = gradients.iter().fold(0.0, |total, g| total + dot(g, g)).sqrt();
    let factor = limit / (norm + 1e-6);
    if factor < 1.0 { factor } else { 1.0 }
}
