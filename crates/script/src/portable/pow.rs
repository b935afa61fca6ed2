//! Replaces the C library's `pow`, which LuaJIT calls for `^`, in the whole executable.
//!
//! The last bit of the library's result depends on its version and on the processor. A correctly
//! rounded result is the same everywhere.

/// Makes the linker take this definition, although only C code refers to it.
#[used]
static LINKED: extern "C" fn(f64, f64) -> f64 = pow;

// SAFETY: it has the signature and the meaning of the C function, except that it sets no `errno`.
#[unsafe(no_mangle)]
extern "C" fn pow(base: f64, exponent: f64) -> f64 {
    let power = pxfm::f_pow(base, exponent);
    // LuaJIT keeps type tags in a NaN's payload, so only the NaN of x86-64 is passed on.
    if power.is_nan() { -f64::NAN } else { power }
}
