//! Vectors, and the distance between two.
//!
//! A sum has a fixed number of lanes, which the compiler maps to vector registers. The order of additions is written
//! out and nothing is fused, so every machine gets the same bits. A distance is never NaN.

#[cfg(target_arch = "x86_64")]
use fearless_simd::{Level, Simd};
use half::{bf16, f16};
use std::ops::{Add, Mul, Sub};

/// The type of a vector's elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VectorElement {
    Float16,
    BrainFloat16,
    Float32,
    Float64,
    Int8,
    Uint8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VectorMetric {
    /// 1 − the cosine of the angle. A vector of zeros has the distance 1 from every vector.
    Cosine,
    /// The square of the Euclidean distance.
    L2,
    /// 1 − the dot product.
    InnerProduct,
    /// `L2` after each vector is divided by the square of its length. Only links use it.
    Inverted,
}

/// A vector that its schema has checked: it has the right length, and finite elements.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Vector {
    bytes: Box<[u8]>,
    /// Its dot product with itself.
    square: f64,
}

impl Vector {
    /// Its elements, little-endian.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl VectorElement {
    pub(super) fn bytes(self) -> usize {
        match self {
            VectorElement::Int8 | VectorElement::Uint8 => 1,
            VectorElement::Float16 | VectorElement::BrainFloat16 => 2,
            VectorElement::Float32 => 4,
            VectorElement::Float64 => 8,
        }
    }

    /// Appends the nearest float, or the same integer. Returns false if the type has no such integer.
    pub(super) fn encode(self, number: f64, bytes: &mut Vec<u8>) -> bool {
        match self {
            VectorElement::Float16 => bytes.extend(f16::from_f64_const(number).to_le_bytes()),
            VectorElement::BrainFloat16 => bytes.extend(bf16::from_f64(number).to_le_bytes()),
            VectorElement::Float32 => bytes.extend((number as f32).to_le_bytes()),
            VectorElement::Float64 => bytes.extend(number.to_le_bytes()),
            VectorElement::Int8 if f64::from(number as i8) == number => bytes.push(number as i8 as u8),
            VectorElement::Uint8 if f64::from(number as u8) == number => bytes.push(number as u8),
            VectorElement::Int8 | VectorElement::Uint8 => return false,
        }
        true
    }

    fn are_finite(self, bytes: &[u8]) -> bool {
        fn all<const SIZE: usize>(bytes: &[u8], is_finite: impl Fn([u8; SIZE]) -> bool) -> bool {
            bytes.as_chunks().0.iter().fold(true, |all, element| all & is_finite(*element))
        }
        match self {
            VectorElement::Float16 => all(bytes, |element| f16::from_le_bytes(element).is_finite()),
            VectorElement::BrainFloat16 => all(bytes, |element| bf16::from_le_bytes(element).is_finite()),
            VectorElement::Float32 => all(bytes, |element| f32::from_le_bytes(element).is_finite()),
            VectorElement::Float64 => all(bytes, |element| f64::from_le_bytes(element).is_finite()),
            VectorElement::Int8 | VectorElement::Uint8 => true,
        }
    }

    /// The sum of the squares of differences if `L2`, and otherwise that of the products.
    #[inline]
    fn sum<const L2: bool>(self, a: &[u8], b: &[u8]) -> f64 {
        match self {
            VectorElement::Float16 => sum_of_singles::<L2, 2>(a, b, single_of_half),
            VectorElement::BrainFloat16 => {
                sum_of_singles::<L2, 2>(a, b, |element| f32::from_bits(u32::from(u16::from_le_bytes(element)) << 16))
            }
            VectorElement::Float32 => sum_of_singles::<L2, 4>(a, b, f32::from_le_bytes),
            VectorElement::Float64 => sum_in_lanes::<f64, L2, 8, 16>(a, b, f64::from_le_bytes),
            VectorElement::Int8 => sum_of_integers::<L2>(a, b, |element| (element as i8).into()),
            VectorElement::Uint8 => sum_of_integers::<L2>(a, b, i16::from),
        }
    }
}

/// Right for finite numbers. The library's conversion has branches, which keep a loop from being vectorised.
#[inline]
fn single_of_half(element: [u8; 2]) -> f32 {
    const TWO_TO_THE_112: f32 = f32::from_bits((127 + 112) << 23);
    // The shift leaves copies of the sign in the three highest bits of the exponent, which the mask clears.
    let bits = i32::from(i16::from_le_bytes(element)) << 13;
    f32::from_bits(bits as u32 & 0x8fff_ffff) * TWO_TO_THE_112
}

/// Adds in single precision, and again in double precision if that has overflowed or may have underflowed.
#[inline]
fn sum_of_singles<const L2: bool, const SIZE: usize>(a: &[u8], b: &[u8], read: impl Fn([u8; SIZE]) -> f32) -> f64 {
    let sum = sum_in_lanes::<f32, L2, SIZE, 32>(a, b, &read);
    if (1e-30..=f32::MAX).contains(&sum.abs()) {
        return sum.into();
    }
    sum_in_lanes::<f64, L2, SIZE, 16>(a, b, |element| read(element).into())
}

/// Runs a loop with the wider registers of AVX2, if the CPU has them. Inlined into a larger function, a loop is not
/// reliably vectorised.
#[inline(never)]
fn vectorised<T>(sum: impl FnOnce() -> T) -> T {
    #[cfg(target_arch = "x86_64")]
    if let Some(avx2) = Level::new().as_avx2() {
        return avx2.vectorize(sum);
    }
    sum()
}

