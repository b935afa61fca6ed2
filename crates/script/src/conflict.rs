//! Runs conflict handlers.
//!
//! Every replica must reach the same result, including the same failure. Each run therefore gets a
//! new VM without clocks, randomness, addresses or hash order, and all limits count work, not time.

use crate::budget::Budget;
use crate::convert::exact_integer;
use crate::host::Abort;
use crate::portable;
use crate::stack::{GLOBALS, Native, Stack, Value, native};
use crate::vm::Vm;

/// Library functions are charged one step for this many bytes.
const BYTES_PER_STEP: usize = 64;
/// Total allocation, in addition to a multiple of the input size.
const MEMORY_BYTES_MAX: usize = 64 << 20;
const MEMORY_PER_INPUT_BYTE: usize = 8;

/// One of several concurrently written values.
pub struct Sibling<'a> {
    /// The value as clients see it.
    pub value: &'a [u8],
    /// The name of the region that wrote it.
    pub region: &'a str,
    /// The time of the write in Unix milliseconds.
    pub time_ms: u64,
}

/// The input of a handler.
pub struct Conflict<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The hash field, or empty.
    pub field: &'a [u8],
    /// The values, with the latest one last.
    pub siblings: &'a [Sibling<'a>],
}

/// Returns the compiler's message if `source` is not a valid handler.
pub fn check(source: &[u8]) -> Result<(), String> {
    let mut vm = Vm::new(None);
    vm.context().memory_bytes_max.set(MEMORY_BYTES_MAX);
    vm.enter(|stack| stack.load(source, c"=handler")).flatten()
}

/// Runs a handler. Returns its value, `None` if it declined to choose, or the reason it failed.
pub fn resolve(source: &[u8], conflict: &Conflict<'_>) -> Result<Option<Vec<u8>>, String> {
    run(source, conflict, portable::IS_NEEDED)
}

/// Like [`resolve`], with or without the adjustments for processors other than x86-64.
pub(crate) fn run(
    source: &[u8],
    conflict: &Conflict<'_>,
    adjusts: bool,
) -> Result<Option<Vec<u8>>, String> {
    let input_len: usize = conflict.siblings.iter().map(|sibling| sibling.value.len()).sum();
    let mut vm = Vm::new(Some(Budget::default()));
    let result = vm.enter(|stack| {
        if adjusts {
            portable::adjust_handler(stack);
        }
        restrict_globals(stack);
        set_input(stack, conflict);
        let context = stack.context();
        let allowance = MEMORY_BYTES_MAX + input_len * MEMORY_PER_INPUT_BYTE;
        context.memory_bytes_max.set(context.memory_bytes.get() + allowance);
        stack.load(source, c"=handler")?;
        stack.call(0);
        match stack.get(1) {
            Value::Nil | Value::Boolean(false) => Ok(None),
            Value::String(value) => Ok(Some(value.to_vec())),
            Value::Number(number) => {
                let integer = exact_integer(number).map(|integer| integer.to_string());
                Ok(Some(integer.unwrap_or_else(|| number.to_string()).into_bytes()))
            }
            _ => Err(format!(
                "the handler returned a {}, not a string or a number",
                stack.type_name(1)
            )),
        }
    });
    result.flatten()
}

fn set_input(stack: Stack<'_>, conflict: &Conflict<'_>) {
    for (name, value) in [("key", conflict.key), ("field", conflict.field)] {
        stack.push_string(value);
        stack.set_field(GLOBALS, name);
    }
    stack.push_table(conflict.siblings.len());
    for (position, sibling) in (1..).zip(conflict.siblings) {
        stack.push_string(sibling.value);
        stack.wrap("value");
        stack.push_string(sibling.region);
        stack.set_field(2, "region");
        stack.push_number(sibling.time_ms as f64);
        stack.set_field(2, "time");
        stack.set_item(1, position);
    }
    stack.set_field(GLOBALS, "siblings");
}

fn charge(stack: Stack<'_>, steps: usize) {
    if let Some(budget) = &stack.context().budget
        && let Err(reason) = budget.charge_steps(steps)
    {
        stack.abort(reason);
    }
}

