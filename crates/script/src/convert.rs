//! Converts command replies to Lua values, and script results to replies.

use trefoil_wire::resp::client::{Head, ReplyKind, read_head};
use trefoil_wire::resp::{Protocol, Reply};

use crate::stack::{Stack, Value};

/// The deepest nesting of tables in a result.
const DEPTH_MAX: usize = 1_000;
/// Reading up to this many keys of a table is cheaper than looking up the names of all reply types.
const SHORT_LIST_LEN_MAX: usize = 8;

/// Pushes the reply that starts at `at`, and returns the offset of the next one.
pub(crate) fn push_reply(stack: Stack<'_>, bytes: &[u8], at: usize) -> usize {
    let Ok(Some((head, mut next))) = read_head(bytes, at) else {
        stack.fail("the command returned no reply")
    };
    match head {
        Head::Line(ReplyKind::Null, _) if bytes[at] == b'_' => stack.push_nil(),
        Head::Line(kind, line) => push_scalar(stack, kind, line),
        Head::Text(kind, len) => {
            push_scalar(stack, kind, &bytes[next..next + len]);
            next += len + 2;
        }
        Head::Aggregate(kind @ (ReplyKind::Map | ReplyKind::Set), count) => {
            let is_map = kind == ReplyKind::Map;
            stack.push_table(0);
            for _ in 0..if is_map { count / 2 } else { count } {
                next = push_reply(stack, bytes, next);
                match is_map {
                    true => next = push_reply(stack, bytes, next),
                    false => stack.push_boolean(true),
                }
                stack.set_pair(-3);
            }
            stack.wrap(if is_map { "map" } else { "set" });
        }
        Head::Aggregate(_, count) => {
            stack.push_table(count as usize);
            for position in 1..=count {
                next = push_reply(stack, bytes, next);
                stack.set_item(-2, position as i32);
            }
        }
        Head::Attribute(count) => {
            for _ in 0..count {
                next = push_reply(stack, bytes, next);
                stack.pop(1);
            }
            next = push_reply(stack, bytes, next);
        }
    }
    next
}

fn push_scalar(stack: Stack<'_>, kind: ReplyKind, text: &[u8]) {
    match kind {
        ReplyKind::Null | ReplyKind::Boolean => stack.push_boolean(text == b"t"),
        ReplyKind::Integer | ReplyKind::Double => {
            let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
            stack.push_number(number.unwrap_or(f64::NAN));
        }
        ReplyKind::Verbatim => {
            stack.push_string(&text[..3]);
            stack.wrap("format");
            stack.push_string(&text[4..]);
            stack.set_field(stack.top() - 1, "string");
        }
        _ => stack.push_string(text),
    }
    match kind {
        ReplyKind::Simple => stack.wrap("ok"),
        ReplyKind::Error => stack.wrap("err"),
        ReplyKind::Double => stack.wrap("double"),
        ReplyKind::BigNumber => stack.wrap("big_number"),
        ReplyKind::Verbatim => stack.wrap("verbatim_string"),
        _ => {}
    }
}

/// Writes the value at an absolute index as a reply.
pub(crate) fn write_reply(stack: Stack<'_>, index: i32, reply: &mut Reply<'_>) {
    let start = reply.buf.position();
    ReplyWriter { stack, reply, start }.value(index, 0);
}

struct ReplyWriter<'a, 'r> {
    stack: Stack<'a>,
    reply: &'a mut Reply<'r>,
    start: u64,
}

impl ReplyWriter<'_, '_> {
    fn value(&mut self, index: i32, depth: usize) {
        let stack = self.stack;
        // A small table can reference the same value any number of times.
        stack.check_buffer((self.reply.buf.position() - self.start) as usize);
        match stack.get(index) {
            Value::String(text) => self.reply.bulk(text),
            Value::Number(number) => self.reply.integer(truncate(number)),
            Value::Boolean(value) if stack.context().options.get().protocol == Protocol::Resp3 => {
                self.reply.boolean(value);
            }
            Value::Boolean(true) => self.reply.integer(1),
            Value::Table if depth >= DEPTH_MAX => stack.fail("reached lua stack limit"),
            Value::Table => {
                let top = stack.top();
                stack.poll();
                if is_short_list(stack, index) {
                    self.list(index, depth + 1);
                } else if !self.tagged_scalar(index) {
                    stack.set_top(top);
                    self.aggregate(index, depth + 1);
                }
                stack.set_top(top);
            }
            _ => self.reply.null(),
        }
    }

    /// Writes a table such as `{ok = ...}`. Returns false if the table has no such field.
    fn tagged_scalar(&mut self, table: i32) -> bool {
        let stack = self.stack;
        if let Value::String(text) = stack.push_field(table, "err") {
            self.reply.error(&String::from_utf8_lossy(text));
        } else if let Value::String(text) = stack.push_field(table, "ok") {
            self.reply.simple(&String::from_utf8_lossy(text));
        } else if let Value::Number(number) = stack.push_field(table, "double") {
            self.reply.double(number);
        } else if let Value::String(digits) = stack.push_field(table, "big_number") {
            self.reply.big_number(&String::from_utf8_lossy(digits).replace(['\r', '\n'], " "));
        } else if stack.push_field(table, "verbatim_string") == Value::Table
            && let Value::String(format) = stack.push_field(stack.top(), "format")
            && let Value::String(text) = stack.push_field(stack.top() - 1, "string")
        {
            self.reply.verbatim(std::array::from_fn(|at| *format.get(at).unwrap_or(&b' ')), text);
        } else {
            return false;
        }
        true
    }

    fn aggregate(&mut self, table: i32, depth: usize) {
        let stack = self.stack;
        let mut count = 0;
        if stack.push_field(table, "map") == Value::Table {
            let header = self.reply.begin_aggregate();
            stack.for_each(stack.top(), |key, value| {
                self.value(key, depth);
                self.value(value, depth);
                count += 1;
            });
            return self.reply.end_map(header, count);
        }
        if stack.push_field(table, "set") == Value::Table {
            let header = self.reply.begin_aggregate();
            stack.for_each(stack.top(), |key, _| {
                self.value(key, depth);
                count += 1;
            });
            return self.reply.end_set(header, count);
        }
        self.list(table, depth);
    }

    /// Writes the items up to the first nil.
    fn list(&mut self, table: i32, depth: usize) {
        let stack = self.stack;
        let header = self.reply.begin_aggregate();
        let mut count = 0;
        loop {
            stack.push_item(table, count as i32 + 1);
            if stack.get(-1) == Value::Nil {
                return self.reply.end_array(header, count);
            }
            self.value(stack.top(), depth);
            stack.pop(1);
            count += 1;
        }
    }
}

/// Whether a table has a few items and no other keys.
fn is_short_list(stack: Stack<'_>, table: i32) -> bool {
    let mut left = stack.length(table);
    left <= SHORT_LIST_LEN_MAX
        && stack.all(table, |key, _| {
            let Some(fewer) = left.checked_sub(1) else { return false };
            left = fewer;
            matches!(stack.get(key), Value::Number(_))
        })
}

/// Drops the fraction. Out of range the result is `i64::MIN`, as in Redis on x86-64.
pub(crate) fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Returns the number as an integer if that loses nothing.
pub(crate) fn exact_integer(number: f64) -> Option<i64> {
    Some(truncate(number)).filter(|&integer| integer as f64 == number)
}
