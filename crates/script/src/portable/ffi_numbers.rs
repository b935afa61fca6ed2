//! Converts a number as x86-64 does when it meets an FFI number, as in `1LL + 2^63`.

use super::{convert, to_unsigned};
use crate::convert::truncate;
use crate::stack::{REGISTRY, Stack, Value, native};

const OPERATORS: [&str; 10] =
    ["__add", "__div", "__eq", "__index", "__le", "__lt", "__mod", "__mul", "__pow", "__sub"];
/// The registry key of the metatable that all FFI numbers share, once it is adjusted.
const METATABLE: &str = "cdata";

/// Wraps the operators, if the value at `index` is the first FFI number. LuaJIT creates their
/// metatable only for a handler that has one.
pub(super) fn adjust(stack: Stack<'_>, index: i32) {
    let top = stack.top();
    if stack.type_name(index) == "cdata"
        && stack.push_field(REGISTRY, METATABLE) == Value::Nil
        && stack.push_metatable(index)
    {
        let metatable = stack.top();
        for name in OPERATORS {
            stack.push_field(metatable, name);
            stack.push_native(native!(operate), 1);
            stack.set_field(metatable, name);
        }
        stack.set_field(REGISTRY, METATABLE);
    }
    stack.set_top(top);
}

fn operate(stack: Stack<'_>) -> i32 {
    for (index, other) in [(1, 2), (2, 1)] {
        if matches!(stack.get(index), Value::Number(number) if truncate(number) == i64::MIN) {
            convert(stack, index, if is_unsigned(stack, other) { to_unsigned } else { truncate });
        }
    }
    // The operators share one C function, which needs its own frame to tell them apart.
    stack.push_upvalue();
    stack.insert(1);
    stack.call(stack.top() - 1);
    stack.top()
}

fn is_unsigned(stack: Stack<'_>, index: i32) -> bool {
    let top = stack.top();
    stack.push_field(REGISTRY, METATABLE);
    stack.push_field(top + 1, "__tostring");
    stack.push_copy(index);
    stack.call(1);
    let is_unsigned = stack.check_string(-1).ends_with(b"ULL");
    stack.set_top(top);
    is_unsigned
}
