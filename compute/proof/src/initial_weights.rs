//! Conditions V3 and V4, which test whether the initial weights look like independent samples from
//! the Gaussian mixture of protocol.md §2.1.

use crate::condition::{
    Condition, ConditionKind,
    Threshold::{AtLeast, AtMost},
};
use matrixai_protocol::{philox::Draw, sha256};
use std::f64::consts::SQRT_2;

/// The maximum number of rows and columns that are read from a matrix. The cost of the correlations
/// is cubic in it.
const SIDE_MAX: usize = 128;
/// The minimum number of rows and columns for V4. Below it, the tails of the normal approximations
/// are too thin.
const SIDE_MIN: usize = 8;
/// The minimum number of elements that a matrix needs for condition V3, which tests the
/// distribution of the initial weights.
const NUMBERS_MIN: usize = 64;
/// The smallest √rows + √columns at which a singular value 8% above the Marchenko–Pastur edge is
/// rare, namely about four units of the Tracy–Widom distribution.
const EDGE_MIN: f64 = 15.0;
const POWER_ITERATIONS: usize = 24;
/// The moments E w² and E w⁴ of the Gaussian mixture of the initial weights, in units of s² and s⁴
/// for its scale s.
pub(crate) const SECOND_MOMENT: f64 = 5.0;
pub(crate) const FOURTH_MOMENT: f64 = 43.0;

/// The upper left corner of a matrix of initial weights, in row-major order and in units of its
/// mixture's s.
pub(crate) struct Corner {
    numbers: Vec<f64>,
    rows: usize,
    columns: usize,
}

/// Evaluates V3: a Bonferroni-corrected Kolmogorov–Smirnov test against the exact mixture, and a
/// test of the second moment.
pub(crate) fn distribution(corners: &[Corner]) -> Condition {
    let large = || corners.iter().filter(|corner| corner.numbers.len() >= NUMBERS_MIN);
    let tests = large().count() as f64;
    let statistics = [
        AtLeast(1e-5).on_worst(
            "Kolmogorov-Smirnov p",
            large().map(|one| (tests * one.kolmogorov_p()).clamp(0.0, 1.0)),
        ),
        AtMost(5.0).on_worst("second moment z", large().map(|one| one.second_moment_z().abs())),
    ];
    Condition::from_statistics(ConditionKind::Distribution, statistics)
}

/// Evaluates V4: the correlations of rows, columns, random pairs and neighbours, and the largest
/// singular value.
pub(crate) fn independence(corners: &[Corner]) -> Condition {
    let wide = || corners.iter().filter(|corner| corner.rows.min(corner.columns) >= SIDE_MIN);
    let tests = wide().count() as f64;
    let spectra = wide()
        .filter(|one| one.edge() >= EDGE_MIN)
        .map(|one| one.top_singular_value() / one.edge());
    let statistics = [
        AtMost(6.0).on_worst(
            "Schott z",
            wide().flat_map(|one| [one.schott_z(), one.transposed().schott_z()]),
        ),
        AtLeast(1e-5)
            .on_worst("drawn pairs p", wide().map(|one| (tests * one.pairs_p()).clamp(0.0, 1.0))),
        AtMost(5.5)
            .on_worst("neighbours z", wide().map(|one| products_z(one.numbers.windows(2)).abs())),
        AtMost(1.08).on_worst("singular value / edge", spectra),
    ];
    Condition::from_statistics(ConditionKind::Independence, statistics)
}

impl Corner {
    /// Takes the corner of a finite row-major matrix with `width` columns, whose mixture has s =
    /// `deviation`.
    pub(crate) fn of(matrix: &[f32], width: usize, deviation: f32) -> Self {
        let (rows, columns) = ((matrix.len() / width).min(SIDE_MAX), width.min(SIDE_MAX));
        let numbers = matrix.chunks_exact(width).take(rows).flat_map(|row| &row[..columns]);
        Self {
            numbers: numbers.map(|&number| f64::from(number) / f64::from(deviation)).collect(),
            rows,
            columns,
        }
    }