#[inline]
fn sum_in_lanes<F, const L2: bool, const SIZE: usize, const LANES: usize>(
    a: &[u8],
    b: &[u8],
    read: impl Fn([u8; SIZE]) -> F,
) -> F
where
    F: Copy + Default + Add<Output = F> + Sub<Output = F> + Mul<Output = F>,
{
    let term = |a: [u8; SIZE], b: [u8; SIZE]| {
        let (a, b) = (read(a), read(b));
        if L2 { (a - b) * (a - b) } else { a * b }
    };
    let (a_blocks, a_rest) = a.as_chunks::<SIZE>().0.as_chunks::<LANES>();
    let (b_blocks, b_rest) = b.as_chunks::<SIZE>().0.as_chunks::<LANES>();
    let mut sum = F::default();
    if !a_blocks.is_empty() {
        sum = vectorised(
            #[inline(always)]
            || {
                let mut lanes = [F::default(); LANES];
                for (a, b) in a_blocks.iter().zip(b_blocks) {
                    for lane in 0..LANES {
                        lanes[lane] = lanes[lane] + term(a[lane], b[lane]);
                    }
                }
                sum_of_lanes(&lanes)
            },
        );
    }
    for (a, b) in a_rest.iter().zip(b_rest) {
        sum = sum + term(*a, *b);
    }
    sum
}

/// Apart from the loop, so that the compiler does not shuffle the lanes in each round to suit these additions.
#[inline(never)]
fn sum_of_lanes<F: Copy + Default + Add<Output = F>, const LANES: usize>(lanes: &[F; LANES]) -> F {
    let mut four = [F::default(); 4];
    for group in lanes.as_chunks::<4>().0 {
        for lane in 0..4 {
            four[lane] = four[lane] + group[lane];
        }
    }
    (four[0] + four[2]) + (four[1] + four[3])
}

/// It cannot overflow: 32,768 dimensions times 255² are less than 2³¹.
fn sum_of_integers<const L2: bool>(a: &[u8], b: &[u8], read: impl Fn(u8) -> i16) -> f64 {
    let terms = a.iter().zip(b).map(|(a, b)| {
        let (a, b) = (read(*a), read(*b));
        if L2 { i32::from(a - b) * i32::from(a - b) } else { i32::from(a) * i32::from(b) }
    });
    vectorised(
        #[inline(always)]
        || terms.sum::<i32>(),
    )
    .into()
}

/// Cosine distances up to this one are errors of rounding between vectors of one direction.
const SAME_DIRECTION: f64 = 1e-6;

/// All that a distance depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VectorSpace {
    pub(super) element: VectorElement,
    pub(super) metric: VectorMetric,
    pub(super) dimensions: usize,
}

impl VectorSpace {
    pub(super) fn vector_bytes(self) -> usize {
        self.dimensions * self.element.bytes()
    }

    /// The space in which links are chosen. By the dot product, all links would lead to long vectors, and a walk with
    /// a filter could not reach the short ones. See Zhou and others, "Möbius Transformation for Fast Inner Product
    /// Search on Graph".
    pub(super) fn of_links(self) -> VectorSpace {
        let metric = if self.metric == VectorMetric::InnerProduct { VectorMetric::Inverted } else { self.metric };
        VectorSpace { metric, ..self }
    }

    /// What one distance costs on a meter.
    pub(super) fn units(self) -> usize {
        4 + self.dimensions.max(self.vector_bytes() / 4) / 32
    }

    /// `None` if an element is not finite, or if the metric multiplies vectors and the length of this one overflows.
    pub(super) fn vector(self, bytes: Box<[u8]>) -> Option<Vector> {
        assert_eq!(bytes.len(), self.vector_bytes());
        let square = self.element.sum::<false>(&bytes, &bytes);
        let fits = self.metric == VectorMetric::L2 || square < f64::MAX / 2.0;
        (fits && self.element.are_finite(&bytes)).then_some(Vector { bytes, square })
    }

    #[inline]
    pub(super) fn distance(self, a: &Vector, b: &Vector) -> f64 {
        debug_assert!(a.bytes.len() == self.vector_bytes() && b.bytes.len() == self.vector_bytes());
        let distance = match self.metric {
            VectorMetric::L2 => self.element.sum::<true>(&a.bytes, &b.bytes),
            VectorMetric::InnerProduct => 1.0 - self.element.sum::<false>(&a.bytes, &b.bytes),
            VectorMetric::Inverted => match self.element.sum::<true>(&a.bytes, &b.bytes) {
                0.0 => 0.0,
                apart => apart / a.square / b.square,
            },
            VectorMetric::Cosine => {
                // One root makes the distance of a vector from itself exactly 0.
                let squares = a.square * b.square;
                let lengths = if squares.is_normal() { squares.sqrt() } else { a.square.sqrt() * b.square.sqrt() };
                if lengths == 0.0 {
                    return 1.0;
                }
                (1.0 - self.element.sum::<false>(&a.bytes, &b.bytes) / lengths).clamp(0.0, 2.0)
            }
        };
        // Clients see no more digits than the sum has.
        let single = distance as f32;
        if self.element != VectorElement::Float64 && single.is_normal() { single.into() } else { distance }
    }

    /// Whether two vectors with this distance are at one place, so that links could not tell them apart.
    pub(super) fn are_twins(self, a: &Vector, b: &Vector, distance: f64) -> bool {
        match self.metric {
            VectorMetric::L2 => distance == 0.0,
            VectorMetric::Cosine => distance <= SAME_DIRECTION || (a.square == 0.0 && b.square == 0.0),
            VectorMetric::InnerProduct | VectorMetric::Inverted => a.square == b.square && a.bytes == b.bytes,
        }
    }

    /// By how much the distances of twins from a third vector can differ: for the cosine, by their angle.
    pub(super) fn spread_of_twins(self) -> f64 {
        if self.metric == VectorMetric::Cosine { 2.0 * SAME_DIRECTION.sqrt() } else { 0.0 }
    }
}