/// Removes everything that is not listed here, and meters the functions whose cost varies.
fn restrict_globals(stack: Stack<'_>) {
    let plain = native!(metered);
    let strings =
        ["byte", "char", "len", "lower", "reverse", "sub", "upper"].map(|name| (name, plain));
    stack.push_field(GLOBALS, "string");
    restrict(
        stack,
        1,
        &[],
        &[&strings[..], &[("format", native!(format)), ("rep", native!(repeat))]].concat(),
    );
    stack.push_field(GLOBALS, "table");
    // LuaJIT implements `remove` in bytecode, so the hook counts its work.
    let tables =
        [("concat", native!(concat)), ("insert", native!(insert)), ("sort", native!(sort))];
    restrict(stack, 2, &["remove"], &tables);
    stack.push_field(GLOBALS, "math");
    let numeric = ["abs", "ceil", "floor", "fmod", "max", "min", "modf"];
    restrict(stack, 3, &["huge"], &numeric.map(|name| (name, native!(scanning))));
    let kept = ["assert", "error", "ipairs", "math", "select", "string", "table", "type"];
    let wrapped =
        [("tonumber", native!(scanning)), ("tostring", native!(to_text)), ("unpack", plain)];
    restrict(stack, GLOBALS, &kept, &wrapped);
    stack.set_top(0);
}

fn restrict(stack: Stack<'_>, table: i32, kept: &[&str], wrapped: &[(&str, Native)]) {
    stack.for_each(table, |key, value| {
        let is_named = |name: &str| stack.get(key) == Value::String(name.as_bytes());
        if kept.iter().any(|name| is_named(name)) {
            return;
        }
        stack.push_copy(key);
        match wrapped.iter().find(|(name, _)| is_named(name)) {
            Some(&(_, wrapper)) => {
                stack.push_copy(value);
                stack.push_native(wrapper, 1);
            }
            None => stack.push_nil(),
        }
        stack.set_pair(table);
    });
}

/// The cost of reading or producing all values on the stack.
fn steps_of_values(stack: Stack<'_>) -> usize {
    let steps = |index| match stack.get(index) {
        Value::String(text) => 1 + text.len() / BYTES_PER_STEP,
        _ => 1,
    };
    (1..=stack.top()).map(steps).sum()
}

/// Calls the wrapped function and charges for its results.
fn metered(stack: Stack<'_>) -> i32 {
    stack.push_upvalue();
    stack.insert(1);
    stack.call(stack.top() - 1);
    charge(stack, steps_of_values(stack));
    stack.top()
}

/// Also charges for the arguments.
fn scanning(stack: Stack<'_>) -> i32 {
    charge(stack, steps_of_values(stack));
    metered(stack)
}

fn to_text(stack: Stack<'_>) -> i32 {
    if (1..=stack.top())
        .any(|index| matches!(stack.get(index), Value::Table | Value::Function | Value::Other))
    {
        stack.fail("only strings, numbers, booleans and nil can be converted to text");
    }
    scanning(stack)
}

fn format(stack: Stack<'_>) -> i32 {
    let mut template = stack.check_string(1).iter();
    while template.any(|&byte| byte == b'%') {
        if template.find(|&&byte| byte == b'%' || byte.is_ascii_alphabetic()) == Some(&b'p') {
            stack.fail("%p is not available, because addresses differ between replicas");
        }
    }
    to_text(stack)
}

fn repeat(stack: Stack<'_>) -> i32 {
    charge(stack, stack.check_number(2) as usize / BYTES_PER_STEP);
    metered(stack)
}

fn concat(stack: Stack<'_>) -> i32 {
    let first = stack.optional_integer(3).unwrap_or(1);
    let last = stack.optional_integer(4).unwrap_or(stack.length(1) as i64);
    charge(stack, last.saturating_sub(first).max(0) as usize);
    metered(stack)
}

fn insert(stack: Stack<'_>) -> i32 {
    if stack.top() > 2 {
        // Lua turns a position that is out of range, or NaN, into a large negative one.
        let shifted = (stack.length(1) as f64 - stack.check_number(2)).abs().min(f64::MAX);
        charge(stack, shifted as usize / (BYTES_PER_STEP / size_of::<f64>()));
    }
    metered(stack)
}

fn sort(stack: Stack<'_>) -> i32 {
    stack.set_top(2);
    if stack.get(2) == Value::Nil {
        stack.pop(1);
        stack.push_native(native!(is_less), 0);
    } else {
        stack.push_native(native!(metered), 1);
    }
    let Some(budget) = &stack.context().budget else { return metered(stack) };
    if !budget.enter_sort() {
        stack.abort(Abort("the handler exceeded its limit for nested calls of table.sort"));
    }
    let results = metered(stack);
    budget.leave_sort();
    results
}

fn is_less(stack: Stack<'_>) -> i32 {
    charge(stack, steps_of_values(stack) / 2);
    stack.push_boolean(stack.is_less(1, 2));
    1
}
