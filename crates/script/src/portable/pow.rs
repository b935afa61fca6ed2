//! Replaces the C library's `pow`, which LuaJIT calls for `^`, in the whole executable.
//!
//! The last bit of its result depends on the library, its version and the processor. This is the
//! algorithm of Arm's Optimized Routines (`pow.LICENSE`), with fused multiply-adds exactly where
//! glibc 2.36 has them on x86-64. Regrouping any operation changes results.

use super::pow_tables::{EXP_POLYNOMIAL, EXP_STEP, EXP_TABLE, LN_2, LOG_POLYNOMIAL, LOG_TABLE};

/// Makes the linker take this definition, although only C code refers to it.
#[used]
static LINKED: extern "C" fn(f64, f64) -> f64 = pow;

// SAFETY: it has the signature and the meaning of the C function, except that it sets no `errno`.
#[unsafe(no_mangle)]
extern "C" fn pow(base: f64, exponent: f64) -> f64 {
    if exponent == 0.0 || base == 1.0 {
        return 1.0;
    }
    if base.is_nan() || exponent.is_nan() {
        return base + exponent;
    }
    if base < 0.0 && base.is_finite() && exponent.trunc() != exponent {
        // An invalid operation sets the sign bit on x86-64.
        return -f64::NAN;
    }
    let magnitude = if base == -1.0 {
        1.0
    } else if base == 0.0 || base.is_infinite() || exponent.is_infinite() {
        if (base.abs() > 1.0) == (exponent > 0.0) { f64::INFINITY } else { 0.0 }
    } else {
        let (high, low) = log(base.abs());
        let product = exponent * high;
        exp(product, exponent.mul_add(low, exponent.mul_add(high, -product)))
    };
    let is_negative = base.is_sign_negative() && (exponent / 2.0).fract().abs() == 0.5;
    if is_negative { -magnitude } else { magnitude }
}

const fn two_to(exponent: i64) -> f64 {
    f64::from_bits((1023 + exponent).cast_unsigned() << 52)
}

/// The natural logarithm of a positive finite number, as the sum of a high and a low part.
fn log(x: f64) -> (f64, f64) {
    let bits = match x.is_normal() {
        true => x.to_bits(),
        false => (x * two_to(52)).to_bits().wrapping_sub(52 << 52),
    };
    // x = 2^k * c * (1 + r), where c is in the table and r is small.
    let offset = bits.wrapping_sub(0x3fe6_9555 << 32);
    let k = (offset.cast_signed() >> 52) as f64;
    let row = LOG_TABLE.as_chunks().0[(offset >> 45) as usize % 128];
    let [inverse_c, log_c, log_c_low] = row.map(f64::from_bits);
    let r = f64::from_bits(bits.wrapping_sub(offset & (0xfff << 52))).mul_add(inverse_c, -1.0);

    let constant = k.mul_add(LN_2[0], log_c);
    let linear = constant + r;
    let square = r * (-0.5 * r);
    let high = linear + square;
    let errors = k.mul_add(LN_2[1], log_c_low)
        + (constant - linear + r)
        + (-0.5 * r).mul_add(r, -square)
        + (linear - high + square);
    let pair = |at: usize| r.mul_add(LOG_POLYNOMIAL[at + 1], LOG_POLYNOMIAL[at]);
    let series = square.mul_add(square.mul_add(pair(4), pair(2)), pair(0));
    let low = (r * square).mul_add(series, errors);
    let sum = high + low;
    (sum, high - sum + low)
}

/// Raises e to the power of `x + low`.
fn exp(x: f64, low: f64) -> f64 {
    /// Adding this rounds to an integer, and leaves it in the low bits.
    const SHIFT: f64 = 1.5 * two_to(52);
    if x.abs() < two_to(-54) {
        return 1.0;
    }
    if x.abs() >= 1024.0 {
        return if x < 0.0 { 0.0 } else { f64::INFINITY };
    }
    // e^x = 2^(k / 128) * e^r, where r is small.
    let shifted = x.mul_add(128.0 * std::f64::consts::LOG2_E, SHIFT);
    let k = shifted - SHIFT;
    let r = k.mul_add(EXP_STEP[1], k.mul_add(EXP_STEP[0], x)) + low;
    let [error, bits] = EXP_TABLE.as_chunks().0[shifted.to_bits() as usize % 128];
    let bits = bits.wrapping_add(shifted.to_bits() << 45);
    let scale = |by: i64| f64::from_bits(bits.wrapping_add_signed(by << 52));

    let pair = |at: usize| r.mul_add(EXP_POLYNOMIAL[at + 1], EXP_POLYNOMIAL[at]);
    let square = r * r;
    let series =
        (square * square).mul_add(pair(2), square.mul_add(pair(0), f64::from_bits(error) + r));
    if x > -512.0 {
        // The scale alone may overflow when the result does not.
        let excess = if x < 512.0 { 0 } else { 1009 };
        return scale(-excess).mul_add(series, scale(-excess)) * two_to(excess);
    }
    let scale = scale(1022);
    let mut result = scale + scale * series;
    if result < 1.0 {
        // A subnormal result must be rounded only once.
        let high = 1.0 + result;
        result = high + (1.0 - high + result + (scale - result + scale * series)) - 1.0;
    }
    result * two_to(-1022)
}
