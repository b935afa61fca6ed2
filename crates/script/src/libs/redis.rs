//! The `redis` table, which is also available as `server`.

use trefoil_wire::resp::{Protocol, Reply, format_double};
use trefoil_wire::{Args, Span};

use super::register::register_function;
use crate::context::CallBuffers;
use crate::convert::{exact_integer, push_reply};
use crate::host::LogLevel;
use crate::options::RunOptions;
use crate::source::sha1_hex;
use crate::stack::{Stack, Value, native};

/// Buffers larger than this are freed after a call.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// The total size of one command's arguments.
const ARGUMENT_BYTES_MAX: usize = 1 << 30;
/// Longer log messages are truncated.
const LOG_BYTES_MAX: usize = 1_024;

const CONSTANTS: [(&str, u8); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

pub(super) fn push_module(stack: Stack<'_>, version: &str) {
    stack.push_module(&[
        ("call", native!(|stack| if run_command(stack) { 1 } else { stack.raise() })),
        ("pcall", native!(protected_call)),
        ("acl_check_cmd", native!(check_permission)),
        ("error_reply", native!(error_reply)),
        ("status_reply", native!(status_reply)),
        ("log", native!(log)),
        ("register_function", native!(register_function)),
        ("replicate_commands", native!(replicate_commands)),
        ("set_repl", native!(set_replication)),
        ("setresp", native!(set_protocol)),
        ("sha1hex", native!(sha1)),
        // These two have an effect only in a debugging session.
        ("breakpoint", native!(|_| 0)),
        ("debug", native!(|_| 0)),
    ]);
    let table = stack.top();
    for (name, value) in CONSTANTS {
        stack.push_number(value.into());
        stack.set_field(table, name);
    }
    stack.push_string(version);
    stack.set_field(table, "REDIS_VERSION");
    let parts = version.split('.').filter_map(|part| part.parse::<f64>().ok());
    stack.push_number(parts.fold(0.0, |number, part| number * 256.0 + part));
    stack.set_field(table, "REDIS_VERSION_NUM");
    stack.push_string("trefoil");
    stack.set_field(table, "SERVER_NAME");
}

fn push_error(stack: Stack<'_>, message: impl AsRef<[u8]>) {
    stack.push_string(message);
    stack.wrap("err");
}

/// Raises `{err = message}`.
pub(crate) fn raise_error(stack: Stack<'_>, message: &str) -> ! {
    push_error(stack, message);
    stack.raise()
}

impl CallBuffers {
    fn read_arguments(&mut self, stack: Stack<'_>) -> Result<(), &'static str> {
        self.bytes.clear();
        self.spans.clear();
        for index in 1..=stack.top() {
            let start = self.bytes.len();
            match stack.get(index) {
                Value::String(text) if start + text.len() > ARGUMENT_BYTES_MAX => {
                    return Err("ERR Command arguments exceed 1 GB");
                }
                Value::String(text) => {
                    stack.check_buffer(start);
                    self.bytes.extend_from_slice(text);
                }
                Value::Number(number) => match exact_integer(number) {
                    Some(integer) => {
                        self.bytes
                            .extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
                    }
                    None => format_double(number, &mut self.bytes),
                },
                _ => return Err("ERR Command arguments must be strings or integers"),
            }
            self.spans.push(Span { start: start as u32, len: (self.bytes.len() - start) as u32 });
        }
        if self.spans.is_empty() {
            return Err("ERR Please specify at least one argument for this call");
        }
        Ok(())
    }
}

/// Runs the command on the stack and pushes its reply. Returns false if that is an error.
fn run_command(stack: Stack<'_>) -> bool {
    let context = stack.context();
    if let Some(reason) = context.aborted.get() {
        stack.abort(reason);
    }
    let mut buffers = context.buffers.borrow_mut();
    if let Err(message) = buffers.read_arguments(stack) {
        push_error(stack, message);
        return false;
    }
    let CallBuffers { bytes, spans, reply } = &mut *buffers;
    reply.clear();
    reply.allow(context.memory_bytes_max.get().min(u32::MAX as usize) as u64);
    let out = Reply::new(reply, context.options.get().protocol);
    if let Some(Err(reason)) = context.with_host(|host| host.call(Args::new(bytes, spans), out)) {
        stack.abort(reason);
    }
    let limit = context.memory_bytes_max.get();
    let raised = context.with_host(|host| host.memory_limit_for_reply(limit, reply.len()));
    context.memory_bytes_max.set(raised.unwrap_or(limit));
    let first = reply.next_slice(reply.position());
    let succeeded = first.first() != Some(&b'-');
    if first.len() == reply.len() && first.len() <= KEPT_BYTES_MAX {
        push_reply(stack, first, 0);
    } else {
        let reply = std::mem::take(reply);
        stack.check_buffer(reply.len());
        push_reply(stack, &reply.into_bytes(), 0);
    }
    // A long reply may have been replaced by an error.
    if reply.memory() > 2 * KEPT_BYTES_MAX {
        *reply = Default::default();
    }
    if bytes.capacity() > KEPT_BYTES_MAX {
        *bytes = Vec::new();
    }
    succeeded
}

fn protected_call(stack: Stack<'_>) -> i32 {
    run_command(stack);
    1
}

fn check_permission(stack: Stack<'_>) -> i32 {
    let mut buffers = CallBuffers::default();
    let permitted = buffers.read_arguments(stack).and_then(|()| {
        let args = Args::new(&buffers.bytes, &buffers.spans);
        stack.context().with_host(|host| host.is_permitted(args)).unwrap_or(Ok(false))
    });
    stack.push_boolean(permitted.unwrap_or_else(|message| raise_error(stack, message)));
    1
}

const WRONG_ARGUMENTS: &str = "ERR wrong number or type of arguments";

fn error_reply(stack: Stack<'_>) -> i32 {
    match (stack.top(), stack.get(1)) {
        (1, Value::String(text)) => {
            let text = text.strip_prefix(b"-").unwrap_or(text);
            // A single word is a message, not an error code.
            let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
            push_error(stack, [code, text].concat());
        }
        _ => push_error(stack, WRONG_ARGUMENTS),
    }
    1
}

fn status_reply(stack: Stack<'_>) -> i32 {
    match (stack.top(), stack.get(1)) {
        (1, Value::String(_)) => stack.wrap("ok"),
        _ => push_error(stack, WRONG_ARGUMENTS),
    }
    1
}

fn log(stack: Stack<'_>) -> i32 {
    if stack.top() < 2 {
        raise_error(stack, "ERR server.log() requires two arguments or more.");
    }
    let level = match stack.to_number(1).map(|level| level as i64) {
        Some(0 | 1) => LogLevel::Debug,
        Some(2) => LogLevel::Notice,
        Some(3) => LogLevel::Warning,
        Some(_) => raise_error(stack, "ERR Invalid log level."),
        None => raise_error(stack, "ERR First argument must be a number (log level)."),
    };
    let words = (2..=stack.top()).filter_map(|index| stack.to_text(index));
    let message: Vec<u8> = words
        .flat_map(|word| b" ".iter().chain(word))
        .skip(1)
        .take(LOG_BYTES_MAX)
        .copied()
        .collect();
    stack.context().with_host(|host| host.log(level, &message));
    0
}

fn replicate_commands(stack: Stack<'_>) -> i32 {
    stack.push_boolean(true);
    1
}

/// Only validates its argument: every write is logged and replicated.
fn set_replication(stack: Stack<'_>) -> i32 {
    if stack.top() != 1 {
        raise_error(stack, "ERR server.set_repl() requires one argument.");
    }
    if !(0.0..4.0).contains(&stack.to_number(1).unwrap_or(0.0)) {
        raise_error(
            stack,
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        );
    }
    0
}

fn set_protocol(stack: Stack<'_>) -> i32 {
    let protocol = match (stack.top(), stack.to_number(1)) {
        (1, Some(2.0)) => Protocol::Resp2,
        (1, Some(3.0)) => Protocol::Resp3,
        (1, _) => raise_error(stack, "ERR RESP version must be 2 or 3."),
        _ => raise_error(stack, "ERR server.setresp() requires one argument."),
    };
    stack.context().options.update(|options| RunOptions { protocol, ..options });
    0
}

fn sha1(stack: Stack<'_>) -> i32 {
    if stack.top() != 1 {
        raise_error(stack, "ERR wrong number of arguments");
    }
    stack.push_string(sha1_hex(stack.to_text(1).unwrap_or_default()));
    1
}
