//! Compiles and runs scripts and functions.

use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

use crate::convert::write_reply;
use crate::function::Function;
use crate::host::Host;
use crate::libs;
use crate::options::RunOptions;
use crate::source::{Script, shebang};
use crate::stack::{REGISTRY, Stack, Value, native};
use crate::vm::{MEMORY_LIMIT_ERROR, OUT_OF_MEMORY, Vm};

/// A run that grows the heap by this much is followed by a full collection.
const COLLECT_AFTER_BYTES: usize = 16 << 20;

/// A Lua interpreter with the Redis scripting API.
pub struct Engine {
    pub(crate) vm: Vm,
    /// Registry slot of the table behind the read-only globals.
    globals: i32,
    /// Registry slot of the function that records the line of an error.
    error_handler: i32,
}

/// One call of a script or function.
#[derive(Clone, Copy)]
pub struct Invocation<'a> {
    /// The code to run.
    pub function: Function,
    /// The SHA-1 digest or the function name, for error messages.
    pub name: &'a [u8],
    /// The keys, followed by the other arguments.
    pub args: Args<'a>,
    /// How many of `args` are keys.
    pub key_count: usize,
}

impl Engine {
    /// Creates an interpreter. `seed` initializes `math.random`, and `redis_version` is the version
    /// that scripts see.
    #[must_use]
    pub fn new(seed: u32, redis_version: &str) -> Engine {
        let mut vm = Vm::new(None);
        let slots = vm.enter(|stack| {
            libs::install(stack, seed, redis_version);
            stack.load(include_bytes!("sandbox.lua"), c"=sandbox")?;
            stack.call(0);
            let globals = stack.register();
            stack.push_native(native!(record_error_line), 0);
            Ok((globals, stack.register()))
        });
        let (globals, error_handler) = slots.flatten().expect("the sandbox initializes");
        Engine { vm, globals, error_handler }
    }

    /// Limits the Lua heap, which includes compiled code and uncollected garbage.
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.vm.context().memory_bytes_max.set(bytes);
    }

    /// The size of the Lua heap in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.vm.context().memory_bytes.get()
    }

    /// Compiles a script, or returns the error reply.
    pub fn compile(&mut self, script: &Script) -> Result<Function, String> {
        let compiled = self.vm.enter(|stack| {
            stack.load_lua51(shebang::split(&script.source).1, c"@user_script")?;
            Ok(Function { slot: stack.register(), is_in_library: false })
        });
        compiled.flatten().map_err(|error| {
            self.collect_garbage();
            format!("ERR Error compiling script (new function): {error}")
        })
    }

    /// Frees a compiled function.
    pub fn release(&mut self, function: Function) {
        // This fails only at the memory limit, and then merely leaks the slot.
        let _ = self.vm.enter(|stack| stack.unregister(function.slot));
    }

    /// Runs a full garbage collection.
    pub fn collect_garbage(&mut self) {
        let limit = self.vm.context().memory_bytes_max.replace(usize::MAX);
        let _ = self.vm.enter(|stack| stack.collect_garbage());
        self.set_memory_limit(limit);
    }

    /// Runs a script or function and writes its result. On failure it writes nothing and returns
    /// the error reply.
    pub fn run(
        &mut self,
        invocation: Invocation<'_>,
        host: &mut dyn Host,
        mut reply: Reply<'_>,
    ) -> Result<(), String> {
        let (globals, error_handler) = (self.globals, self.error_handler);
        let (start, memory_before) = (reply.buf.position(), self.memory());
        self.vm.context().options.set(RunOptions::default());
        let result = self.vm.enter_with(host, |stack| {
            stack.push_item(REGISTRY, error_handler);
            stack.push_item(REGISTRY, globals);
            if !call(stack, invocation) || stack.context().aborted.get().is_some() {
                return Err(describe_failure(stack, invocation));
            }
            if stack.get(3) == Value::Table
                && let Value::String(error) = stack.push_field(3, "err")
            {
                return Err(String::from_utf8_lossy(error).into_owned());
            }
            write_reply(stack, 3, &mut reply);
            Ok(())
        });
        let result = result.unwrap_or_else(|error| Err(self.describe_outer_failure(&error)));
        if result.is_err() {
            reply.buf.truncate_to(start);
        }
        // LuaJIT does not collect when an allocation fails, so garbage must not pile up near the
        // limit.
        let headroom = self.vm.context().memory_bytes_max.get().saturating_sub(self.memory());
        let growth = self.memory().saturating_sub(memory_before);
        let hit_limit = result.as_ref().is_err_and(|error| error.contains(OUT_OF_MEMORY));
        if hit_limit || growth > COLLECT_AFTER_BYTES.min(headroom / 4) {
            self.collect_garbage();
        }
        result
    }

    /// The reply for an error raised while arguments or the result were converted.
    fn describe_outer_failure(&self, error: &str) -> String {
        match self.vm.context().aborted.get() {
            Some(reason) => reason.0.to_owned(),
            None => with_error_code(error),
        }
    }
}

/// Calls the function, given the error handler at index 1 and the globals at index 2. Leaves the
/// result or the error at index 3.
fn call(stack: Stack<'_>, invocation: Invocation<'_>) -> bool {
    let Invocation { function, args, key_count, .. } = invocation;
    stack.push_item(REGISTRY, function.slot);
    for range in [0..key_count, key_count..args.len()] {
        stack.push_table(range.len());
        for (position, at) in (1..).zip(range) {
            stack.push_string(args.get(at));
            stack.set_item(-2, position);
        }
    }
    if function.is_in_library {
        return stack.try_call(2, 1);
    }
    stack.set_field(2, "ARGV");
    stack.set_field(2, "KEYS");
    let succeeded = stack.try_call(0, 1);
    for name in ["ARGV", "KEYS"] {
        stack.push_nil();
        stack.set_field(2, name);
    }
    succeeded
}

fn record_error_line(stack: Stack<'_>) -> i32 {
    stack.context().error_line.set(stack.script_line());
    1
}

fn describe_failure(stack: Stack<'_>, invocation: Invocation<'_>) -> String {
    let message = error_message(stack);
    let name = String::from_utf8_lossy(invocation.name);
    let chunk = if invocation.function.is_in_library { "user_function" } else { "user_script" };
    match stack.context().error_line.take() {
        Some(line) => format!("{message} script: {name}, on @{chunk}:{line}."),
        None => format!("{message} script: {name}"),
    }
}

/// Turns the error value on top of the stack into a message that starts with an error code.
pub(crate) fn error_message(stack: Stack<'_>) -> String {
    if let Some(reason) = stack.context().aborted.get() {
        return reason.0.to_owned();
    }
    match stack.get(-1) {
        Value::Table => match stack.push_field(stack.top(), "err") {
            Value::String(message) => String::from_utf8_lossy(message).into_owned(),
            _ => "ERR unknown error".to_owned(),
        },
        Value::String(_) | Value::Number(_) => {
            with_error_code(&String::from_utf8_lossy(stack.check_string(-1)))
        }
        Value::Boolean(value) => format!("ERR {value}"),
        _ => format!("ERR {}", stack.type_name(-1)),
    }
}

fn with_error_code(message: &str) -> String {
    match message {
        OUT_OF_MEMORY => MEMORY_LIMIT_ERROR.to_owned(),
        _ => format!("ERR {message}"),
    }
}
