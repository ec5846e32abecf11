//! Exact distances, and lower bounds that need a quarter of the memory traffic.
//!
//! An index keeps each vector `x` as 8-bit integers: `x = s·a + e`, where `e` is the rounding error.
//! A query `q` is rounded to 16 bits: `q = t·b + f`. By the Cauchy-Schwarz inequality,
//!
//! ```text
//! q·x  ≤  t·s·(a·b) + |f|·(|x| + |e|) + |q|·|e|
//! ```
//!
//! Every metric falls as `q·x` rises, so this bounds the distance from below. Only a document whose
//! bound is good enough is read.

use velodrome_commands::vectorised;

use crate::product::integer_product;

/// Covers the rounding of a distance to `f32`, relative to its terms.
const SLACK: f64 = 1e-6;
/// Independent sums in a loop, which the compiler keeps in vector registers.
const LANES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// One minus the cosine.
    Cosine,
    /// One minus the inner product.
    InnerProduct,
    /// The squared Euclidean distance.
    L2,
}

/// A vector rounded to integers.
#[derive(Debug)]
pub(crate) struct Quantised<T> {
    components: Box<[T]>,
    scale: f64,
    /// The lengths of the exact vector and of the rounding error.
    norm: f64,
    error: f64,
}

/// The vector of a query.
#[derive(Debug)]
pub(crate) struct Target {
    metric: Metric,
    exact: Vec<f32>,
    rounded: Quantised<i16>,
}

impl Metric {
    const ALL: [Self; 3] = [Self::Cosine, Self::InnerProduct, Self::L2];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|metric| metric.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Cosine => "COSINE",
            Self::InnerProduct => "IP",
            Self::L2 => "L2",
        }
    }
}

/// The components in a blob; `None` unless it has this many, and all are finite.
pub(crate) fn decode(blob: &[u8], dimensions: usize) -> Option<Vec<f32>> {
    (blob.len() == 4 * dimensions).then_some(())?;
    finite(blob.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect())
}

/// The vector, if all its components are finite.
pub(crate) fn finite(vector: Vec<f32>) -> Option<Vec<f32>> {
    vector.iter().fold(true, |all, it| all & it.is_finite()).then_some(vector)
}

impl Quantised<i8> {
    pub(crate) fn of(vector: &[f32]) -> Self {
        Self::new(vector, i8::MAX.into(), |it| it as i8)
    }
}

impl<T: Copy> Quantised<T> {
    pub(crate) fn dimensions(&self) -> usize {
        self.components.len()
    }

    /// Rounds a vector so that its largest component becomes `integer_max`.
    fn new(vector: &[f32], integer_max: i32, narrow: impl Fn(i32) -> T) -> Self {
        /// Adding it rounds a small number to an integer, which is then in the low bits.
        const ROUNDER: f64 = (3_u64 << 51) as f64;
        vectorised(
            #[inline(always)]
            || {
                // The bits of finite magnitudes have the same order as their values.
                let largest = vector.iter().fold(0, |max, it| it.abs().to_bits().max(max));
                let largest = f64::from(f32::from_bits(largest));
                let scale = if largest > 0.0 { largest / f64::from(integer_max) } else { 1.0 };
                let inverse = scale.recip();
                let shifted = |it: f64| it * inverse + ROUNDER;
                let integer = |it: &f32| narrow(shifted(f64::from(*it)).to_bits() as i32);
                let error = |it, _| (it - (shifted(it) - ROUNDER) * scale).powi(2);
                Self {
                    components: vector.iter().map(integer).collect(),
                    scale,
                    norm: sum(vector, vector, |x, y| x * y).sqrt(),
                    error: sum(vector, vector, error).sqrt(),
                }
            },
        )
    }
}

impl Target {
    /// As in Valkey, a zero vector has a cosine distance of 1 to every other.
    pub(crate) fn new(exact: Vec<f32>, metric: Metric) -> Self {
        // The inner product of the integers must not overflow.
        let integer_max = i32::MAX / i32::from(i8::MAX) / exact.len() as i32;
        let rounded = Quantised::new(&exact, integer_max.min(i16::MAX.into()), |it| it as i16);
        let has_no_angle = metric == Metric::Cosine && rounded.norm == 0.0;
        Self { metric: if has_no_angle { Metric::InnerProduct } else { metric }, exact, rounded }
    }

    pub(crate) fn dimensions(&self) -> usize {
        self.exact.len()
    }

    /// At most [`Target::distance`] of the vector before it was rounded; `None` if that has none.
    /// `upcoming` will probably be needed soon.
    #[inline]
    pub(crate) fn lower_bound(
        &self,
        stored: &Quantised<i8>,
        upcoming: Option<&Quantised<i8>>,
    ) -> Option<f32> {
        let (query, norms) = (&self.rounded, self.rounded.norm * stored.norm);
        let upcoming = upcoming.map_or(&[][..], |it| &it.components);
        let integers = integer_product(&stored.components, &query.components, upcoming);
        let product_max = query.scale * stored.scale * f64::from(integers)
            + query.error * (stored.norm + stored.error)
            + query.norm * stored.error
            + SLACK * norms;
        let bound = match self.metric {
            Metric::Cosine if norms == 0.0 => return None,
            Metric::Cosine => 1.0 - product_max / norms - SLACK,
            Metric::InnerProduct => 1.0 - product_max - SLACK,
            Metric::L2 => {
                (query.norm.powi(2) + stored.norm.powi(2)) * (1.0 - SLACK) - 2.0 * product_max
            }
        };
        // An inner product can overflow where this bound does not.
        Some(if bound < f64::from(f32::MIN / 2.0) { f32::NEG_INFINITY } else { bound as f32 })
    }

