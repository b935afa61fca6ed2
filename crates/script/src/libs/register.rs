//! `redis.register_function`, which a library's top-level code calls for each of its functions.

use super::redis::raise_error;
use crate::function::{Function, LibraryFunction};
use crate::source::shebang::{self, ScriptFlags};
use crate::stack::{Stack, Value};

/// Functions in one library.
const FUNCTIONS_MAX: usize = 10_000;

pub(super) fn register_function(stack: Stack<'_>) -> i32 {
    if let Err(problem) = register(stack) {
        raise_error(stack, &format!("ERR {problem}"));
    }
    0
}

fn register(stack: Stack<'_>) -> Result<(), &'static str> {
    let mut registered = stack.context().registered.borrow_mut();
    let registered = registered
        .as_mut()
        .ok_or("server.register_function can only be called on FUNCTION LOAD command")?;
    let first = match stack.top() {
        1 => push_named_arguments(stack).map(|()| 2)?,
        2 => 1,
        _ => return Err("wrong number of arguments to server.register_function"),
    };
    let name = stack
        .to_text(first)
        .ok_or("first argument to server.register_function must be a string")?;
    if stack.get(first + 1) != Value::Function {
        return Err("second argument to server.register_function must be a function");
    }
    let description = stack.to_text(first + 2).map(<[u8]>::to_vec);
    let flags = read_flags(stack, first + 3).ok_or("unknown flag given")?;
    let name = shebang::valid_name(name).ok_or(
        "Function names can only contain letters, numbers, or underscores(_) and must be at least one character long",
    )?;
    if registered.iter().any(|other| other.name.eq_ignore_ascii_case(&name)) {
        return Err("Function already exists in the library");
    }
    if registered.len() == FUNCTIONS_MAX {
        return Err("a library can register at most 10000 functions");
    }
    let text_len = name.len() + description.as_ref().map_or(0, Vec::len);
    stack.check_buffer(text_len.saturating_mul(registered.len()));
    stack.push_copy(first + 1);
    let function = Function { slot: stack.register(), is_in_library: true };
    registered.push(LibraryFunction { name, description, flags, function });
    Ok(())
}

/// Checks the table form of the arguments, and pushes name, callback, description and flags.
fn push_named_arguments(stack: Stack<'_>) -> Result<(), &'static str> {
    if stack.get(1) != Value::Table {
        return Err(
            "calling server.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        );
    }
    let mut checked = Ok(());
    stack.for_each(1, |key, value| {
        checked = checked.and(check_named(stack.get(key), stack.get(value)));
    });
    checked?;
    if stack.push_field(1, "function_name") == Value::Nil {
        return Err("server.register_function must get a function name argument");
    }
    if stack.push_field(1, "callback") == Value::Nil {
        return Err("server.register_function must get a callback argument");
    }
    stack.push_field(1, "description");
    stack.push_field(1, "flags");
    Ok(())
}

fn check_named(key: Value<'_>, value: Value<'_>) -> Result<(), &'static str> {
    let name = if let Value::String(name) = key { name } else { b"" };
    match (name, value) {
        (b"function_name" | b"description", Value::String(_) | Value::Number(_))
        | (b"callback", Value::Function)
        | (b"flags", Value::Table) => Ok(()),
        (b"function_name", _) => {
            Err("function_name argument given to server.register_function must be a string")
        }
        (b"description", _) => {
            Err("description argument given to server.register_function must be a string")
        }
        (b"callback", _) => {
            Err("callback argument given to server.register_function must be a function")
        }
        (b"flags", _) => Err(
            "flags argument to server.register_function must be a table representing function flags",
        ),
        _ => Err("unknown argument given to server.register_function"),
    }
}

fn read_flags(stack: Stack<'_>, table: i32) -> Option<ScriptFlags> {
    let mut flags = ScriptFlags::default();
    for position in 1..=stack.length(table) {
        stack.push_item(table, position as i32);
        flags = flags.with_named(&stack.to_text(-1)?.to_ascii_lowercase())?;
        stack.pop(1);
    }
    Some(flags)
}
