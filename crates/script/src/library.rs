//! Loads function libraries and implements `redis.register_function`.

use std::time::Duration;

use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

use crate::engine::{Engine, Function, error_message};
use crate::host::{Abort, Host, LogLevel};
use crate::libs::raise_error;
use crate::source::analysis::Analysis;
use crate::source::shebang::{self, ScriptFlags};
use crate::source::{check_len, dialect};
use crate::stack::{Stack, Value};
use crate::vm::HOOK_INTERVAL;

/// The limit for a library's top-level code. It counts instructions instead of time, so a library
/// that loaded once also loads on every worker of every replica.
const LOAD_INSTRUCTIONS_MAX: i32 = 20_000_000;

/// A library that is loaded into an engine.
pub struct Library {
    /// Its functions, in the order of registration.
    pub functions: Vec<LibraryFunction>,
    /// The commands that any of its functions can call.
    pub analysis: Analysis,
}

/// A function that a library registered.
pub struct LibraryFunction {
    /// The name that FCALL uses.
    pub name: String,
    /// The text that FUNCTION LIST shows.
    pub description: Option<Vec<u8>>,
    /// The declared flags.
    pub flags: ScriptFlags,
    /// The callback.
    pub function: Function,
}

impl Engine {
    /// Runs a library's top-level code and collects its functions, or returns the error reply.
    /// The load fails once `is_overdue` returns true.
    pub fn load_library(
        &mut self,
        source: &[u8],
        log: fn(LogLevel, &[u8]),
        is_overdue: &dyn Fn() -> bool,
    ) -> Result<Library, String> {
        check_len(source)?;
        let body = shebang::split(source).1;
        self.vm.context().registered.replace(Some(Vec::new()));
        let mut loader = Loader { instructions: 0, log, is_overdue };
        let loaded = self.vm.enter_with(&mut loader, |stack| {
            dialect::load(stack, body, c"@user_function")
                .map_err(|error| format!("ERR Error compiling function: {error}"))?;
            if stack.try_call(0, 0) {
                return Ok(());
            }
            Err(format!("ERR Error registering functions: {}", error_message(stack)))
        });
        let functions = self.vm.context().registered.take().unwrap_or_default();
        if let Err(error) = loaded.unwrap_or_else(|error| Err(format!("ERR {error}"))) {
            functions.iter().for_each(|registered| self.release(registered.function));
            self.collect_garbage();
            return Err(error);
        }
        if functions.is_empty() {
            return Err("ERR No functions registered".to_owned());
        }
        Ok(Library { functions, analysis: Analysis::of_library(body) })
    }
}

/// The host of a library's top-level code, which has no access to data.
struct Loader<'a> {
    instructions: i32,
    log: fn(LogLevel, &[u8]),
    is_overdue: &'a dyn Fn() -> bool,
}

const NO_COMMANDS: &str =
    "ERR commands can be called only inside a function, not while its library loads";

impl Host for Loader<'_> {
    fn call(&mut self, _: Args<'_>, _: Reply<'_>) -> Result<(), Abort> {
        Err(Abort(NO_COMMANDS))
    }

    fn is_permitted(&mut self, _: Args<'_>) -> Result<bool, &'static str> {
        Err(NO_COMMANDS)
    }

    fn poll(&mut self) -> Result<(), Abort> {
        self.instructions += HOOK_INTERVAL;
        if self.instructions > LOAD_INSTRUCTIONS_MAX || (self.is_overdue)() {
            return Err(Abort("ERR FUNCTION LOAD timeout"));
        }
        Ok(())
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        (self.log)(level, message);
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }
}

/// Functions in one library.
const FUNCTIONS_MAX: usize = 10_000;

pub(crate) fn register_function(stack: Stack<'_>) -> i32 {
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
