//! Replacements for `math.random`, `loadstring` and `os`, and the functions that
//! [`crate::source::dialect`] inserts into scripts.

use std::ffi::CString;

use crate::portable;
use crate::stack::{GLOBALS, Stack, native};

pub(super) fn install(stack: Stack<'_>, seed: u32) {
    set_seed(stack, seed);
    if portable::IS_NEEDED {
        portable::adjust_format(stack);
    }
    stack.push_field(GLOBALS, "math");
    for (name, function) in [("random", native!(random)), ("randomseed", native!(random_seed))] {
        stack.push_native(function, 0);
        stack.set_field(stack.top() - 1, name);
    }
    stack.pop(1);
    for (name, function) in [
        ("loadstring", native!(load_string)),
        ("__list", native!(|stack| pack(stack, false))),
        ("__arg", native!(|stack| pack(stack, true))),
        ("__results", native!(|stack| stack.top())),
    ] {
        stack.push_native(function, 0);
        stack.set_field(GLOBALS, name);
    }
    stack.push_module(&[("clock", native!(clock))]);
    stack.set_field(GLOBALS, "os");
}

/// Returns the arguments as a table with exactly one array slot for each.
fn pack(stack: Stack<'_>, has_count: bool) -> i32 {
    let count = stack.top();
    stack.push_sized_table(count as usize, has_count.into());
    for position in 1..=count {
        stack.push_copy(position);
        stack.set_item(count + 1, position);
    }
    if has_count {
        stack.push_number(count.into());
        stack.set_field(count + 1, "n");
    }
    1
}

fn set_seed(stack: Stack<'_>, seed: u32) {
    stack.context().random.set((u64::from(seed) << 16) | 0x330e);
}

fn random_seed(stack: Stack<'_>) -> i32 {
    set_seed(stack, stack.check_number(1) as i64 as u32);
    0
}

/// Uses POSIX `lrand48`, so a seed produces the same sequence as in Redis.
fn random(stack: Stack<'_>) -> i32 {
    let state = &stack.context().random;
    state.update(|state| state.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1));
    let fraction = f64::from((state.get() >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);
    let bound = |index| stack.check_number(index).trunc();
    let (low, high) = match stack.top() {
        0 => {
            stack.push_number(fraction);
            return 1;
        }
        1 => (1.0, bound(1)),
        2 => (bound(1), bound(2)),
        _ => stack.fail("wrong number of arguments"),
    };
    if low > high {
        stack.fail_argument(stack.top(), "random", "interval is empty");
    }
    stack.push_number((fraction * (high - low + 1.0)).floor() + low);
    1
}

fn load_string(stack: Stack<'_>) -> i32 {
    let source = stack.check_string(1);
    let name = CString::new(stack.to_text(2).unwrap_or(source)).unwrap_or_default();
    let Err(message) = stack.load_lua51(source, &name) else { return 1 };
    stack.push_nil();
    stack.push_string(message);
    2
}

fn clock(stack: Stack<'_>) -> i32 {
    let elapsed = stack.context().with_host(|host| host.elapsed());
    stack.push_number(elapsed.unwrap_or_default().as_secs_f64());
    1
}