    fn transposed(&self) -> Self {
        let column = |column| self.numbers.iter().copied().skip(column).step_by(self.columns);
        Self {
            numbers: (0..self.columns).flat_map(column).collect(),
            rows: self.columns,
            columns: self.rows,
        }
    }

    /// Returns the p-value bound 2·exp(−2nD²) of the Dvoretzky–Kiefer–Wolfowitz inequality, which
    /// is conservative but tight in the tail.
    fn kolmogorov_p(&self) -> f64 {
        let mut sorted = self.numbers.clone();
        sorted.sort_unstable_by(f64::total_cmp);
        let count = sorted.len() as f64;
        let gaps = sorted.iter().enumerate().map(|(below, number)| {
            let expected =
                0.25 * (libm::erfc((2.0 - number) / SQRT_2) + libm::erfc((-2.0 - number) / SQRT_2));
            (expected - below as f64 / count).max((below + 1) as f64 / count - expected)
        });
        let gap = gaps.fold(0.0, f64::max);
        2.0 * libm::exp(-2.0 * count * gap * gap)
    }

    fn second_moment_z(&self) -> f64 {
        let count = self.numbers.len() as f64;
        let variance = (FOURTH_MOMENT - SECOND_MOMENT * SECOND_MOMENT) / count;
        (dot(&self.numbers, &self.numbers) / count - SECOND_MOMENT) / variance.sqrt()
    }

    /// Returns the standardised sum of the rows' squared correlations (Schott, Biometrika 92,
    /// 2005).
    fn schott_z(&self) -> f64 {
        let centred = |row: &[f64]| {
            let mean = row.iter().sum::<f64>() / row.len() as f64;
            unit(row.iter().map(|number| number - mean).collect())
        };
        let rows: Vec<Vec<f64>> = self.numbers.chunks_exact(self.columns).map(centred).collect();
        let correlations = rows
            .iter()
            .enumerate()
            .flat_map(|(at, row)| rows[..at].iter().map(|other| dot(row, other)));
        let squares: f64 = correlations.map(|r| r * r).sum();
        let (pairs, freedom) = ((self.rows * (self.rows - 1)) as f64, (self.columns - 1) as f64);
        let variance = pairs * (freedom - 1.0) / (freedom * freedom * (freedom + 2.0));
        (squares - pairs / (2.0 * freedom)) / variance.sqrt()
    }

    /// Returns the two-sided p-value for the correlation of random pairs. The pairs are disjoint,
    /// so their products are independent even in a small matrix.
    fn pairs_p(&self) -> f64 {
        let mut numbers = self.numbers.clone();
        Draw::new(&sha256(&[b"MatrixAI/PoT/pairs/v1"]), 0).shuffle(&mut numbers);
        libm::erfc(
            products_z(numbers.as_chunks::<2>().0.iter().map(|pair| &pair[..])).abs() / SQRT_2,
        )
    }

    /// Returns the Marchenko–Pastur edge, the limit of the largest singular value for independent
    /// entries of variance 1.
    fn edge(&self) -> f64 {
        (self.rows as f64).sqrt() + (self.columns as f64).sqrt()
    }

    /// Returns the largest singular value, normalised to variance 1. Power iteration finds an
    /// outlying value within a few iterations.
    fn top_singular_value(&self) -> f64 {
        let transposed = self.transposed();
        let mut image = self.times(&self.numbers[..self.columns]);
        for _ in 0..POWER_ITERATIONS {
            image = self.times(&unit(transposed.times(&image)));
        }
        (dot(&image, &image) / SECOND_MOMENT).sqrt()
    }

    fn times(&self, vector: &[f64]) -> Vec<f64> {
        self.numbers.chunks_exact(self.columns).map(|row| dot(row, vector)).collect()
    }
}

fn products_z<'a>(pairs: impl ExactSizeIterator<Item = &'a [f64]>) -> f64 {
    let deviation = SECOND_MOMENT * (pairs.len() as f64).sqrt();
    pairs.map(|pair| pair[0] * pair[1]).sum::<f64>() / deviation
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn unit(mut vector: Vec<f64>) -> Vec<f64> {
    let length = dot(&vector, &vector).sqrt();
    vector.iter_mut().for_each(|number| *number /= length);
    vector
}