    /// The distance to a vector; `None` for a zero vector under the cosine metric.
    pub(crate) fn distance(&self, vector: &[f32]) -> Option<f32> {
        vectorised(
            #[inline(always)]
            || {
                if self.metric == Metric::L2 {
                    return Some(sum(&self.exact, vector, |x, y| (x - y) * (x - y)) as f32);
                }
                let mut similarity = sum(&self.exact, vector, |x, y| x * y);
                if self.metric == Metric::Cosine {
                    let norms = self.rounded.norm * sum(vector, vector, |x, y| x * y).sqrt();
                    similarity /= (norms > 0.0).then_some(norms)?;
                }
                // Rounded first, so that a vector's cosine distance to itself is 0.
                Some(1.0 - similarity as f32)
            },
        )
    }
}

/// Adds up a term of each pair of components. The order is fixed, so every CPU has the same result.
#[inline(always)]
fn sum(one: &[f32], other: &[f32], term: impl Fn(f64, f64) -> f64) -> f64 {
    let ((ones, one_rest), (others, other_rest)) =
        (one.as_chunks::<LANES>(), other.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (one, other) in ones.iter().zip(others) {
        for lane in 0..LANES {
            sums[lane] += term(one[lane].into(), other[lane].into());
        }
    }
    let rest = one_rest.iter().zip(other_rest).map(|(x, y)| term((*x).into(), (*y).into()));
    sums.into_iter().chain(rest).fold(0.0, |sum, term| sum + term)
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::limits::DIMENSIONS_MAX;

    /// One component at a time, which `black_box` keeps the compiler from vectorising.
    fn scalar_distance(metric: Metric, one: &[f32], other: &[f32]) -> f64 {
        let add = |term: fn(f64, f64) -> f64| -> f64 {
            one.iter().zip(other).map(|(x, y)| black_box(term((*x).into(), (*y).into()))).sum()
        };
        match metric {
            Metric::Cosine => {
                1.0 - add(|x, y| x * y) / (add(|x, _| x * x) * add(|_, y| y * y)).sqrt()
            }
            Metric::InnerProduct => 1.0 - add(|x, y| x * y),
            Metric::L2 => add(|x, y| (x - y).powi(2)),
        }
    }

    fn random_vector(rng: &mut SmallRng, dimensions: usize, magnitude: f32) -> Vec<f32> {
        (0..dimensions).map(|_| rng.random_range(-1.0..1.0) * magnitude).collect()
    }

    #[test]
    fn vector_instructions_agree_with_scalar_code() {
        let rng = &mut SmallRng::seed_from_u64(1);
        for dimensions in (1..100).chain([128, 300, 1536]) {
            let [one, other] = [(); 2].map(|()| random_vector(rng, dimensions, 1.0));
            for metric in Metric::ALL {
                let target = Target::new(one.clone(), metric);
                let (found, expected) =
                    (target.distance(&other).unwrap(), scalar_distance(metric, &one, &other));
                assert!((f64::from(found) - expected).abs() <= 1e-6 * (1.0 + expected.abs()));
            }
        }
    }

    #[test]
    fn the_bound_never_exceeds_the_distance() {
        const MAGNITUDES: [f32; 7] = [1e-44, 1e-20, 1e-3, 1.0, 1e4, 1e19, f32::MAX];
        let rng = &mut SmallRng::seed_from_u64(2);
        for round in 0..30_000 {
            let dimensions = [1, 2, 3, 17, 64][round % 5];
            let [one, mut other] = [(); 2].map(|()| {
                let magnitude = MAGNITUDES[rng.random_range(0..MAGNITUDES.len())];
                random_vector(rng, dimensions, magnitude)
            });
            if round % 7 == 0 {
                other = one.iter().map(|it| it * rng.random_range(0.999_99..1.0)).collect();
            }
            for target in Metric::ALL.map(|it| Target::new(one.clone(), it)) {
                let (bound, distance) =
                    (target.lower_bound(&Quantised::of(&other), None), target.distance(&other));
                assert!(bound.is_some() == distance.is_some(), "{target:?} {other:?}");
                assert!(bound <= distance, "{bound:?} {distance:?} {target:?} {other:?}");
            }
        }
    }

    #[test]
    fn the_bound_is_close_and_the_longest_vector_does_not_overflow() {
        let rng = &mut SmallRng::seed_from_u64(3);
        let pairs = [
            [(); 2].map(|()| random_vector(rng, 1536, 1.0)),
            [(); 2].map(|()| vec![1.0; DIMENSIONS_MAX]),
        ];
        for [one, other] in pairs {
            let target = Target::new(one.clone(), Metric::Cosine);
            let bound = target.lower_bound(&Quantised::of(&other), None).unwrap();
            assert!((0.0..0.01).contains(&(target.distance(&other).unwrap() - bound)));
            assert_eq!(target.distance(&one), Some(0.0));
        }
    }
}
